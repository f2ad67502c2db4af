//! Silence: a leader ends a session only when it has heard nothing of it for the timeout, whatever gossip believes.
//!
//! Source: ours, checklist D2 and D6. A leader hears of a session at least where it takes a batch of it; both entries bear its time. Does not
//! judge the sessions of nodes whose process has just ended or leaves, which are ended at once. Invariant: what one leader stamps in one
//! term goes with its own clock, so that the timeout lies between the two stamps.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::command::Action;
use quorate::consensus::witness::{Deed, Mark, Seen};
use quorate::ids::{NodeId, SessionId};
use quorate::keyspace::Event;
use quorate::time::Timestamp;

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// Of the entries of the oldest terms, more than so many are forgotten, and are not judged.
const ENTRIES_MAX: usize = 100_000;

/// When a leader has last taken a batch of a session, by its own time.
#[derive(Clone, Copy, Debug)]
struct LastBatch {
    term: u64,
    leader: NodeId,
    at: Timestamp,
}

/// What the leaders had heard, as each process has applied it.
#[derive(Debug)]
pub(super) struct Rule {
    /// How long a session is silent at least when it is ended: the timeout, less what clocks may be adjusted by.
    min_silence: Duration,
    last_batches: BTreeMap<NodeId, BTreeMap<SessionId, LastBatch>>,
    /// When an entry was first in any log: at its leader, when it was proposed.
    proposed: BTreeMap<Mark, Duration>,
}

impl Rule {
    pub(super) fn new(session_timeout: Duration) -> Self {
        Self {
            min_silence: session_timeout.mul_f64(0.9),
            last_batches: BTreeMap::new(),
            proposed: BTreeMap::new(),
        }
    }

    fn check(&mut self, facts: &Facts, node: NodeId, mark: Mark, deed: &Deed) -> Option<String> {
        let batches = self.last_batches.entry(node).or_default();
        let Mark { term, leader, .. } = mark;
        let at = deed.entry.at;
        match (&deed.entry.action, &deed.event) {
            (Action::Batch { session, .. }, Event::Replied { .. }) => {
                batches.insert(*session, LastBatch { term, leader, at });
                None
            }
            (Action::Expire { session }, Event::Expired { node: owner, .. }) => {
                let last = batches.remove(session)?;
                let silent = at.since(last.at);
                let is_same = (last.term, last.leader) == (term, leader);
                let is_gone = |then: &Duration| facts.may_be_gone(*owner, *then);
                // A node that comes back from another cluster asks for the end of its old session.
                let has_left = || {
                    let key = facts.nodes.get(&node).map(|state| (state.formation, *owner));
                    key.is_some_and(|key| facts.former.contains_key(&key))
                };
                let is_excused = self.proposed.get(&mark).is_none_or(is_gone) || has_left();
                let is_early = is_same && silent < self.min_silence && !is_excused;
                is_early.then(|| {
                    format!("at {mark} {session} of {owner} ended {silent:?} after its leader had taken a batch of it")
                })
            }
            _ => None,
        }
    }
}

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "silence"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        match &obs.event {
            Seen::Opened(_) | Seen::Installed(_) | Seen::StartedOver(..) | Seen::Cleared => {
                self.last_batches.remove(&node);
            }
            Seen::Appended(entries) => {
                for logged in entries {
                    self.proposed.entry(logged.mark).or_insert(facts.now);
                }
                while self.proposed.len() > ENTRIES_MAX {
                    self.proposed.pop_first();
                }
            }
            Seen::Applied(applied) => {
                let Some(deed) = &applied.deed else { return };
                errors.extend(self.check(facts, node, applied.logged.mark, deed));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_cluster::{FakeCluster, SESSION_TIMEOUT, expires, node};

    #[test]
    fn detects_early_expiry() {
        assert_eq!(
            FakeCluster::with_a_session().apply(1, expires(2, 0, SESSION_TIMEOUT / 2)),
            ["silence"]
        );
    }

    #[test]
    fn a_session_that_was_silent_ends() {
        assert_eq!(
            FakeCluster::with_a_session().apply(1, expires(2, 0, SESSION_TIMEOUT * 2)),
            [""; 0]
        );
    }

    #[test]
    fn a_session_whose_process_is_gone_ends_at_once() {
        let mut sim = FakeCluster::with_a_session();
        sim.kill(node(1));
        assert_eq!(sim.apply(1, expires(2, 0, SESSION_TIMEOUT / 2)), [""; 0]);
    }
}
