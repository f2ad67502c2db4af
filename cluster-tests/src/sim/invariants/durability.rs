//! A restarted node still has the vote, log and snapshot that it reported as durable.
//!
//! Source: Raft paper, figure 2 ("updated on stable storage before responding"); etcd 14685 and
//! NATS 7564, which acknowledged before the sync. In-memory nodes restart with a new ID and are
//! exempt, as are entries that the node truncated or purged.

use quorate::ids::NodeId;
use quorate_cluster::test_hook::{Opened, Seen};

use super::Violations;
use super::facts::{Facts, NodeFacts};
use super::witnesses::Observation;

#[derive(Debug, Default)]
pub(super) struct Rule;

fn check_recovered(before: &NodeFacts, opened: &Opened, errors: &mut Violations) {
    if before.vote > opened.vote {
        errors.push(format!(
            "it came back with the vote {:?}, and had {:?}",
            opened.vote, before.vote
        ));
    }
    let reached = opened.snapshot.or(opened.purged).map(|mark| mark.index);
    if before.snapshot.map(|mark| mark.index) > reached {
        let (had, has) = (before.snapshot, opened.snapshot);
        errors.push(format!("it came back with the snapshot {has:?}, and had {had:?}"));
    }
    let purged = opened.purged.map(|mark| mark.index);
    let durable = before.log.range(..=before.durable);
    let required = durable.filter(|(index, _)| purged.is_none_or(|purged| **index > purged));
    let first = opened.entries.first().map_or(0, |first| first.mark.index);
    for (index, logged) in required {
        let offset = index.checked_sub(first).and_then(|offset| usize::try_from(offset).ok());
        let entry = offset.and_then(|offset| opened.entries.get(offset));
        if entry.map(|entry| (entry.mark, entry.digest)) != Some((logged.mark, logged.digest)) {
            errors.push(format!("it came back without {}, which it had synced", logged.mark));
            return;
        }
    }
}

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "durability"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let Seen::Opened(opened) = &obs.event else { return };
        let before = facts.nodes.get(&node).filter(|before| !before.is_switching);
        if let Some(before) = before {
            check_recovered(before, opened, errors);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::test_hook::Opened;

    use super::super::fake_cluster::{FakeCluster, ballot, entry, node};

    fn opened(entries: u64, term: u64) -> Opened {
        Opened {
            node: node(1),
            vote: Some(ballot(term, 1, false)),
            committed: None,
            snapshot: None,
            purged: None,
            entries: (0..entries).map(|index| entry(index, 1, 1)).collect(),
        }
    }

    fn fixture() -> FakeCluster {
        let mut sim = FakeCluster::new();
        sim.vote(1, ballot(3, 1, false));
        sim.write(1, &[entry(0, 1, 1), entry(1, 1, 1)]);
        sim.append(1, &[entry(2, 1, 1)]);
        sim
    }

    #[test]
    fn only_synced_entries_must_survive() {
        assert_eq!(fixture().restart(1, opened(2, 3)), [""; 0]);
        assert_eq!(fixture().restart(1, opened(3, 3)), [""; 0]);
        assert_eq!(fixture().restart(1, opened(1, 3)), ["durability"]);
    }

    #[test]
    fn detects_forgotten_vote() {
        assert!(fixture().restart(1, opened(2, 2)).contains(&"durability"));
    }
}
