//! The replicated clock equals the highest timestamp in the log, so it never goes backwards.
//!
//! Source: our checklist, C3 and C4. The timestamps themselves are not checked. Reads of expired
//! keys are detected from the client histories.

use std::collections::BTreeMap;

use quorate::ids::NodeId;
use quorate::time::Timestamp;
use quorate_cluster::test_hook::Seen;

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// The replicated clock of each process, where it is known.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeMap<NodeId, Timestamp>);

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "replicated clock"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        match &obs.event {
            Seen::Opened(_) => _ = self.0.insert(node, Timestamp::ZERO),
            event if facts.is_demotion(node, event) => _ = self.0.remove(&node),
            Seen::Installed(installed) => _ = self.0.insert(node, installed.now),
            Seen::Applied(applied) => {
                let Some(deed) = &applied.deed else { return };
                let before = self.0.insert(node, deed.now).unwrap_or(Timestamp::ZERO);
                let expected = before.max(deed.entry.at);
                if deed.now != expected {
                    let mark = applied.logged.mark;
                    let now = deed.now;
                    errors.push(format!("behind {mark} the clock is {now:?}, not {expected:?}"));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate::time::Timestamp;

    use super::super::fake_cluster::{FakeCluster, applied, entry, mark};

    #[test]
    fn detects_clock_ahead_of_log() {
        let mut sim = FakeCluster::new();
        for host in 1..=3 {
            sim.write(host, &[entry(0, 1, 1), entry(1, 1, 1)]);
        }
        sim.commit(1, mark(1, 1, 1));
        assert_eq!(sim.apply(1, applied(0, 1, 1)), [""; 0]);
        let mut ahead = applied(1, 1, 1);
        ahead.deed.as_mut().unwrap().now = Timestamp::from_millis(999_999);
        assert_eq!(sim.apply(1, ahead), ["replicated clock"]);
    }
}
