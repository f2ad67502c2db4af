//! Serves the status page, health checks and metrics from the application's own HTTP server.
//!
//! Calls the routes without a socket and leaves authentication to the game. Invariant: no route
//! changes the node or shows a value.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tower_service::Service;

use super::{data, page};
use crate::node::Node;

const BODY_MAX: usize = 64 * 1024 * 1024;

/// Serves the status page, `/healthz`, `/readyz`, `/status` and `/metrics`. Cheap to clone.
///
/// The handler is read-only, but it does not authenticate, and it shows addresses, rooms and keys.
/// So mount it behind a login. The page uses relative URLs, so any path that ends with `/` works.
#[derive(Clone, Debug)]
pub struct Handler(Router);

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// The headers, with their names in lower case.
    pub headers: Vec<(String, String)>,
    /// The whole body.
    pub body: Bytes,
}

impl Answer {
    fn failure(status: StatusCode, text: &str) -> Self {
        let kind = ("content-type".to_owned(), "text/plain; charset=utf-8".to_owned());
        Self { status: status.as_u16(), headers: vec![kind], body: format!("{text}\n").into() }
    }
}

impl Handler {
    /// Creates a handler for `node`.
    #[must_use]
    pub fn new(node: &Node) -> Self {
        let health = super::router(Arc::new(node.clone()));
        Self(health.merge(page::without_password(node.clone())).merge(data::no_values()))
    }

    /// Handles a `GET`. `path` includes the query and is relative to the mount point, which is `/`.
    pub fn get(&self, path: &str) -> BoxFuture<'static, Answer> {
        let mut routes = self.0.clone();
        let request = Request::get(path).body(Body::empty());
        Box::pin(async move {
            let Ok(request) = request else {
                return Answer::failure(
                    StatusCode::BAD_REQUEST,
                    "the path is not a valid URL path",
                );
            };
            // `Router` is always ready, so `poll_ready` can be skipped.
            let Ok(response) = routes.call(request).await;
            let (head, body) = response.into_parts();
            let Ok(body) = to_bytes(body, BODY_MAX).await else {
                let text = format!("the answer exceeds the limit of {BODY_MAX} bytes");
                return Answer::failure(StatusCode::INTERNAL_SERVER_ERROR, &text);
            };
            let headers = head.headers.iter().filter_map(|(name, value)| {
                Some((name.as_str().to_owned(), value.to_str().ok()?.to_owned()))
            });
            Answer { status: head.status.as_u16(), headers: headers.collect(), body }
        })
    }
}
