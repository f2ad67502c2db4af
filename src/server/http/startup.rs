//! Answers health checks during startup, so that a supervisor does not kill a slow-starting node.

use std::time::Duration;

use axum::Router;
use axum::http::{StatusCode, Uri, header};
use tokio::net::TcpListener;

use super::Config;
use super::listener::BoundedListener;

/// Delay before each bind attempt. Most nodes start within it, so this server never binds.
const BIND_DELAY: Duration = Duration::from_millis(250);

/// Returns the status code and the body for a request of `path`.
#[must_use]
pub fn answer(path: &str) -> (u16, &'static str) {
    match path {
        "/healthz" => (200, "ok\n"),
        _ => (503, "starting: resolving the seeds, or loading the state\n"),
    }
}

/// Serves the port until dropped. Ignores errors, which the real server reports later.
pub(crate) async fn serve(config: Option<&Config>) -> ! {
    let Some(config) = config.filter(|it| it.enabled && it.listen.port() != 0) else {
        std::future::pending().await
    };
    let routes = Router::new().fallback(async |uri: Uri| {
        let (status, body) = answer(uri.path());
        // Close the connection, so that the client's next request can reach the real server.
        (StatusCode::from_u16(status).unwrap_or_default(), [(header::CONNECTION, "close")], body)
    });
    loop {
        tokio::time::sleep(BIND_DELAY).await;
        let Ok(listener) = TcpListener::bind(config.listen).await else { continue };
        let Ok(tls) = config.tls_server() else { continue };
        let listener =
            BoundedListener::new(listener, tls, config.connections_max, config.request_timeout);
        let _failed = axum::serve(listener, routes.clone()).await;
    }
}
