//! What all clients of a run share: the busy channels and who listens to them where, the rounds that are left, the end.
//!
//! Owns: these. Does not own: connections. Invariant: one place (a channel on one node) is held by one client at a time, so that a
//! round knows that no other client listens there.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::harness::rng::Rng;

/// One of so many busy channels is hot.
const HOT_ONE_IN: usize = 50;
/// How often another channel is drawn when the place is taken.
const RESERVE_ATTEMPTS: usize = 16;

/// A channel on one node.
pub(super) type NodeChannel = (usize, usize);

/// What is shared.
#[derive(Debug)]
pub(super) struct RunState {
    channels: usize,
    /// How many rounds there are at least.
    min_rounds: u64,
    started: AtomicU64,
    is_extended: AtomicBool,
    stopped: AtomicBool,
    reserved: Mutex<BTreeSet<NodeChannel>>,
}

impl RunState {
    /// Rounds go on past so many for as long as more are wanted.
    pub(super) fn new(min_rounds: u64, channels: usize, is_extended: bool) -> Self {
        Self {
            channels,
            min_rounds,
            started: AtomicU64::new(0),
            is_extended: AtomicBool::new(is_extended),
            stopped: AtomicBool::new(false),
            reserved: Mutex::default(),
        }
    }

    /// Takes the next round; gives its number.
    pub(super) fn next_round(&self) -> Option<u64> {
        let claim = |started: u64| {
            let is_due = started < self.min_rounds || self.is_extended.load(Ordering::Relaxed);
            is_due.then_some(started + 1)
        };
        if self.is_over() {
            return None;
        }
        self.started.fetch_update(Ordering::Relaxed, Ordering::Relaxed, claim).ok()
    }

    /// Says that what the rounds had to wait for has happened.
    pub(super) fn end_extension(&self) {
        self.is_extended.store(false, Ordering::Relaxed);
    }

    /// Tells every client to stop.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_over(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Draws a busy channel; half of the draws fall on the few hot ones.
    pub(super) fn pick_channel(&self, rng: &mut Rng) -> usize {
        let hot = (self.channels / HOT_ONE_IN).max(1);
        let limit = if rng.below(2) == 0 { hot } else { self.channels };
        rng.below(limit)
    }

    /// Draws a channel that no client holds on the node in `slot`, and holds it.
    pub(super) fn reserve(&self, slot: usize, rng: &mut Rng) -> Option<usize> {
        for _ in 0..RESERVE_ATTEMPTS {
            let channel = self.pick_channel(rng);
            if self.lock_reserved().insert((slot, channel)) {
                return Some(channel);
            }
        }
        None
    }

    /// Lets a place go.
    pub(super) fn release(&self, reservation: NodeChannel) {
        self.lock_reserved().remove(&reservation);
    }

    #[expect(clippy::expect_used, reason = "nobody panics while holding it")]
    fn lock_reserved(&self) -> std::sync::MutexGuard<'_, BTreeSet<NodeChannel>> {
        self.reserved.lock().expect("nobody panics while holding it")
    }
}

/// The name of a busy channel.
pub(super) fn busy_channel(channel: usize) -> String {
    format!("busy:{channel}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_are_exclusive() {
        let state = RunState::new(2, 3, false);
        let mut rng = Rng::new(Some(1));
        let mut held: Vec<usize> = (0..200).filter_map(|_| state.reserve(1, &mut rng)).collect();
        held.sort_unstable();
        assert_eq!(held, [0, 1, 2]);
        assert!(state.reserve(2, &mut rng).is_some());
        state.release((1, 2));
        let again = (0..100).find_map(|_| state.reserve(1, &mut rng));
        assert_eq!(again, Some(2));
        state.stop();
        assert!(state.is_over());
    }

    #[test]
    fn rounds_end_at_the_minimum_unless_extended() {
        let state = RunState::new(2, 3, true);
        let some = [state.next_round(), state.next_round(), state.next_round()];
        assert_eq!(some, [Some(0), Some(1), Some(2)]);
        state.end_extension();
        assert_eq!(state.next_round(), None);
        let few = RunState::new(2, 3, false);
        let all = [few.next_round(), few.next_round(), few.next_round()];
        assert_eq!(all, [Some(0), Some(1), None]);
        let over = RunState::new(2, 3, true);
        over.stop();
        assert_eq!(over.next_round(), None);
    }
}
