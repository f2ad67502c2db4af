//! Runs a game as the whole process: from the node's start to its leave at a signal or an error.
//!
//! The game's future runs on the caller's thread. Invariant: signals and the leave are handled on
//! the node's threads, so they need nothing of a game that hangs.

use std::net::{SocketAddr, ToSocketAddrs};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use quorate_base::signals::Signals;
use quorate_base::task::Threads;
use quorate_base::variables::{self, Variables};
use tokio::net::TcpListener;
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{exit, panicked, threads, watchdog};
use crate::api::builder::{config_error, resolve};
use crate::api::{Builder, Error, ErrorKind, Result};
use crate::node::{Node, grace_period};
use crate::server::http::Routes;

/// How long rooms may take to move if nothing tells the grace period.
const DEFAULT_MOVE_TIME: Duration = Duration::from_secs(12);
/// The part of the grace period that is kept for the last saves and the node's own hand-over.
const RESERVE: Duration = Duration::from_secs(8);
/// A terminal and a wrapper script may both pass the same signal on.
const DUPLICATE_TIME: Duration = Duration::from_secs(1);
/// How long the game's future may block after the node has ended.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);

/// A game without its types. Its future returns `true` if it has succeeded.
type Game<'a> = Box<dyn FnOnce(Node) -> LocalBoxFuture<'a, bool> + 'a>;

impl Builder {
    /// Runs a game with an HTTP server until the process gets SIGTERM or SIGINT. Call it from a
    /// `main` that is not async.
    ///
    /// This does all that [`Builder::run`] does. `setup` returns the game's routes, such as a
    /// `Router` of axum. They are served at `address`, together with the health check `/__ready`.
    /// The variable `PORT`, which most hosts set, replaces the port of `address`.
    ///
    /// ```no_run
    /// use axum::{Router, routing::get};
    ///
    /// fn main() -> quorate::Result<()> {
    ///     quorate::Node::builder().cluster("my-game").serve("0.0.0.0:2567", async |node| {
    ///         node.db().incr("starts").await?;
    ///         Ok(Router::new().route("/", get("hello")))
    ///     })
    /// }
    /// ```
    ///
    /// # Errors
    /// Fails like [`Builder::run`], or if the port cannot be opened.
    pub fn serve<R: Routes, E: From<Error>>(
        self,
        address: impl ToSocketAddrs,
        setup: impl AsyncFnOnce(Node) -> Result<R, E>,
    ) -> Result<(), E> {
        let address = apply_port_variable(resolve("serve", address)?)?;
        self.with_server().run(async |node: Node| {
            let routes = setup(node.clone()).await?;
            node.finish_start().await;
            // Some platforms take an open port for health, so it opens only now.
            let serve = async {
                let listener = TcpListener::bind(address).await?;
                let address = listener.local_addr()?;
                tracing::info!("the game listens on http://{address}");
                node.game_server().note_listening(true);
                tokio::select! {
                    served = routes.serve_on(listener, node.clone()) => served,
                    // A route may call `leave`.
                    () = node.life().has_ended() => Ok(()),
                }
            };
            let unusable = |error| config_error(format!("cannot listen on {address}: {error}"));
            Ok(serve.await.map_err(unusable)?)
        })
    }

    /// Starts a tokio runtime and the node, and runs `game` until it ends, or the process gets
    /// SIGTERM or SIGINT. The node then leaves. Call it from a `main` that is not async.
    ///
    /// After a signal, `game` goes on while the rooms move, and is dropped when the node has left.
    /// Rooms that have not moved shortly before the host's grace period ends are saved for a later
    /// process. If `game` blocks its thread for 5 s after the leave, the process exits with code 1.
    ///
    /// # Errors
    /// Returns the error of `game` or of [`Builder::start`]. Also fails in an async context, if the
    /// node [stops](Node::stopped), or if a second signal interrupts the leave.
    ///
    /// # Panics
    /// A panic of `game` continues after the node has left.
    pub fn run<E: From<Error>>(
        self,
        game: impl AsyncFnOnce(Node) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut outcome = Ok(Ok(()));
        let slot = &mut outcome;
        let game: Game<'_> = Box::new(move |node| {
            Box::pin(async move {
                *slot = AssertUnwindSafe(async move { game(node).await }).catch_unwind().await;
                matches!(slot, Ok(Ok(())))
            })
        });
        let ended = run(self, game);
        outcome.unwrap_or_else(|panic| resume_unwind(panic))?;
        Ok(ended?)
    }
}

fn apply_port_variable(mut address: SocketAddr) -> Result<SocketAddr> {
    if let Some(port) = variables::text("PORT") {
        let invalid = |_| config_error(format!("PORT is a number up to 65535, not {port}"));
        address.set_port(port.trim().parse().map_err(invalid)?);
    }
    Ok(address)
}

fn run(builder: Builder, game: Game<'_>) -> Result<()> {
    if Handle::try_current().is_ok() {
        return Err(config_error(
            "run and serve start their own runtime; remove #[tokio::main] and async from main",
        ));
    }
    let threads = threads()?;
    // The rooms' timers need a runtime that no route can block.
    let runtime = runtime::Builder::new_multi_thread().enable_all().build().map_err(|error| {
        Error::new(ErrorKind::Unavailable, format!("cannot start the runtime: {error}"))
    })?;
    let program = runtime.handle().clone();
    let (ready, node) = oneshot::channel();
    let (game_ends, game_end) = oneshot::channel();
    let (node_ends, mut node_end) = oneshot::channel();
    let (_returns, returned) = oneshot::channel::<()>();
    let supervisor = async move {
        drop(node_ends.send(supervise(builder, threads, &program, ready, game_end).await));
        if timeout(RETURN_TIMEOUT, returned).await.is_err() {
            tracing::error!(
                "the process exits, because its node has ended and its game is blocked"
            );
            std::process::exit(1);
        }
    };
    threads.node.spawn(Variables::current().scope(supervisor).boxed());
    let play = async {
        let Ok(node) = node.await else { return };
        let has_succeeded = game(node).await;
        let _is_leaving = game_ends.send(has_succeeded).is_err();
    };
    let ended = runtime.block_on(async {
        tokio::select! {
            biased;
            ended = &mut node_end => ended,
            () = play => node_end.await,
        }
    });
    runtime.shutdown_background();
    ended.map_err(|_| panicked())?
}

/// Runs the node from its start to its end.
async fn supervise(
    builder: Builder,
    threads: &Threads,
    program: &Handle,
    ready: oneshot::Sender<Node>,
    game_end: oneshot::Receiver<bool>,
) -> Result<()> {
    let move_time = grace_period(false)?.map_or(DEFAULT_MOVE_TIME, |it| it - RESERVE.min(it / 2));
    let mut signals = Signals::listen()
        .map_err(|error| config_error(format!("cannot listen for signals: {error}")))?;
    let Some(launched) = signals.interruptible(builder.launch()).await.transpose()? else {
        return Ok(());
    };
    let node = &launched.node;
    let serve = async {
        drop(ready.send(launched.ready().await?));
        tokio::select! {
            biased;
            why = node.stopped() => {
                Err(Error::new(ErrorKind::Stopped, format!("the node has stopped: {why}")))
            }
            has_succeeded = game_end => Ok(has_succeeded == Ok(true)),
            never = watchdog::run(node, threads, program, true) => match never {},
        }
    };
    if signals.interruptible(serve).await.transpose()? == Some(false) {
        node.note_crash();
        let interruption = async {
            signals.next().await;
            second_signal(&mut signals).await;
        };
        tokio::select! {
            biased;
            () = exit::leave_now(node) => {}
            () = interruption => node.fail("a signal has interrupted the hand-over"),
        }
        return Ok(());
    }
    if node.life().has_ended().now_or_never().is_some() {
        return Ok(());
    }
    tokio::select! {
        biased;
        () = node.leave_within(move_time) => Ok(()),
        () = second_signal(&mut signals) => Err(Error::new(
            ErrorKind::Stopped,
            "a signal has interrupted the hand-over; the cluster may halt or lose its state",
        )),
    }
}

async fn second_signal(signals: &mut Signals) {
    let mut duplicates = std::pin::pin!(sleep(DUPLICATE_TIME));
    while signals.interruptible(&mut duplicates).await.is_none() {}
    signals.next().await;
}
