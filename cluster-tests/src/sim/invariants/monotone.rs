//! The committed and applied indexes only grow within one process and formation.
//!
//! Source: Raft paper, figure 2 ("increases monotonically"). `durability` covers restarts.

use std::collections::BTreeSet;

use quorate::ids::NodeId;
use quorate_cluster::test_hook::{Mark, Seen};

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// Nodes whose new engine has not committed yet. Its commit index restarts at the applied index.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeSet<NodeId>);

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "monotone"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let Some(state) = facts.nodes.get(&node) else { return };
        let mut compare = |label: &str, before: Option<Mark>, now: Mark, allow_equal: bool| {
            let goes_back = before.filter(|before| {
                before.index > now.index || (before.index == now.index && !allow_equal)
            });
            if let Some(before) = goes_back {
                errors.push(format!("{label} went from {before} to {now}"));
            }
        };
        match &obs.event {
            Seen::Opened(_) => _ = self.0.remove(&node),
            Seen::EngineStopped => _ = self.0.insert(node),
            Seen::Committed(upto) => {
                let before = if self.0.remove(&node) { state.applied } else { state.committed };
                compare("committed", before, *upto, true);
            }
            Seen::Applied(applied) => {
                compare("applied", state.applied, applied.logged.mark, false);
            }
            Seen::Purged(upto) => compare("purged", state.base, *upto, true),
            Seen::Installed(installed) if !state.is_switching => {
                if let Some(last) = installed.last {
                    compare("applied by a snapshot", state.applied, last, true);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_cluster::{FakeCluster, entry, mark};

    #[test]
    fn detects_commit_regression() {
        let mut sim = FakeCluster::new();
        for host in 1..=3 {
            sim.write(host, &[entry(1, 1, 1), entry(2, 1, 1)]);
        }
        assert_eq!(sim.commit(1, mark(2, 1, 1)), [""; 0]);
        assert_eq!(sim.commit(2, mark(1, 1, 1)), [""; 0]);
        assert_eq!(sim.commit(1, mark(1, 1, 1)), ["monotone"]);
    }

    #[test]
    fn only_the_first_commit_of_a_new_engine_may_go_back() {
        let mut sim = FakeCluster::new();
        for host in 1..=3 {
            sim.write(host, &[entry(1, 1, 1), entry(2, 1, 1), entry(3, 1, 1)]);
        }
        assert_eq!(sim.commit(1, mark(3, 1, 1)), [""; 0]);
        sim.emit(1, super::Seen::EngineStopped);
        assert_eq!(sim.commit(1, mark(2, 1, 1)), [""; 0]);
        assert_eq!(sim.commit(1, mark(1, 1, 1)), ["monotone"]);
    }
}
