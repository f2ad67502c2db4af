//! Records what a game room's task is doing, so that other tasks can tell a room that is stuck in
//! the game's code from one that only waits for its save.

use std::time::Duration;

use tokio::time::Instant;

/// An event that has taken this long counts as stuck when other rooms' players wait for it.
const STUCK_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Activity {
    #[default]
    Other,
    /// The game has had the thread since this time, for an event that this seat has caused.
    Computing(Instant, Option<u64>),
    /// The event that began at this time has awaited something.
    Awaiting(Instant),
    /// The room waits for the cluster or the store.
    Saving,
}

impl Activity {
    pub(super) fn is_stuck(self) -> bool {
        matches!(self, Self::Computing(since, _) | Self::Awaiting(since) if since.elapsed() >= STUCK_AFTER)
    }

    pub(super) fn is_blocked(self) -> bool {
        matches!(self, Self::Computing(..)) && self.is_stuck()
    }

    pub(super) fn is_blocked_by(self, seat: u64) -> bool {
        matches!(self, Self::Computing(_, Some(sender)) if sender == seat) && self.is_stuck()
    }
}
