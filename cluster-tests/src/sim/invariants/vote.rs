//! A node's vote only grows: a node that has voted in a term votes for no other candidate in it, nor in an older one,
//! also after a restart with its disk.
//!
//! Source: Raft paper, sections 5.1 and 5.2 (`currentTerm`, `votedFor`); a term of ours is a term and a candidate, since
//! openraft orders candidates of one term by their ids. Does not judge who is elected. Invariant: a vote is compared with the last
//! one that was durable in the same incarnation.

use std::collections::BTreeMap;

use quorate::consensus::witness::{Ballot, Seen};
use quorate::ids::{FormationId, NodeId};

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// The greatest vote of each node in each incarnation.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeMap<(FormationId, NodeId), Ballot>);

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "vote"
    }

    fn after(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        if matches!(obs.event, Seen::Cleared) && facts.may_split {
            // It has yielded, and comes back only as one that is no member.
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
