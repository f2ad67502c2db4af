//! The last work of a game, and the leave of a program that has already ended.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::base::task::Threads;
use crate::node::{LeaveStep, Node};

/// How long the rooms of a program that has ended may take to move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long its exit waits in all. After that it is like a kill.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Leaves within a few seconds, because the process is restarted only once it has ended.
pub(super) async fn leave_now(node: &Node) {
    if timeout(EXIT_TIMEOUT, node.leave_within(MOVE_TIMEOUT)).await.is_err() {
        node.fail("the program has ended before its node could hand over");
    }
}

/// Calls `action` now, or after the time for a leave if the caller's runtime is shutting down.
pub(in crate::api) fn defer_in_exit(action: impl FnOnce() + Send + 'static) {
    // Such a runtime cancels each new task at once, and does so before it drops its old ones.
    let is_exiting = Handle::try_current().is_ok_and(|it| {
        it.runtime_flavor() == RuntimeFlavor::MultiThread
            && matches!(it.spawn(async {}.boxed()).now_or_never(), Some(Err(_)))
    });
    if is_exiting && let Ok(threads) = Threads::get() {
        let later = async move {
            sleep(EXIT_TIMEOUT).await;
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
            () = owner.leave_is_overdue() => tracing::warn!("on_leave has not finished in time"),
        }
    });
}
