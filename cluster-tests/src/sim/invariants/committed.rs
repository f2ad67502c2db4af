//! Committed entries are final: all nodes agree on them, and no node truncates one.
//!
//! Source: Raft paper, section 5.4.3; openraft ac3e5a89 (a snapshot conflicted with a commit).

use quorate::ids::NodeId;
use quorate_cluster::test_hook::{Mark, Seen};

use super::Violations;
use super::facts::{Facts, Ledger};
use super::witnesses::Observation;

#[derive(Debug, Default)]
pub(super) struct Rule;

/// The committed entry at an index, if it is known.
fn committed_at(ledger: &Ledger, index: u64) -> Option<Mark> {
    let last = ledger.committed.filter(|committed| committed.index == index);
    last.or_else(|| ledger.entries.get(&index).map(|record| record.mark))
}

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "committed stays"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let Some((state, ledger)) = facts.member(node) else { return };
        match &obs.event {
            Seen::Committed(upto) => {
                let other = committed_at(ledger, upto.index).filter(|other| other != upto);
                if let Some(other) = other {
                    errors.push(format!("{upto} counts as committed, and elsewhere {other}"));
                }
            }
            Seen::Installed(installed) => {
                let Some(last) = installed.last else { return };
                let other = committed_at(ledger, last.index).filter(|other| *other != last);
                if let Some(other) = other {
                    errors.push(format!("a snapshot ends with {last}, and {other} is committed"));
                }
            }
            Seen::Truncated(from) => {
                let end = ledger.committed.map_or(0, |committed| committed.index);
                let truncated = state.log.range(from..).take_while(|(index, _)| **index <= end);
                let lost = truncated.map(|(_, logged)| logged.mark);
                let mut lost = lost.filter(|mark| committed_at(ledger, mark.index) == Some(*mark));
                if let Some(first) = lost.next() {
                    errors.push(format!("it truncated {first}, which was committed"));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::test_hook::Seen;

    use super::super::fake_cluster::{FakeCluster, entry, mark};

    fn fixture() -> FakeCluster {
        let mut sim = FakeCluster::new();
        sim.write(1, &[entry(1, 1, 1)]);
        sim.write(2, &[entry(1, 1, 1), entry(2, 1, 1)]);
        assert_eq!(sim.commit(1, mark(1, 1, 1)), [""; 0]);
        sim
    }

    #[test]
    fn detects_truncated_commit() {
        let mut sim = fixture();
        assert_eq!(sim.emit(2, Seen::Truncated(2)), [""; 0], "this one was not committed");
        assert_eq!(sim.emit(2, Seen::Truncated(1)), ["committed stays"]);
    }

    #[test]
    fn detects_conflicting_commits() {
        let mut sim = fixture();
        sim.write(3, &[entry(1, 2, 3)]);
        assert_eq!(sim.commit(3, mark(1, 2, 3)), ["committed stays"]);
    }
}
