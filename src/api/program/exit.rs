//! The last work of a game, and the leave of a program that has already ended.
//!
//! A program has ended when the closure of `Builder::run` fails, or when its own runtime shuts
//! down. Its rooms then get 1 s to move. The leave as a whole has no time limit, but it is given up
//! once requests to the store have failed for 5 s.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_base::task::Threads;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{RwLock, oneshot};
use tokio::time::{Instant, sleep};

use crate::node::{LeaveStep, Node};

/// How long the rooms of a program that has ended may take to move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long its exit waits for a store whose requests fail.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A runtime whose end has begun no leave in this time was not that of a node's program.
const NOTICE_TIME: Duration = Duration::from_secs(5);

/// Each leave of a program that has ended holds this for reading.
static EXITS: RwLock<()> = RwLock::const_new(());

/// Leaves without delay, because the process is restarted only once it has ended. Saves and uploads
/// get the time that they need.
pub(super) async fn leave_now(node: &Node) {
    let _exit = EXITS.read().await;
    tokio::select! {
        biased;
        () = node.leave_within(MOVE_TIMEOUT) => {}
        () = await_outage(node) => {
            node.fail("the program has ended while its store fails, which may lack the last writes");
        }
    }
}

async fn await_outage(node: &Node) {
    let mut worked_at = Instant::now();
    while worked_at.elapsed() < OUTAGE_TIMEOUT {
        sleep(CHECK_INTERVAL).await;
        if !node.consensus().is_store_failing() {
            worked_at = Instant::now();
        }
    }
}

/// Calls `action` now, or after the node's leave if the caller's runtime is shutting down.
pub(in crate::api) fn defer_in_exit(action: impl FnOnce() + Send + 'static) {
    // Such a runtime cancels each new task at once, and does so before it drops its old ones.
    let is_exiting = Handle::try_current().is_ok_and(|it| {
        it.runtime_flavor() == RuntimeFlavor::MultiThread
            && matches!(it.spawn(async {}.boxed()).now_or_never(), Some(Err(_)))
    });
    if is_exiting && let Ok(threads) = Threads::get() {
        let later = async move {
            sleep(NOTICE_TIME).await;
            while EXITS.try_write().is_err() {
                sleep(CHECK_INTERVAL).await;
            }
            action();
        };
        threads.node.spawn(later.boxed());
    } else {
        action();
    }
}

impl Node {
    /// Runs `work` when this node begins to leave, while it still serves. Use it to save what is
    /// not in a room. The leave waits for it, in [`Builder::run`](crate::Builder::run) until
    /// shortly before the grace period ends.
    ///
    /// After a hand-over through the store (see `Builder::serve`), `work` can no longer write to
    /// the cluster. Sockets without a seat then stay open until the process ends.
    pub fn on_leave(&self, work: impl Future<Output = ()> + Send + 'static) {
        run_on_leave(self, Box::pin(work));
    }
}

fn run_on_leave(node: &Node, work: BoxFuture<'static, ()>) {
    let mut leave = node.delay_leave(LeaveStep::Rooms);
    let owner = node.clone();
    node.spawn_until_end("wait for on_leave", async move {
        leave.begun().await;
        let (done, finished) = oneshot::channel::<()>();
        owner.spawn_game("on_leave".to_owned(), async move {
            if AssertUnwindSafe(work).catch_unwind().await.is_err() {
                tracing::error!("the work of on_leave has panicked");
            }
            drop(done);
        });
        tokio::select! {
            biased;
            _ = finished => {}
            () = owner.game_server().leave_is_overdue() => tracing::warn!("on_leave has not finished in time"),
        }
    });
}
