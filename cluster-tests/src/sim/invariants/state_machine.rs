//! State-machine safety: all nodes apply the same entries in the same order without a gap, with the
//! same outcome.
//!
//! Source: Raft paper, figure 3 and section 5.4.3. An entry's replies, clock and revision are
//! compared with those on the first node that applied it. `state_hash` checks the state itself.

use quorate::ids::NodeId;
use quorate_cluster::test_hook::Seen;

use super::Violations;
use super::facts::{Facts, Record};
use super::witnesses::Observation;

#[derive(Debug, Default)]
pub(super) struct Rule;

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "state-machine safety"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let (Some(state), Seen::Applied(applied)) = (facts.nodes.get(&node), &obs.event) else {
            return;
        };
        let mark = applied.logged.mark;
        let next = state.applied.map_or(0, |applied| applied.index + 1);
        if mark.index != next {
            errors.push(format!("it applied {mark}, and {next} was next"));
        }
        let Some((_, ledger)) = facts.member(node) else { return };
        let record = Record::new(applied);
        if let Some(first) = ledger.entries.get(&mark.index).filter(|first| **first != record) {
            errors.push(format!("it applied {record:?}, and elsewhere that was {first:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_cluster::{FakeCluster, applied, entry, mark};

    fn fixture() -> FakeCluster {
        let mut sim = FakeCluster::new();
        for host in 1..=3 {
            sim.write(host, &[entry(0, 1, 1), entry(1, 1, 1)]);
        }
        for host in 1..=3 {
            assert_eq!(sim.commit(host, mark(1, 1, 1)), [""; 0]);
        }
        assert_eq!(sim.apply(1, applied(0, 1, 1)), [""; 0]);
        sim
    }

    #[test]
    fn detects_different_outcome() {
        let mut sim = fixture();
        let mut other = applied(0, 1, 1);
        other.deed.as_mut().unwrap().replies += 1;
        assert_eq!(sim.apply(2, applied(0, 1, 1)), [""; 0]);
        assert_eq!(sim.apply(3, other), ["state-machine safety"]);
    }

    #[test]
    fn detects_skipped_and_repeated_entries() {
        let mut sim = fixture();
        assert_eq!(sim.apply(2, applied(1, 1, 1)), ["state-machine safety"]);
        assert_eq!(sim.apply(1, applied(0, 1, 1)), ["state-machine safety", "monotone"]);
    }
}
