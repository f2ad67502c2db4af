//! Runs a game as the whole process: from the node's start to its leave at a signal or an error.
//!
//! The game's future runs on the caller's thread. Invariant: signals and the leave are handled on
//! the node's threads, so they need nothing of a game that hangs.
//!
//! `serve` owns the game's HTTP server so that a game cannot forget `/__ready`, and so that the
//! node knows when the game listens. The price is that the bounds of `Routes` name two of axum's
//! types.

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
    /// The routes can be any tower service that cannot fail. The port speaks HTTP/1 without TLS,
    /// which is what a hosting platform's proxy expects. Start the program directly, and not
    /// through a script, so that it gets the platform's signal.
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
    /// # The life of the process
    ///
    /// | when | what `serve` does |
    /// |---|---|
    /// | The process starts. | It joins the cluster, runs `setup`, lets the node take its vote, and then opens the port. A crash in `setup` therefore cannot halt the other processes. It warns if the next deploy would lose matches. |
    /// | The platform asks for `/__ready`. | It answers, before any route of yours. |
    /// | SIGTERM or SIGINT arrives. | It moves the rooms, ends the seats so that their clients reconnect, waits up to 5 s for HTTP requests in flight, leaves the cluster, and returns `Ok`. |
    /// | The grace period is nearly over. | It saves the rooms that have not moved. They continue when a process can read them. |
    /// | A new container asks for the store. | It saves all rooms there, and ends the seats. Joins fail with `ErrorKind::Unavailable`, at which the browser client tries again. If the new container fails, the rooms come back. |
    /// | `setup` fails or panics. | It saves the rooms and leaves the cluster, which gives the old release its vote or the store back. Then it passes the error or the panic on. While the fleet needs this node's vote or its copy of the data, it first waits without a time limit, and the log says for what. |
    /// | The node fails. | It returns an error, so that the platform restarts the process. |
    ///
    /// Where the old and the new container of a deploy cannot reach each other, they *hand over
    /// through the store*: the old one writes its state to the store, such as a bucket, and stops
    /// serving, and the new one continues from there.
    ///
    /// **Keep `setup` short.** In such a deploy, the old container has handed over before `setup`
    /// runs, so all players wait for it. Load files and check settings before you call `serve`, and
    /// let your database pool connect lazily.
    ///
    /// # A release that cannot read the saves
    ///
    /// After an incompatible change to a room's type, the log names a room and the cause. The rest
    /// depends on the deploy:
    ///
    /// | the old container | what happens |
    /// |---|---|
    /// | hands over through the store, and one of those rooms has players | `Node::rooms` waits inside `setup`, so the port stays closed and the platform's health check fails. The old container takes over again, and its matches continue after about 25 s. |
    /// | reaches the new one, or has stopped before it | The new release becomes ready. Once the old container has ended, those rooms wait, and their clients try for five minutes, so roll back in that time. |
    ///
    /// A release that waits in `Node::rooms` starts when the old container ends, or has not taken
    /// over within 40 s. To give the matches up on purpose, stop the old container, or rename the
    /// kind of room. Kinds that `setup` has opened before the wait run on the new release
    /// meanwhile, so the old release must be able to read their saves, as in any rollback. With
    /// `Builder::run` and `Builder::start`, there is no such wait.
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
    /// Use this in place of `Builder::serve` if the game has another kind of server. Answer the
    /// platform's health check from `Node::health`.
    ///
    /// ```rust,no_run
    /// fn main() -> Result<(), Box<dyn std::error::Error>> {
    ///     quorate::Node::builder().cluster("my-game").run(async |node| {
    ///         let listener = tokio::net::TcpListener::bind("0.0.0.0:2567").await?;
    ///         loop {
    ///             let (_socket, peer) = listener.accept().await?;
    ///             println!("{peer} has connected; this process is {}", node.health().text());
    ///         }
    ///     })
    /// }
    /// ```
    ///
    /// # Shutdown
    ///
    /// The *grace period* is the time between the platform's signal and its kill. quorate knows
    /// that of Railway, Render, Heroku, Cloud Run and PM2. Elsewhere, or if you have raised
    /// Render's, set `QUORATE_GRACE_SECONDS`. Rooms get all of it but the last 8 s to move, and at
    /// least half. If it is unknown, they get 12 s. To save something that is not in a room, use
    /// `Node::on_leave`.
    ///
    /// A hand-over and an exit wait for each room that is saving, and for slow uploads. They give
    /// up, with an error in the log, only in these cases:
    ///
    /// | cause | what is left behind |
    /// |---|---|
    /// | One event has run for 5 s, in a hand-over through the store, at the end of the grace period, or after `game` has failed. | That room continues from its last save, and its clients send their inputs again. |
    /// | The cluster has had no leader for 10 s. | The remaining rooms continue from their last saves. |
    /// | After `game` has failed, requests to the store have failed for 5 s. | The process ends as in a crash, so that the platform can restart it. |
    ///
    /// In a fleet, an exit also waits for as long as the other nodes need this node's vote or its
    /// copy of the data, and the log says why. That holds after a failure of `game` too.
    ///
    /// A second signal, more than a second after the first, ends the leave with an error, and can
    /// lose as much as a crash. SIGHUP, `std::process::exit`, `panic = "abort"` and a stack
    /// overflow run no more code, so they count as crashes.
    ///
    /// # Threads
    ///
    /// | threads | what they run | if the game blocks one |
    /// |---|---|---|
    /// | `quorate` | the node | No code of the game runs there. |
    /// | `quorate-rooms` | rooms and singletons | Another thread replaces it within about 0.1 s, up to 256 times. After 5 s, the log names the room. |
    /// | tokio's workers | your routes and sockets | It is not replaced, so use `spawn_blocking` for long work. If all are blocked, the log says so after 5 s, and the node fails after 45 s. With `Builder::start`, the only node of a cluster does not fail. |
    /// | `quorate-game` | the rooms' timers, and what a room passes to `tokio::spawn` | The same as for tokio's workers. Use `Context::spawn`, which runs on the rooms' threads. |
    ///
    /// Rooms and routes each get a thread for each CPU, and the node gets half as many, rounded up.
    /// `TOKIO_WORKER_THREADS` replaces the number of CPUs.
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
