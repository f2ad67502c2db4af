//! The state is sound: a snapshot of it gives the same state, and what is bound or waits belongs to a live session.
//!
//! Source: ours, checklist A7 and D3. What is asked stands in the product, where the state is known: it refuses a snapshot that binds
//! something to a session that is not open, to what is not there, or holds two sessions of a node. Invariant: the witness looks
//! every few hundred entries.

use quorate::consensus::witness::Seen;
use quorate::ids::NodeId;

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// Remembers nothing.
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
    use quorate::consensus::witness::Seen;

    use super::super::fake_cluster::{FakeCluster, mark};

    #[test]
    fn reports_failed_self_checks() {
        let mut sim = FakeCluster::new();
        assert_eq!(sim.emit(1, Seen::State(mark(9, 1, 1), 7, Vec::new())), [""; 0]);
        let fault = vec!["somebody waits whose session has ended".to_owned()];
        assert_eq!(sim.emit(1, Seen::State(mark(9, 1, 1), 7, fault)), ["soundness"]);
    }
}
