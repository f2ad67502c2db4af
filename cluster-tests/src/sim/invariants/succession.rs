//! Succession: a formation commits nothing beyond the entry at which its successor started.
//!
//! Source: the proofs in `docs/design/fleets.md`. Does not apply to branches, which may coexist
//! with their parent.

use quorate::consensus::witness::Seen;
use quorate::ids::NodeId;

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

#[derive(Debug, Default)]
pub(super) struct Rule;

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "succession"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let Seen::Committed(upto) = &obs.event else { return };
        let Some((state, ledger)) = facts.member(node) else { return };
        let is_new = ledger.committed.is_none_or(|committed| committed.index < upto.index);
        if let Some((next, end)) = ledger.successor.filter(|(_, end)| is_new && upto.index > *end) {
            let current = state.formation;
            errors
                .push(format!("{current} commits {upto}, and {next} began behind its entry {end}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate::consensus::witness::Seen;
    use quorate::ids::FormationId;

    use super::super::fake_cluster::{FakeCluster, entry, mark};

    #[test]
    fn detects_commit_after_successor_started() {
        let mut sim = FakeCluster::new();
        for host in 1..=3 {
            sim.write(host, &[entry(0, 1, 1)]);
        }
        assert_eq!(sim.commit(1, mark(0, 1, 1)), [""; 0]);
        sim.emit(3, Seen::Formation(FormationId::first(1).next(5)));
        for host in 1..=2 {
            sim.write(host, &[entry(1, 1, 1)]);
        }
        assert!(sim.commit(1, mark(1, 1, 1)).contains(&"succession"));
    }
}
