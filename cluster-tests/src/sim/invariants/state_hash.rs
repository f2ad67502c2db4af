//! State hash equality: at one applied index all nodes have the same state, byte for byte, sessions
//! and clock included.
//!
//! Source: our checklist, A6. The hash covers the canonical snapshot bytes. Installed snapshots are
//! also compared with states reached by applying entries.

use std::collections::BTreeMap;

use quorate::ids::{FormationId, NodeId};
use quorate_cluster::test_hook::{Mark, Seen};

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// Number of indexes whose hashes are kept.
const HASHES_MAX: usize = 100_000;

/// The first hash at each index.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeMap<(FormationId, u64), (NodeId, u64)>);

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "state hash"
    }

    fn after(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let Some((state, ledger)) = facts.member(node) else { return };
        let (mark, digest): (Mark, u64) = match &obs.event {
            Seen::State(mark, digest, _) => (*mark, *digest),
            Seen::Installed(installed) => {
                let Some(last) = installed.last else { return };
                let outcome = ledger.entries.get(&last.index).and_then(|record| record.outcome);
                let now = (installed.now.as_millis(), installed.revision);
                if let Some((_, clock, revision)) = outcome.filter(|o| (o.1, o.2) != now) {
                    errors.push(format!(
                        "a snapshot at {last} has clock and revision {now:?}, not {:?}",
                        (clock, revision)
                    ));
                }
                (last, installed.digest)
            }
            _ => return,
        };
        let key = (state.formation, mark.index);
        let (first, hash) = *self.0.entry(key).or_insert((node, digest));
        if hash != digest {
            errors
                .push(format!("at {mark} its state has hash {digest:x}, that of {first} {hash:x}"));
        }
        while self.0.len() > HASHES_MAX {
            self.0.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::test_hook::Seen;

    use super::super::fake_cluster::{FakeCluster, mark};

    #[test]
    fn detects_different_states_at_one_index() {
        let mut sim = FakeCluster::new();
        assert_eq!(sim.emit(1, Seen::State(mark(64, 1, 1), 7, Vec::new())), [""; 0]);
        assert_eq!(sim.emit(2, Seen::State(mark(64, 1, 1), 7, Vec::new())), [""; 0]);
        assert_eq!(sim.emit(3, Seen::State(mark(64, 1, 1), 8, Vec::new())), ["state hash"]);
    }
}
