//! Answers health checks before the node exists, so that no supervisor kills a process that waits
//! for DNS.

use std::convert::Infallible;
use std::time::Duration;

use axum::Router;
use axum::http::{StatusCode, Uri, header};
use tokio::net::TcpListener;

use super::listener::BoundedListener;
use super::{Access, Config};

/// Delay before each attempt to bind the port. Most starts end sooner.
const BIND_DELAY: Duration = Duration::from_millis(250);

/// Returns the status code and the body for a request of `path`.
#[must_use]
pub fn answer(path: &str) -> (u16, &'static str) {
    match path {
        "/healthz" => (200, "ok\n"),
        _ => (503, "starting: resolving the seeds, or loading the state\n"),
    }
}

/// Serves the port until dropped, which frees it at once. The node's own server reports any error.
pub(crate) async fn serve(config: Option<&Config>, access: &Access) -> Infallible {
    let Some(config) = config.filter(|it| it.enabled && it.listen.port() != 0) else {
        return std::future::pending().await;
    };
    let routes = Router::new().fallback(async |uri: Uri| {
        let (status, body) = answer(uri.path());
        // A connection that stayed open would never reach the node.
        (StatusCode::from_u16(status).unwrap_or_default(), [(header::CONNECTION, "close")], body)
    });
    loop {
        tokio::time::sleep(BIND_DELAY).await;
        let Ok(listener) = TcpListener::bind(config.listen).await else { continue };
        let Ok(tls) = access.server() else { continue };
        let listener =
            BoundedListener::new(listener, tls, config.connections_max, config.request_timeout);
        let _failed = axum::serve(listener, routes.clone()).await;
    }
}
