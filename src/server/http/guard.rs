//! Authenticates local callers before they can read data or change the node.
//!
//! The routes themselves check remote and cross-origin callers. Credentials are optional only if
//! this port has no password and the Redis port would give the same caller full access anyway.

use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::Response;
use quorate_base::task;

use super::caller::{Caller, header_str, is_cross_origin};
use super::page::admission::{WRONG_PASSWORD_DELAY, basic_credentials, challenge};
use super::token::{self, Token};
use crate::node::Node;
use crate::node::config::Password;

const NEEDS_PASSWORD: &str = "This needs the password of the HTTP port or the Redis port, or the name and password of a user with all \
    rights. Run quorate as the user who runs the node, or give it --password-file.\n";

pub(super) struct Guard {
    pub(super) node: Node,
    pub(super) password: Option<Password>,
    /// Whether the port requires client certificates.
    pub(super) has_certificate: bool,
    pub(super) token: Token,
}

impl Guard {
    fn is_open(&self) -> bool {
        self.password.is_none() && self.node.port_auth().is_open_to_all(self.has_certificate)
    }

    fn accepts(&self, (user, password): &(Vec<u8>, Vec<u8>)) -> bool {
        self.token.matches(password)
            || self.password.as_ref().is_some_and(|own| own.matches(password))
            || self.node.port_auth().grants_all_rights(user, password)
    }

    async fn refusal(self: Arc<Self>) -> Response {
        let mut response = challenge(NEEDS_PASSWORD);
        let paths = task::spawn_blocking(move || self.token.publish()).await;
        for path in paths.unwrap_or_default() {
            if let Ok(path) = HeaderValue::from_bytes(path.as_bytes()) {
                response.headers_mut().append(token::HEADER, path);
            }
        }
        response
    }
}

/// Returns `true` for the routes that show no stored data. A new route is guarded by default.
fn is_public(request: &Request) -> bool {
    match request.uri().path() {
        "/healthz" | "/readyz" | "/status" | "/metrics" | "/page/cluster" | "/page/history" => true,
        // A browser should ask for the password once, before the page polls for rooms.
        "/" => !header_str(request.headers(), "accept").is_some_and(|it| it.contains("text/html")),
        path => super::page::is_asset(path),
    }
}

pub(super) async fn check(
    State(guard): State<Arc<Guard>>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    if is_public(&request) || !caller.is_local(headers) || is_cross_origin(headers) {
        return next.run(request).await;
    }
    let credentials = header_str(headers, "authorization").and_then(basic_credentials);
    let is_authenticated = || credentials.as_ref().is_some_and(|it| guard.accepts(it));
    if is_authenticated() {
        // A DNS rebinding attacker has no password, so exempt this caller from the `Host` check. It
        // may need to use the name in the certificate.
        request.headers_mut().insert(header::HOST, HeaderValue::from_static("localhost"));
        request.headers_mut().remove(header::ORIGIN);
    } else if !guard.is_open() {
        if credentials.is_some() {
            tokio::time::sleep(WRONG_PASSWORD_DELAY).await;
        }
        return guard.refusal().await;
    }
    let is_order = request.method() == Method::POST;
    let response = next.run(request).await;
    // Check again: a lagging node may have learned of ACL users while it caught up to answer.
    if is_order || is_authenticated() || guard.is_open() { response } else { guard.refusal().await }
}
