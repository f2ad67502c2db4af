//! Decides whether a hosting platform's health check passes, and so whether this process gets new
//! players. A short outage, such as an election, does not fail it.
//!
//! Invariant: the check is on the game's public port, so each answer is one of the fixed texts of
//! this file.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::node::Event;
use crate::node::status::State;

/// How long a halt may last before the check fails. An election takes less.
const HALT_MAX: Duration = Duration::from_secs(5);

/// Whether a process should get new players. See [`Node::health`](crate::node::Node::health).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Health(&'static str);

impl Health {
    const READY: Self = Self("ready");
    pub(super) const REPLACED: Self = Self("not ready: another instance has taken over");
    pub(super) const STARTING: Self = Self("not ready: the game is starting");

    /// Returns `true` if the health check should pass.
    #[must_use]
    pub fn is_ready(self) -> bool {
        self == Self::READY
    }

    /// Returns a short text for the response, which reveals nothing about the cluster.
    #[must_use]
    pub const fn text(self) -> &'static str {
        self.0
    }
}

/// What a node remembers between two checks.
#[derive(Debug, Default)]
pub(in crate::node) struct Readiness(Mutex<History>);

#[derive(Debug, Default)]
struct History {
    has_been_ready: bool,
    unready_since: Option<Instant>,
}

impl Readiness {
    pub(in crate::node) fn note(&self, event: &Event) {
        if matches!(event, Event::Halted) {
            self.0.lock().unready_since.get_or_insert_with(Instant::now);
        } else if matches!(event, Event::Resumed) {
            self.0.lock().unready_since = None;
        }
    }

    pub(super) fn judge(&self, state: State) -> Health {
        let mut history = self.0.lock();
        let text = match state {
            State::Ready => {
                *history = History { has_been_ready: true, unready_since: None };
                return Health::READY;
            }
            State::Leaving => return Health("not ready: shutting down"),
            State::Joining => "not ready: joining the cluster",
            State::Syncing => "not ready: copying the cluster's data",
            State::Halted => "not ready: the cluster is unavailable",
        };
        let time = history.unready_since.get_or_insert_with(Instant::now).elapsed();
        if history.has_been_ready && time < HALT_MAX { Health::READY } else { Health(text) }
    }
}
