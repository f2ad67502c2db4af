//! On each node, purged ≤ snapshot ≤ applied ≤ committed ≤ last log entry.
//!
//! Source: openraft's `RaftState`; Raft paper, section 7. Checked once a process has applied an
//! entry.

use quorate::ids::NodeId;
use quorate_cluster::test_hook::Seen;

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

#[derive(Debug, Default)]
pub(super) struct Rule;

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "order of marks"
    }

    fn after(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let (Seen::Committed(_)
        | Seen::Applied(_)
        | Seen::Purged(_)
        | Seen::Truncated(_)
        | Seen::SnapshotBuilt(_)
        | Seen::Installed(_)) = &obs.event
        else {
            return;
        };
        let Some((state, _)) = facts.member(node) else { return };
        if state.applied.is_none() {
            return;
        }
        let marks = [
            ("purged", state.base),
            ("snapshot", state.snapshot),
            ("applied", state.applied),
            ("committed", state.committed),
            ("last", state.last()),
        ];
        for pair in marks.windows(2) {
            let [(lower, low), (upper, high)] = pair else { continue };
            if low.map(|mark| mark.index) > high.map(|mark| mark.index) {
                errors.push(format!("{lower} {low:?} is beyond {upper} {high:?}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::test_hook::Seen;

    use super::super::fake_cluster::{FakeCluster, applied, entry, mark};

    #[test]
    fn detects_purge_beyond_snapshot() {
        let mut sim = FakeCluster::new();
        for host in 1..=3 {
            sim.write(host, &[entry(0, 1, 1), entry(1, 1, 1)]);
        }
        sim.commit(1, mark(0, 1, 1));
        assert_eq!(sim.apply(1, applied(0, 1, 1)), [""; 0]);
        assert_eq!(sim.apply(1, applied(1, 1, 1)), ["order of marks"], "it is not committed");
        sim.commit(1, mark(1, 1, 1));
        assert_eq!(sim.emit(1, Seen::SnapshotBuilt(Some(mark(0, 1, 1)))), [""; 0]);
        assert_eq!(sim.emit(1, Seen::Purged(mark(0, 1, 1))), [""; 0]);
        assert_eq!(sim.emit(1, Seen::Purged(mark(1, 1, 1))), ["order of marks"]);
    }
}
