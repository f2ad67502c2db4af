//! The state survives a snapshot round trip, and all bound data and waiters have a live session.
//!
//! Source: our checklist, A7 and D3. The checks live in the library, which rejects a snapshot with
//! bindings to closed sessions or missing data, or with two sessions for one node. The witness
//! triggers them every few hundred entries.

use quorate::ids::NodeId;
use quorate_cluster::test_hook::Seen;

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

#[derive(Debug, Default)]
pub(super) struct Rule;

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "soundness"
    }

    fn after(&mut self, _facts: &Facts, _node: NodeId, obs: &Observation, errors: &mut Violations) {
        if let Seen::State(mark, _, faults) = &obs.event {
            errors.extend(faults.iter().map(|fault| format!("at {mark} {fault}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::test_hook::Seen;

    use super::super::fake_cluster::{FakeCluster, mark};

    #[test]
    fn reports_failed_self_checks() {
        let mut sim = FakeCluster::new();
        assert_eq!(sim.emit(1, Seen::State(mark(9, 1, 1), 7, Vec::new())), [""; 0]);
        let fault = vec!["somebody waits whose session has ended".to_owned()];
        assert_eq!(sim.emit(1, Seen::State(mark(9, 1, 1), 7, fault)), ["soundness"]);
    }
}
