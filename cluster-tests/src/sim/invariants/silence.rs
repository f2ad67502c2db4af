//! A leader expires a session only after a full timeout of silence, regardless of gossip.
//!
//! Source: our checklist, D2 and D6. If one leader stamps both a session's last batch and its
//! expiry in one term, the stamps must be a timeout apart. Sessions of nodes that just died or are
//! leaving end at once and are exempt.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::ids::{NodeId, SessionId};
use quorate::time::Timestamp;
use quorate_cluster::test_hook::{Deed, Mark, Seen};
use quorate_data::command::Action;
use quorate_data::keyspace::Event;

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// Number of recent proposal times kept. Older entries are not checked.
const ENTRIES_MAX: usize = 100_000;

/// When a leader last accepted a batch from a session, by that leader's clock.
#[derive(Clone, Copy, Debug)]
struct LastBatch {
    term: u64,
    leader: NodeId,
    at: Timestamp,
}

/// Tracks each session's last batch, as applied by each node.
#[derive(Debug)]
pub(super) struct Rule {
    /// The session timeout, minus an allowance for clock adjustments.
    min_silence: Duration,
    last_batches: BTreeMap<NodeId, BTreeMap<SessionId, LastBatch>>,
    /// When each entry first appeared in any log, which is when it was proposed.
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
                    key.is_some_and(|key| facts.departures.contains(&key))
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
