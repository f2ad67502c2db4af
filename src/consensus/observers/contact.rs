//! When this node last heard from a leader.
//!
//! Keeps two times: when a leader last contacted this node directly, and when a leader last had a
//! quorum. Invariant: the second time never moves back.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::consensus::replica::raft::Vote;

/// For how long a leader's word holds that it has no quorum. It repeats that twice a second.
const POWERLESS_MAX: Duration = Duration::from_secs(2);
/// An older sign of a leader is as good as none.
const AGE_MAX: Duration = Duration::from_secs(3600);

/// The last signs of a leader.
#[derive(Debug)]
pub(crate) struct Contact {
    /// When a leader last spoke to this node itself.
    heard: Mutex<Instant>,
    /// When this node last had a leader with a quorum.
    led: Mutex<Option<Instant>>,
    /// The leader that has said that it has no quorum, and when.
    powerless: Mutex<Option<(Vote, Instant)>>,
}

impl Default for Contact {
    fn default() -> Self {
        Self {
            heard: Mutex::new(Instant::now()),
            led: Mutex::default(),
            powerless: Mutex::default(),
        }
    }
}

impl Contact {
    /// Notes whether the leader under this vote has lost its quorum.
    pub(crate) fn hear_of_quorum(&self, vote: Vote, is_lost: bool) {
        *self.powerless.lock() = is_lost.then(|| (vote, Instant::now()));
    }

    /// Notes that a leader has spoken to this node. One without a quorum does not count.
    pub(crate) fn hear(&self, vote: impl FnOnce() -> Option<Vote>) {
        let powerless = self.powerless.lock().filter(|(_, at)| at.elapsed() < POWERLESS_MAX);
        if powerless.is_some_and(|(of, _)| Some(of) == vote()) {
            return;
        }
        *self.heard.lock() = Instant::now();
        self.renew();
    }

    /// Notes that there is a leader with a quorum.
    pub(crate) fn renew(&self) {
        *self.led.lock() = Some(Instant::now());
    }

    /// Notes that a leader with a quorum was there so long ago.
    pub(crate) fn hear_of(&self, age: Duration) {
        let at = Instant::now().checked_sub(age).filter(|_| age < AGE_MAX);
        let mut led = self.led.lock();
        *led = (*led).max(at);
    }

    /// How long ago a leader last spoke to this node.
    pub(crate) fn heard(&self) -> Duration {
        self.heard.lock().elapsed()
    }

    /// When this node last had a leader with a quorum.
    pub(crate) fn led(&self) -> Option<Instant> {
        *self.led.lock()
    }
}
