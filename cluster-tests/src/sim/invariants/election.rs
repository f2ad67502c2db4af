//! Election safety: a quorum of the voters voted for each leader, so that no two lead in one term.
//!
//! Source: Raft paper, figure 3 and section 5.2. As in openraft, a term includes the leader's ID. A
//! durable vote counts even if its node has since died.

use std::collections::{BTreeMap, BTreeSet};

use quorate::ids::{FormationId, NodeId};
use quorate_cluster::test_hook::Seen;

use super::Violations;
use super::facts::{Facts, is_quorum};
use super::witnesses::Observation;

/// Number of elections whose votes are kept.
const ELECTIONS_MAX: usize = 1_000;

type Election = (FormationId, u64, NodeId);

/// The nodes that voted for each candidate, by formation and term.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeMap<Election, BTreeSet<NodeId>>);

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "election safety"
    }

    fn after(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let vote = match &obs.event {
            Seen::Voted(vote) | Seen::StartedOver(_, vote) => *vote,
            _ => return,
        };
        let Some((state, _)) = facts.member(node) else { return };
        let granted = self.0.entry((state.formation, vote.term, vote.node)).or_default();
        granted.insert(node);
        let is_won = vote.is_elected && vote.node == node;
        let has_quorum = || {
            let has = |voter| granted.contains(&voter);
            state.quorums().any(|quorums| is_quorum(quorums, has))
        };
        if is_won && !has_quorum() {
            let voters: Vec<_> = state.quorums().collect();
            errors.push(format!("{vote} was elected by {granted:?}, of voters {voters:?}"));
        }
        while self.0.len() > ELECTIONS_MAX {
            self.0.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_cluster::{FakeCluster, ballot};

    #[test]
    fn detects_leader_without_quorum() {
        let mut sim = FakeCluster::new();
        sim.vote(1, ballot(5, 1, false));
        assert_eq!(sim.vote(1, ballot(5, 1, true)), ["election safety"]);
    }

    #[test]
    fn accepts_leader_with_quorum() {
        let mut sim = FakeCluster::new();
        sim.vote(1, ballot(5, 1, false));
        sim.vote(2, ballot(5, 1, false));
        assert_eq!(sim.vote(1, ballot(5, 1, true)), [""; 0]);
        assert_eq!(sim.vote(3, ballot(5, 1, true)), [""; 0], "a follower learns of it");
    }
}
