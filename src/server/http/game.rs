//! The HTTP server of a Rust game: its own routes, behind the health check `/__ready`.
//!
//! `serve` owns this server, so that a game cannot forget the health check, and the node knows when
//! the game listens. The price is that the bounds of `Routes` name two of axum's types.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::ListenerExt;
use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;
use tower_service::Service;

use crate::node::{LeaveStep, Node};

/// How long a node that leaves waits for the requests under way, once its rooms have gone.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether that wait has begun. Each request from before it is a receiver.
type Requests = watch::Sender<bool>;

/// The HTTP routes of a game: a `Router` of axum, or another tower service that cannot fail.
pub trait Routes {
    /// Serves the routes and the health check of `node`.
    #[doc(hidden)]
    fn serve_on(self, listener: TcpListener, node: Node) -> BoxFuture<'static, io::Result<()>>;
}

impl<S> Routes for S
where
    S: Service<Request, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Response: IntoResponse,
    S::Future: Send + 'static,
{
    fn serve_on(self, listener: TcpListener, node: Node) -> BoxFuture<'static, io::Result<()>> {
        serve(Router::new().fallback_service(self), listener, node)
    }
}

fn serve(game: Router, listener: TcpListener, node: Node) -> BoxFuture<'static, io::Result<()>> {
    let game = game.layer(from_fn_with_state(drain_at_leave(&node), count_request));
    let check = get(answer_check).with_state(node);
    let routes = game.route("/__ready", check.clone()).route("/__ready/", check);
    let listener = listener.tap_io(|socket| {
        // Without this, a frame can wait 40 ms for the acknowledgement of the one before.
        let _is_closed = socket.set_nodelay(true).is_err();
    });
    let service = routes.into_make_service_with_connect_info::<SocketAddr>();
    Box::pin(axum::serve(listener, service).into_future())
}

fn drain_at_leave(node: &Node) -> Requests {
    let requests = Requests::default();
    let open = requests.clone();
    let mut leave = node.delay_leave(LeaveStep::Seats);
    let owner = node.clone();
    node.spawn_until_end("wait for HTTP requests", async move {
        leave.begun().await;
        open.send_replace(true);
        tokio::select! {
            biased;
            _ = timeout(DRAIN_TIMEOUT, open.closed()) => {}
            () = owner.game_server().leave_is_overdue() => {}
        }
        if !open.is_closed() {
            tracing::warn!(requests = open.receiver_count(), "HTTP requests are left unanswered");
        }
    });
    requests
}

async fn count_request(State(requests): State<Requests>, request: Request, next: Next) -> Response {
    let _is_open = Some(requests.subscribe()).filter(|is_late| !*is_late.borrow());
    next.run(request).await
}

async fn answer_check(State(node): State<Node>) -> Response {
    let health = node.health();
    let status = if health.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, [(header::CACHE_CONTROL, "no-store")], format!("{}\n", health.text())).into_response()
}
