//! The HTTP port: the cluster's page, health, status and Prometheus metrics.
//!
//! Only `recover` and `follow` change the node. Invariants: connections, time and request size are
//! bounded; only local callers may change the node or export its data, and `guard.rs` checks them.
//!
//! # Who may use a route
//!
//! To open the status page from another machine, set `http.listen` and `http.password_file`, and
//! log in with that password and any user name. Without TLS, the password is sent unencrypted.
//!
//! A node is *protected* if any of these holds:
//!
//! - Its HTTP port or its Redis port has a password. Such a password protects only this node.
//! - The Redis user `default` needs a password or lacks a permission.
//! - Its Redis port requires client certificates, and its HTTP port does not.
//!
//! | Route | Without protection | On a protected node |
//! |---|---|---|
//! | `/healthz`, `/readyz` | Open | Open; with a password, `/readyz` gives no reason |
//! | `/status`, `/metrics` | Open | A login, if the HTTP port or the Redis port has a password |
//! | The status page | Only the node's machine | A login; from other machines, only the password in `http.password_file` |
//! | `/backup`, `/recover`, `/recover/dry-run`, `/follow` | Only the node's machine, with a login | The same |
//!
//! A login is HTTP Basic authentication, either with the password in `http.password_file`, or as a
//! Redis user with all permissions. The rules of Redis users do not limit what the port shows. A
//! request without a login must address the machine by its IP address or as `localhost`, except for
//! the two health checks.
//!
//! **A reverse proxy on the node's machine must add `X-Forwarded-For`**, or all its requests count
//! as local. `Forwarded`, `X-Real-IP` and `Via` have the same effect.
//!
//! The system user who runs the node needs no password for the `quorate` commands on its machine,
//! which log in with a token from a private file. Other users pass `--password-file`, and `--user`
//! if the password is that of a Redis user.
//!
//! # Health checks
//!
//! `/healthz` returns 200 while the process runs, even if it is still waiting for DNS. Use it as
//! the liveness check of a standalone node. It does not notice a blocked event loop.
//!
//! `/readyz` returns 200 when the node has caught up and can serve. It fails on a node that is
//! shutting down or has no majority. Use it to route traffic, and never to restart a process.
//!
//! # The status as JSON
//!
//! `/status` returns the JSON of `quorate status --json`, without the rooms that are set aside.
//! These fields describe light nodes:
//!
//! | Field | Meaning |
//! |---|---|
//! | `node.copy`, `members[].copy` | `false` for a light node, whose role is `observer`. |
//! | `node.gateway` | The id of this light node's gateway, or else `null`. |
//! | `counts` | `members`, `alive`, `replicas`, `replicas_alive`, `light` and `served`, which are the numbers of the metrics in `docs/reference/metrics.md`. |
//!
//! Replicas watch each other directly, by gossip. A light node counts as alive while it has a
//! session, and judges all other nodes by their sessions too. Sessions cannot end without a leader,
//! so during such an outage a light node still counts dead voters as alive.
//!
//! # The status page
//!
//! `/` is a read-only page about the whole cluster. A light node can serve it too, and needs no
//! copy of the state for that.
//!
//! | Part | Shows |
//! |---|---|
//! | Totals | The number of processes, and the size of the state against its limit. With Colyseus or Rust rooms, also players and rooms. |
//! | Notices | What is wrong now, why, and what to do. |
//! | Processes | The status, players, rooms and load of each process, grouped by host or zone. In a fleet with light nodes, this part is called Replicas. |
//! | Light nodes | The same for light nodes, with the gateway of each. It lists 32 at a time: those in trouble first, then by host. You can filter by name, host, zone, address or id. |
//! | Events | Processes that joined, left, crashed or stalled, and rooms that moved. |
//! | Rooms | The rooms of running processes, the fullest first. It also lists rooms that cannot move or that are set aside, with the reason. |
//! | Charts | Requests, messages and latency since you opened the page, for up to five minutes. |
//! | The search field | For a room id, its process. For a key, its type, size, expiry and owner, but never its value. |
//! | Raft details | Each node's role and replication lag, the Raft term, elections, lost contact with the leader, and changes of the voters. |
//!
//! A process appears under its `node.name`. Without one, the page uses its name in PM2, its pod or
//! its host, with its pid, whereas logs and metrics use the node's id. With movable Colyseus rooms,
//! the column Release shows the value of `QUORATE_RELEASE`, or else a digest of the rooms' code.
//!
//! The number of players is Colyseus' `clients`, which includes reserved seats. A claim counts as a
//! room if its name begins with `room:`.
//!
//! ## The status of a process
//!
//! | Status | Meaning |
//! |---|---|
//! | running | It is healthy. |
//! | starting | It has not caught up with the cluster yet. |
//! | slow | Its answers often take more than 50 ms, and four times as long as those of the others. |
//! | stalled | Its event loop is blocked. After `hangTimeoutMs`, it ends or loses its rooms. |
//! | leaving | It is shutting down cleanly. Afterwards only the event "left cleanly" remains. |
//! | no answer | It does not answer, and the cluster has not removed it yet. |
//! | died | It crashed or was killed. Another process on its machine has confirmed that by its lock file. |
//! | gone | It stopped answering and was removed. The cause is unknown, because from another machine a crash looks the same as a freeze or a network failure. |
//!
//! A crashed process stays in the list for up to ten minutes, or longer if it still has a vote. Its
//! row goes away when a process with the same name runs on that host. A process without a name is
//! replaced by any that has started after its crash, or by a new container that has started just
//! before it was killed in a deploy. The notice about the crash ends after one minute if another
//! process has taken its place.
//!
//! ## How current the page is
//!
//! The page is not a long-term log. Each replica keeps the last 100 events and 100 batches of room
//! moves in memory, including those of its light nodes. After a rollout, you see only what the new
//! processes saw.
//!
//! Nodes gather figures for the page only while it is open and visible. It refreshes every 2 s, and
//! every 5 s once the cluster has been healthy for 20 s. Each refresh polls all replicas, but at
//! most 100 light nodes: those on the screen, some that are in trouble, and the others in rotation.
//! So some figures lag in a large fleet:
//!
//! | What | How current it is |
//! |---|---|
//! | Joins, leaves, crashes, stalls and moved rooms | They appear at the next refresh, because light nodes report such events to their gateway. |
//! | Slowness, problems and lost messages of a light node that is not on the screen | They appear when it is next polled, which is about every 75 s among 1,000 healthy processes. |
//! | Charts | They use the last known rates of each process. Until a light node has been polled twice, it counts with the mean of the others. |
//! | Players and rooms | Between two listings, the page waits 3 s for each 10,000 rooms. |

mod access;
mod backup;
mod caller;
mod config;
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
use crate::node::status::{self, NodeStatus, Status};
use crate::server::migration::Bridge;

/// The status of a node, or of a mock in tests. No method blocks.
trait StatusSource: Send + Sync {
    fn node(&self) -> NodeStatus;
    fn status_of(&self, with_members: bool) -> Status;

    fn is_game_starting(&self) -> bool {
        false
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

async fn healthz() -> &'static str {
    "ok\n"
}

async fn readyz(State(source): State<Arc<dyn StatusSource>>) -> Response {
    let node = source.node();
    if node.state == status::State::Ready {
        if source.is_game_starting() {
            return (StatusCode::SERVICE_UNAVAILABLE, "the game is starting\n").into_response();
        }
        return "ok\n".into_response();
    }
    let reason = node.reason.unwrap_or_else(|| format!("{:?}", node.state).to_lowercase());
    (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response()
}

async fn status_json(State(source): State<Arc<dyn StatusSource>>) -> Response {
    Json(source.status_of(true)).into_response()
}

async fn metrics_text(State(source): State<Arc<dyn StatusSource>>) -> Response {
    let kind = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    (kind, metrics::render(&source.status_of(false))).into_response()
}
