//! State shared by all clients of a run: channel reservations, round counter and stop flag.
//!
//! Only one client at a time reserves a channel on a node, so a round knows that it is the only
//! subscriber there.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::harness::rng::Rng;

/// One in this many busy channels is hot.
const HOT_ONE_IN: usize = 50;
const RESERVE_ATTEMPTS: usize = 16;

/// A node's slot and a channel index.
pub(super) type NodeChannel = (usize, usize);

#[derive(Debug)]
pub(super) struct RunState {
    channels: usize,
    min_rounds: u64,
    started: AtomicU64,
    is_extended: AtomicBool,
    stopped: AtomicBool,
    reserved: Mutex<BTreeSet<NodeChannel>>,
}

impl RunState {
    /// With `is_extended`, rounds continue past `min_rounds` until [`Self::end_extension`].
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

    /// Claims the next round and returns its number, or `None` if the run is over.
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

    /// Lets the run end once `min_rounds` is reached.
    pub(super) fn end_extension(&self) {
        self.is_extended.store(false, Ordering::Relaxed);
    }

    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_over(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Picks a random busy channel, half the time from the hot ones only.
    pub(super) fn pick_channel(&self, rng: &mut Rng) -> usize {
        let hot = (self.channels / HOT_ONE_IN).max(1);
        let limit = if rng.below(2) == 0 { hot } else { self.channels };
        rng.below(limit)
    }

    /// Reserves a random free channel on the node in `slot`.
    pub(super) fn reserve(&self, slot: usize, rng: &mut Rng) -> Option<usize> {
        for _ in 0..RESERVE_ATTEMPTS {
            let channel = self.pick_channel(rng);
            if self.lock_reserved().insert((slot, channel)) {
                return Some(channel);
            }
        }
        None
    }

    pub(super) fn release(&self, reservation: NodeChannel) {
        self.lock_reserved().remove(&reservation);
    }

    #[expect(clippy::expect_used, reason = "nobody panics while holding it")]
    fn lock_reserved(&self) -> std::sync::MutexGuard<'_, BTreeSet<NodeChannel>> {
        self.reserved.lock().expect("nobody panics while holding it")
    }
}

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
