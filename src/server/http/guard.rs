//! Decides which requests need a login, and checks it.
//!
//! The page and the operator's routes refuse or check remote callers themselves. Invariants: the
//! operator's routes always need a login. The others need none only if the node has no password and
//! `Host` rules out DNS rebinding. The page also needs one unless the Redis port would give the same
//! caller full access anyway.

use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use quorate_base::task;

use super::caller::{Caller, has_trusted_host, header_str, is_cross_origin};
use super::page::admission::{WRONG_PASSWORD_DELAY, basic_credentials, challenge};
use super::token::{self, Token};
use crate::node::Node;
use crate::node::config::Password;

const NEEDS_PASSWORD: &str = "This needs the password of the HTTP port or the Redis port, or the name and password of a user with all \
    rights. Run quorate as the user who runs the node, or give it --password-file.\n";
const NEEDS_TOKEN: &str = "Backups, values, recovery and migration need a login. Run quorate as the user who runs the node, or set \
    http.password_file and give it --password-file.\n";
const CROSS_ORIGIN: &str = "this was asked by the page of another site\n";
const UNTRUSTED_HOST: &str = "Without a password, this port answers only requests for an IP address or for 'localhost'. \
    Use one of those, or set http.password_file.\n";
/// Replaces the reason of `/readyz`, which can name other nodes and the store.
const NOT_READY: &str = "not ready; /status has the reason\n";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    /// Always open. With a password, `/readyz` gives no reason.
    Probe,
    /// Needs a login if this port or the Redis port has a password.
    Status,
    /// Other machines need the password in `http.password_file`. This machine needs a login if
    /// either port has a password, if the Redis user `default` needs one or lacks a permission, or
    /// if only the Redis port requires client certificates.
    Page,
    /// Backups, values, recovery and migration: only for this machine, and only with a login.
    Operator,
}

impl Route {
    /// A new route gets the strictest rules by default.
    fn of(path: &str) -> Self {
        match path {
            "/healthz" | "/readyz" => Self::Probe,
            "/status" | "/metrics" => Self::Status,
            "/" | "/data" => Self::Page,
            _ if path.starts_with("/page/") || path.starts_with("/data/") => Self::Page,
            _ => Self::Operator,
        }
    }
}

pub(super) struct Guard {
    pub(super) node: Node,
    pub(super) password: Option<Password>,
    /// Whether the port requires client certificates.
    pub(super) has_certificate: bool,
    pub(super) token: Token,
}

impl Guard {
    pub(super) fn has_password(&self) -> bool {
        self.password.is_some() || self.node.port_auth().has_password()
    }

    /// Returns `true` if `route` needs no login.
    fn is_open(&self, route: Route) -> bool {
        match route {
            // Redis users do not count, or one `ACL SETUSER` would cut off the monitors of all nodes.
            Route::Probe | Route::Status => !self.has_password(),
            Route::Page => {
                self.password.is_none()
                    && self.node.port_auth().is_open_to_all(self.has_certificate)
            }
            Route::Operator => false,
        }
    }

    /// Returns `true` for the token, the password in `http.password_file` with any user name, or a
    /// Redis user with all permissions. A restricted user cannot log in, because the rules of Redis
    /// users do not limit what this port shows.
    fn accepts(&self, (user, password): &(Vec<u8>, Vec<u8>)) -> bool {
        self.token.matches(password)
            || self.password.as_ref().is_some_and(|own| own.matches(password))
            || self.node.port_auth().grants_all_rights(user, password)
    }

    /// Returns `true` if no site can have sent the request by DNS rebinding.
    fn rules_out_rebinding(&self, headers: &HeaderMap) -> bool {
        // Every browser sends `Host`.
        self.has_certificate || !headers.contains_key(header::HOST) || has_trusted_host(headers)
    }

    /// Asks for a login. With `names_token`, it also tells the caller where the token is.
    async fn refusal(self: Arc<Self>, names_token: bool) -> Response {
        let mut response =
            challenge(if self.is_open(Route::Page) { NEEDS_TOKEN } else { NEEDS_PASSWORD });
        if !names_token {
            return response;
        }
        let paths = task::spawn_blocking(move || self.token.publish()).await;
        for path in paths.unwrap_or_default() {
            if let Ok(path) = HeaderValue::from_bytes(path.as_bytes()) {
                response.headers_mut().append(token::HEADER, path);
            }
        }
        response
    }
}

pub(super) async fn check(
    State(guard): State<Arc<Guard>>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let route = Route::of(request.uri().path());
    let is_local = caller.is_local(headers);
    let is_trusted = guard.rules_out_rebinding(headers);
    if route == Route::Probe {
        let response = next.run(request).await;
        let is_shown = response.status().is_success() || (is_trusted && guard.is_open(route));
        return if is_shown { response } else { (response.status(), NOT_READY).into_response() };
    }
    if is_cross_origin(headers) {
        return (StatusCode::FORBIDDEN, CROSS_ORIGIN).into_response();
    }
    if !is_local && route != Route::Status {
        return next.run(request).await;
    }
    let credentials = header_str(headers, "authorization").and_then(basic_credentials);
    let is_authenticated = || credentials.as_ref().is_some_and(|it| guard.accepts(it));
    if is_authenticated() {
        // A DNS rebinding attacker has no password, so exempt this caller from the `Host` check. It
        // may need to use the name in the certificate.
        request.headers_mut().insert(header::HOST, HeaderValue::from_static("localhost"));
        request.headers_mut().remove(header::ORIGIN);
    } else if !is_trusted && (guard.is_open(route) || guard.is_open(Route::Page)) {
        return (StatusCode::FORBIDDEN, UNTRUSTED_HOST).into_response();
    } else if !guard.is_open(route) {
        if credentials.is_some() {
            tokio::time::sleep(WRONG_PASSWORD_DELAY).await;
        }
        return guard.refusal(is_local && is_trusted).await;
    }
    let is_order = request.method() == Method::POST;
    let response = next.run(request).await;
    // Check again: a lagging node may have learned of ACL users while it caught up to answer.
    if is_order || is_authenticated() || guard.is_open(route) {
        return response;
    }
    guard.refusal(is_local && is_trusted).await
}
