//! The HTTP port: the cluster's page, health, status and Prometheus metrics.
//!
//! Only `recover` and `follow` change the node. Invariants: connections, time and request size are
//! bounded; only local callers may change the node or export its data, and `guard.rs` checks them.
//!
//! | Part | Files |
//! |---|---|
//! | `/healthz`, `/readyz`, `/status` | this file, and `startup.rs` until the node has started |
//! | `/metrics` | `metrics.rs` |
//! | The status page | `page`; `src/node/overview` gathers its data |
//! | The page of the data | `data`; `src/node/browse` reads the keys |
//! | The operator's routes | `backup.rs`, `recover.rs`, `follow.rs` |
//! | Who may use a route | `guard.rs`, `caller.rs`, `token.rs` |
//! | Connections and TLS | `listener.rs`, `access.rs` |
//! | The page inside an application's own server | `handler.rs` |
//! | The HTTP server of a Rust game | `game.rs` |
//!
//! `docs/fleet/operating.md` describes the routes and the page for operators.

mod access;
mod backup;
mod caller;
mod config;
mod data;
mod follow;
mod game;
mod guard;
mod handler;
mod listener;
mod metrics;
mod page;
mod recover;
#[doc(hidden)]
pub mod startup;
#[cfg(test)]
mod tests;
pub(crate) mod token;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::future::{BoxFuture, OptionFuture};
use quorate_base::task;
use quorate_net::transport::Tls;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use self::caller::Caller;
pub use self::config::Config;
pub use self::game::Routes;
use self::guard::Guard;
pub use self::handler::{Answer, Handler};
use self::listener::BoundedListener;
use self::recover::RecoverFn;
use self::token::Token;
use crate::node::Node;
use crate::node::game_rooms::census::{self, Census};
use crate::node::status::{self, NodeStatus, Status};
use crate::node::traffic::counts::Counts;
use crate::server::migration::Bridge;

/// The status of a node, or of a mock in tests. No method blocks.
trait StatusSource: Send + Sync {
    fn node(&self) -> NodeStatus;
    fn status_of(&self, with_members: bool) -> Status;

    fn is_game_starting(&self) -> bool {
        false
    }

    fn commands(&self) -> Option<&Counts> {
        None
    }

    fn census(&self) -> BoxFuture<'_, Census> {
        Box::pin(std::future::ready(Census::new()))
    }
}

impl StatusSource for Node {
    fn node(&self) -> NodeStatus {
        self.node_status()
    }

    fn status_of(&self, with_members: bool) -> Status {
        self.status_with(with_members)
    }

    fn is_game_starting(&self) -> bool {
        self.is_game_starting()
    }

    fn commands(&self) -> Option<&Counts> {
        Some(&self.traffic().counts)
    }

    fn census(&self) -> BoxFuture<'_, Census> {
        Box::pin(census::take(self))
    }
}

/// An open HTTP port. It closes when this is dropped.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    task: JoinHandle<io::Result<()>>,
}

/// An error opening the HTTP port.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address is in use or not local. Change `http.listen`.
    #[error("cannot open the http port at {address}: {source}")]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file in `[http.tls]` is unusable. The message names the file.
    #[error("http.tls: {0}")]
    Tls(String),
}

impl Server {
    /// Opens the port of `node`.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn bind(node: &Node, config: &Config) -> Result<Self, Error> {
        Self::bind_with(node.clone(), None, config).await
    }

    /// Like [`Self::bind`], with an optional bridge that `/follow` reports on and controls.
    // Not an `async fn`, so that the server is compiled once rather than in each dependent crate.
    pub fn bind_with(
        node: Node,
        bridge: Option<Bridge>,
        config: &Config,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        let source = Arc::new(node.clone());
        let task = node.task("HTTP port");
        let recover_node = node.clone();
        let recover: RecoverFn = Arc::new(move |mode| {
            let node = recover_node.clone();
            Box::pin(async move { node.consensus().recover_with(mode).await })
        });
        Box::pin(async move {
            let bind_error = |source| Error::Bind { address: config.listen, source };
            let password = page::password(config).map_err(bind_error)?;
            let has_certificate = config.tls.as_ref().is_some_and(Tls::requires_certificate);
            let complete = move |routes: Router, address: SocketAddr| {
                let routes = routes
                    .merge(page::router(node.clone(), password.clone()))
                    .merge(backup::router(node.clone()))
                    .merge(data::values(node.clone()))
                    .merge(follow::router(bridge));
                let token = Token::new(&node, address)?;
                let guard = Arc::new(Guard { node, password, has_certificate, token });
                if !address.ip().is_loopback() && !guard.has_password() {
                    tracing::warn!(%address, "other machines can read /status and /metrics; set http.password_file");
                }
                Ok(routes.route_layer(from_fn_with_state(guard, guard::check)))
            };
            Self::start(task, source, recover, complete, config).await
        })
    }

    /// `complete` gets the bound address, and adds the routes and checks that need a node.
    async fn start(
        task: task::Task,
        source: Arc<dyn StatusSource>,
        recover: RecoverFn,
        complete: impl FnOnce(Router, SocketAddr) -> io::Result<Router>,
        config: &Config,
    ) -> Result<Self, Error> {
        let bind_error = |source| Error::Bind { address: config.listen, source };
        let listener = TcpListener::bind(config.listen).await.map_err(bind_error)?;
        let address = listener.local_addr().map_err(bind_error)?;
        let tls = config.tls_server()?;
        let tls_watcher = tls.clone().map(|server| server.watch("http"));
        let bounded =
            BoundedListener::new(listener, tls, config.connections_max, config.request_timeout);
        let recover = recover::router(recover);
        let routes = complete(router(source).merge(recover), address).map_err(bind_error)?;
        let serving = axum::serve(bounded, routes.into_make_service_with_connect_info::<Caller>());
        let task = task.spawn(async move {
            tokio::select! {
                served = serving.into_future() => served,
                Some(()) = OptionFuture::from(tls_watcher) => Ok(()),
            }
        });
        Ok(Self { address, task })
    }

    /// Returns the bound address.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Config {
    /// Checks the password and the TLS files, if the port is enabled.
    ///
    /// # Errors
    /// Fails if one of those files is unusable.
    pub fn check(&self) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        page::password(self).map_err(|source| Error::Bind { address: self.listen, source })?;
        self.tls_server().map(drop)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn router(source: Arc<dyn StatusSource>) -> Router {
    Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/status", get(status_json))
        .route("/metrics", get(metrics_text))
        .with_state(source)
}

/// Succeeds while the process runs. It does not notice a game's blocked event loop.
async fn healthz() -> &'static str {
    "ok\n"
}

/// Succeeds when the node has caught up and can serve, and its game has started. It fails on a node
/// that is shutting down or has no majority, with the reason and the verdict's advice. A warning
/// never fails it.
async fn readyz(State(source): State<Arc<dyn StatusSource>>) -> Response {
    let node = source.node();
    if node.state == status::State::Ready {
        if source.is_game_starting() {
            return (StatusCode::SERVICE_UNAVAILABLE, "the game is starting\n").into_response();
        }
        return "ok\n".into_response();
    }
    let reason = node.reason.unwrap_or_else(|| format!("{:?}", node.state).to_lowercase());
    let notices = source.status_of(false).health.notices.into_iter();
    let advice = notices.filter(|it| it.subject == "service" && !it.remedy.is_empty());
    let advice: String = advice.map(|it| format!("{}. {}\n", it.title, it.remedy)).collect();
    (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n{advice}")).into_response()
}

/// Returns the JSON of `quorate status --json`, without the rooms that are set aside. The help of
/// that flag describes the fields.
async fn status_json(State(source): State<Arc<dyn StatusSource>>) -> Response {
    Json(source.status_of(true)).into_response()
}

async fn metrics_text(State(source): State<Arc<dyn StatusSource>>) -> Response {
    let kind = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    let rooms = metrics::rooms(&source.census().await);
    let commands = source.commands().map(metrics::commands).unwrap_or_default();
    (kind, metrics::render(&source.status_of(false)) + &rooms + &commands).into_response()
}
