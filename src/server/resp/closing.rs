//! Ends a connection when its port closes.
//!
//! A client that loses its connection sends its unanswered commands again. Invariant: a write that
//! has begun gets its reply or its error before the connection closes, and no other command begins.
//! The write's own deadline bounds that wait. Everything else gets [`GRACE`].
//!
//! A node that leaves closes the port after it has handed over its leadership and its vote.
//!
//! | The client | Its connection closes |
//! |---|---|
//! | Waits for a write, also in a pipeline, a transaction or a script | After the reply, or after the error at `consensus.request_timeout`. |
//! | Is idle, or blocked in a pop | At once. An element that was popped meanwhile is put back. |
//! | Is blocked in `BLMOVE` or `XREADGROUP` | When the cluster has ended the wait, with a reply if the client was served. Without a majority it closes after [`GRACE`], unless the command is younger than `consensus.request_timeout`. |
//! | Waits for a read, or does not read its replies | After at most [`GRACE`]. |

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::time::timeouts::FAST_POLL_INTERVAL;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::driver::{CloseReason, Driver};

/// How long a closing port waits for a command that writes nothing, and for a client to read.
pub(super) const GRACE: Duration = Duration::from_secs(1);
/// A client that has been silent for this long is taken to have no requests on their way.
pub(super) const QUIET_TIME: Duration = Duration::from_millis(50);

/// What a port and one of its connections know of each other's end.
#[derive(Debug, Default)]
pub(super) struct Closing {
    has_begun: AtomicBool,
    begun: Notify,
    is_writing: AtomicBool,
    has_answered: AtomicBool,
}

impl Closing {
    pub(super) fn begin(&self) {
        self.has_begun.store(true, Ordering::Release);
        self.begun.notify_one();
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Acquire)
    }

    /// Sets whether a command with an effect has begun whose reply is not in the output yet.
    pub(super) fn set_writing(&self, is_writing: bool) {
        self.is_writing.store(is_writing, Ordering::Relaxed);
    }

    /// Returns `true` once the connection will send nothing more.
    pub(super) fn has_answered(&self) -> bool {
        self.has_answered.load(Ordering::Acquire)
    }

    /// Resolves when the connection's command may be dropped. Only its own task waits.
    pub(super) async fn overdue(&self) {
        self.begun.notified().await;
        sleep(GRACE).await;
        while self.is_writing.load(Ordering::Relaxed) {
            sleep(FAST_POLL_INTERVAL).await;
        }
    }
}

impl Driver {
    /// Fails if the port closes, so that no further command begins.
    pub(super) fn check_open(&self) -> Result<(), CloseReason> {
        if self.connection.handle.closing.has_begun() { Err(CloseReason::Killed) } else { Ok(()) }
    }

    /// Returns `true` if `result` says that a wait has ended because the port closes.
    pub(super) fn is_interrupted<T>(&self, result: &Result<T, CloseReason>) -> bool {
        matches!(result, Err(CloseReason::Killed)) && self.check_open().is_err()
    }

    /// Sends the remaining replies if the port closes. Returns why the connection has ended.
    pub(super) async fn answer_last(&mut self, mut reason: CloseReason) -> CloseReason {
        if matches!(reason, CloseReason::Killed) && self.check_open().is_err() {
            reason = Box::pin(self.send_rest()).await.err().unwrap_or(reason);
        }
        self.connection.handle.closing.has_answered.store(true, Ordering::Release);
        reason
    }

    async fn send_rest(&mut self) -> Result<(), CloseReason> {
        let is_active = !self.connection.out.is_empty();
        // Write first: the client may have read on while its command ran.
        self.write().await?;
        let deadline = self.wire.stalled_since.unwrap_or_else(Instant::now) + GRACE;
        while !self.connection.out.is_empty() {
            // Keep reading: a client may read only after it has sent its whole pipeline.
            let ready = timeout_at(deadline, self.wire.ready(true, true)).await;
            ready
                .ok()
                .filter(|_| Instant::now() < deadline)
                .ok_or(CloseReason::Stalled(GRACE))??;
            self.write().await?;
            self.wire.skip_input()?;
        }
        // Closing a socket with unread requests resets it, which discards replies on their way.
        if self.wire.skip_input()? > 0 || is_active {
            while Instant::now() < deadline {
                let quiet_at = Instant::now() + QUIET_TIME;
                let Ok(ready) = timeout_at(quiet_at, self.wire.ready(true, false)).await else {
                    break;
                };
                ready?;
                let count = self.wire.skip_input()?;
                self.connection.budget.spend_bytes(count).await;
            }
        }
        Ok(())
    }
}
