//! A committed entry is durable on a quorum of voters.
//!
//! Source: Raft paper, sections 5.3 and 5.4.2; openraft 1802, where out-of-order acknowledgements
//! committed without a quorum. Only the first report of a commit is checked. Acknowledgements of
//! dead nodes count, and the voters may change between the commit and its report.

use quorate::ids::{FormationId, NodeId};
use quorate_cluster::test_hook::Seen;

use super::Violations;
use super::facts::{Facts, is_quorum};
use super::witnesses::Observation;

#[derive(Debug, Default)]
pub(super) struct Rule;

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "committed on a quorum"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let Seen::Committed(upto) = &obs.event else { return };
        let Some(state) = facts.nodes.get(&node) else { return };
        if !state.formation.is_some() || state.is_switching {
            return;
        }
        let ledger = facts.formations.get(&state.formation);
        if ledger.and_then(|l| l.committed).is_some_and(|committed| committed.index >= upto.index) {
            return;
        }
        // A node that moved on to a later formation still has its entries.
        let descends = |of: FormationId| of == state.formation || of.follows(state.formation);
        let has = |voter: NodeId| {
            let former = facts.former.get(&(state.formation, voter)).filter(|_| facts.may_split);
            let voter = facts.nodes.get(&voter).filter(|v| descends(v.formation));
            voter.into_iter().chain(former).any(|v| v.holds(*upto))
        };
        if !state.quorums().any(|quorums| is_quorum(quorums, has)) {
            let voters: Vec<_> = state.quorums().collect();
            let all = facts.nodes.iter().filter(|(id, _)| has(**id)).map(|(id, _)| id);
            let holders: Vec<_> = all.collect();
            errors.push(format!(
                "{upto} counts as committed; of voters {voters:?} {holders:?} have it"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_cluster::{FakeCluster, entry, mark};

    #[test]
    fn detects_commit_on_minority() {
        let mut sim = FakeCluster::new();
        sim.write(1, &[entry(1, 1, 1)]);
        sim.append(2, &[entry(1, 1, 1)]);
        assert_eq!(sim.commit(1, mark(1, 1, 1)), ["committed on a quorum"], "2 has not synced it");
    }

    #[test]
    fn accepts_commit_on_majority() {
        let mut sim = FakeCluster::new();
        sim.write(1, &[entry(1, 1, 1)]);
        sim.write(3, &[entry(1, 1, 1)]);
        assert_eq!(sim.commit(1, mark(1, 1, 1)), [""; 0]);
        assert_eq!(sim.commit(3, mark(1, 1, 1)), [""; 0]);
    }
}
