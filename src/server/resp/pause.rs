//! CLIENT PAUSE: clients of this node wait before their next command runs.
//!
//! Stores the deadline and scope; `blocking.rs` does the waiting. Invariant: every pause expires.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// Effectively forever, without overflowing `Instant`.
const PAUSE_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

#[derive(Debug, Default)]
pub(super) struct Pause {
    /// Fast path checked by every command. May still be set after the pause expires.
    is_on: AtomicBool,
    until: watch::Sender<Option<PauseDeadline>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PauseDeadline {
    at: Instant,
    blocks_reads: bool,
}

impl Pause {
    /// Pauses clients for `time`. Never shortens or narrows an active pause.
    pub(super) fn begin(&self, time: Duration, blocks_reads: bool) {
        let now = Instant::now();
        let at = now + time.min(PAUSE_MAX);
        self.until.send_modify(|until| {
            let old =
                until.filter(|until| until.at > now).unwrap_or(PauseDeadline { at, blocks_reads });
            let blocks_reads = old.blocks_reads || blocks_reads;
            *until = Some(PauseDeadline { at: old.at.max(at), blocks_reads });
        });
        self.is_on.store(true, Ordering::Release);
    }

    pub(super) fn end(&self) {
        self.is_on.store(false, Ordering::Release);
        self.until.send_replace(None);
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<PauseDeadline>> {
        self.until.subscribe()
    }

    /// Returns the end of the pause, if one applies to the command.
    pub(super) fn deadline(&self, writes: bool) -> Option<Instant> {
        if !self.is_on.load(Ordering::Acquire) {
            return None;
        }
        let until = (*self.until.borrow())?;
        (until.at > Instant::now() && (writes || until.blocks_reads)).then_some(until.at)
    }
}
