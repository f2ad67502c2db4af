//! Leader completeness: a committed entry is in the log of every later leader.
//!
//! Source: Raft paper, figure 3 and section 5.4. Checked at each election. Given log matching, it
//! suffices to check the last entry committed under any earlier leader.

use quorate::ids::NodeId;
use quorate_cluster::test_hook::Seen;

use super::Violations;
use super::facts::{Facts, MaxByIndex as _};
use super::witnesses::Observation;

#[derive(Debug, Default)]
pub(super) struct Rule;

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "leader completeness"
    }

    fn after(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let Seen::Voted(vote) = &obs.event else { return };
        if !vote.is_elected || vote.node != node {
            return;
        }
        let Some((state, ledger)) = facts.member(node) else { return };
        let earlier = ledger.by_leader.range(..(vote.term, vote.node));
        let committed = earlier.fold(None, |last, (_, mark)| last.max_by_index(Some(*mark)));
        let Some(committed) = committed else { return };
        let compacted = state.base.max_by_index(state.snapshot);
        let is_covered = compacted.is_some_and(|upto| upto.index >= committed.index);
        if state.mark_at(committed.index) != Some(committed) && !is_covered {
            let last = state.last();
            errors.push(format!(
                "{vote} lacks {committed}, which was committed; it ends at {last:?}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_cluster::{FakeCluster, ballot, entry, mark};

    /// Node 1 leads in term 1 and has committed its entry with node 2.
    fn fixture() -> FakeCluster {
        let mut sim = FakeCluster::new();
        for host in 1..=3 {
            sim.vote(host, ballot(1, 1, false));
        }
        sim.vote(1, ballot(1, 1, true));
        sim.write(1, &[entry(1, 1, 1)]);
        sim.write(2, &[entry(1, 1, 1)]);
        assert_eq!(sim.commit(1, mark(1, 1, 1)), [""; 0]);
        sim
    }

    #[test]
    fn detects_leader_missing_a_committed_entry() {
        let mut sim = fixture();
        sim.vote(3, ballot(2, 3, false));
        sim.vote(2, ballot(2, 3, false));
        assert_eq!(sim.vote(3, ballot(2, 3, true)), ["leader completeness"]);
    }

    #[test]
    fn accepts_complete_leader() {
        let mut sim = fixture();
        sim.vote(3, ballot(2, 2, false));
        sim.vote(2, ballot(2, 2, false));
        assert_eq!(sim.vote(2, ballot(2, 2, true)), [""; 0]);
    }
}
