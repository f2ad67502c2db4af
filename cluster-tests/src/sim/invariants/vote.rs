//! A node's vote never decreases within a formation, even across restarts.
//!
//! Source: Raft paper, sections 5.1 and 5.2 (`currentTerm`, `votedFor`). As in openraft, votes are
//! ordered by term and then by candidate ID.

use std::collections::BTreeMap;

use quorate::ids::{FormationId, NodeId};
use quorate_cluster::test_hook::{Ballot, Seen};

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// The latest vote of each node in each formation.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeMap<(FormationId, NodeId), Ballot>);

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "vote"
    }

    fn after(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        if matches!(obs.event, Seen::Cleared) && facts.may_split
            || facts.is_demotion(node, &obs.event)
        {
            // The node yielded or was demoted, and can only return as a non-member.
            self.0.retain(|(_, voter), _| *voter != node);
        }
        let (Seen::Voted(_) | Seen::Formation(_)) = &obs.event else { return };
        let Some((state, _)) = facts.member(node) else { return };
        let Some(vote) = state.vote else { return };
        let before = self.0.insert((state.formation, node), vote);
        if let Some(before) = before.filter(|before| *before > vote) {
            errors.push(format!("it voted for {vote} after {before}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_cluster::{FakeCluster, ballot};

    #[test]
    fn detects_vote_regression() {
        let mut sim = FakeCluster::new();
        assert_eq!(sim.vote(1, ballot(2, 2, false)), [""; 0]);
        assert_eq!(sim.vote(1, ballot(2, 3, false)), [""; 0], "a greater candidate of that term");
        assert_eq!(sim.vote(1, ballot(2, 2, false)), ["vote"]);
    }
}
