//! A node that becomes light drops its log only after its removal from the voters is committed.
//!
//! Source: `src/cluster/light/roles.rs`. A voter that forgets its log and its vote could help to
//! elect a leader that lacks committed entries. A node also must not flap between its roles.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::ids::{FormationId, NodeId};
use quorate_cluster::test_hook::Seen;

use super::Violations;
use super::facts::{Facts, Quorums};
use super::witnesses::Observation;

/// How often a node may become light within a second.
const CHANGES_MAX: usize = 3;

/// The latest committed voters of each formation, with the index of their entry.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeMap<FormationId, (u64, Quorums)>);

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "demotion"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let times = facts.became_light.get(&node).map_or(&[][..], Vec::as_slice);
        if times.windows(CHANGES_MAX + 1).any(|it| it[CHANGES_MAX] - it[0] < Duration::from_secs(1))
        {
            errors.push(format!("it became light more than {CHANGES_MAX} times in a second"));
        }
        let Some(state) = facts.nodes.get(&node) else { return };
        if let Seen::Applied(applied) = &obs.event
            && let Some(voters) = applied.logged.voters.as_ref().filter(|_| !state.is_switching)
        {
            let latest = self.0.entry(state.formation).or_default();
            if applied.logged.mark.index >= latest.0 {
                *latest = (applied.logged.mark.index, voters.clone());
            }
        }
        // With several formations, a voter may also drop its log in order to yield.
        if facts.is_demotion(node, &obs.event)
            && let Some((index, voters)) =
                self.0.get(&state.formation).filter(|_| self.0.len() == 1)
            && voters.iter().any(|set| set.contains(&node))
        {
            errors.push(format!("it dropped its log, and entry {index} makes it a voter"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_cluster::{FakeCluster, applied, node};

    #[test]
    fn only_a_node_without_a_vote_may_drop_its_log() {
        let mut sim = FakeCluster::with_a_session();
        let mut change = applied(2, 1, 1);
        change.logged.voters = Some(vec![[node(1), node(2)].into()]);
        assert_eq!(sim.apply(1, change), [""; 0]);
        assert_eq!(sim.demote(3), [""; 0]);
        assert_eq!(sim.demote(2), ["demotion"]);
    }
}
