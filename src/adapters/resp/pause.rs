//! CLIENT PAUSE: clients of this node wait before their next command runs.
//!
//! Records until when, and for which commands. `blocking.rs` does the waiting. Invariant: a pause
//! ends by itself.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The longest pause: in practice, for ever.
const PAUSE_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The pause of one port.
#[derive(Debug, Default)]
pub(super) struct Pause {
    /// Whether there may be one, to be looked at with every command.
    is_on: AtomicBool,
    until: watch::Sender<Option<PauseDeadline>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PauseDeadline {
    at: Instant,
    /// Whether reads wait, too.
    blocks_reads: bool,
}

impl Pause {
    /// Lets clients wait for so long. A pause that is there is never shortened, and goes on holding what it holds.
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

    /// What tells of changes from now on.
    pub(super) fn subscribe(&self) -> watch::Receiver<Option<PauseDeadline>> {
        self.until.subscribe()
    }

    /// Until when a command waits, if it does.
    pub(super) fn deadline(&self, writes: bool) -> Option<Instant> {
        if !self.is_on.load(Ordering::Acquire) {
            return None;
        }
        let until = (*self.until.borrow())?;
        (until.at > Instant::now() && (writes || until.blocks_reads)).then_some(until.at)
    }
}
