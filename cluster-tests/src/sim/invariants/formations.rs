//! There is only one cluster: no two formations share an epoch.
//!
//! Source: our checklist, F5, and `ids/formation.rs`. Assumes that all machines know each other and
//! that no operator recovers two sides. In a fleet, it holds per branch.

use std::collections::BTreeSet;

use quorate::ids::{FormationId, NodeId};
use quorate_cluster::test_hook::Seen;

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// The formations that have committed an entry.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeSet<FormationId>);

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "one cluster"
    }

    fn after(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let Seen::Committed(_) = &obs.event else { return };
        let Some((state, _)) = facts.member(node) else { return };
        let current = state.formation;
        if !self.0.insert(current) {
            return;
        }
        let is_rival = |other: &&FormationId| {
            let same_branch = current.next(0).succeeds(**other);
            **other != current && other.epoch == current.epoch && (same_branch || !facts.may_split)
        };
        if let Some(first) = self.0.iter().find(is_rival) {
            errors.push(format!("formation {current} goes on beside {first}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate::ids::FormationId;
    use quorate_cluster::test_hook::Seen;

    use super::super::fake_cluster::{FakeCluster, entry, mark};

    #[test]
    fn detects_two_clusters() {
        let mut sim = FakeCluster::new();
        sim.emit(3, Seen::Formation(FormationId::first(99)));
        sim.emit(3, Seen::Appended(vec![entry(0, 1, 3)]));
        for host in 1..=2 {
            sim.write(host, &[entry(0, 1, 1)]);
        }
        assert_eq!(sim.commit(1, mark(0, 1, 1)), [""; 0]);
        assert!(sim.commit(3, mark(0, 1, 3)).contains(&"one cluster"));
    }
}
