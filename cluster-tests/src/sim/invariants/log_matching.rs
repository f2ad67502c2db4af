//! Log matching: two logs that share an entry's index, term and leader are equal up to that entry.
//!
//! Source: Raft paper, figure 3 and section 5.3. Each entry and its predecessor are compared with
//! the first copy seen; by induction, that covers the whole log.

use std::collections::BTreeMap;

use quorate::ids::{FormationId, NodeId};
use quorate_cluster::test_hook::{Logged, Mark, Seen};

use super::Violations;
use super::facts::{Facts, NodeFacts};
use super::witnesses::Observation;

/// Number of recent entries kept.
const ENTRIES_MAX: usize = 400_000;

#[derive(Debug)]
struct FirstCopy {
    digest: u64,
    /// The preceding entry, if known.
    prev: Option<Mark>,
}

/// The first copy of each entry, by formation, index, term and leader.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeMap<(FormationId, u64, u64, NodeId), FirstCopy>);

impl Rule {
    fn check(&mut self, state: &NodeFacts, logged: &Logged, errors: &mut Violations) {
        let Logged { mark, digest, .. } = logged;
        let prev = mark.index.checked_sub(1).and_then(|prev| state.mark_at(prev));
        if mark.index > 0 && prev.is_none() {
            errors.push(format!("its log has {mark} and not the entry before it"));
        }
        let key = (state.formation, mark.index, mark.term, mark.leader);
        let first = self.0.entry(key).or_insert(FirstCopy { digest: *digest, prev });
        if first.digest != *digest {
            errors.push(format!("the entry {mark} differs from another of this name"));
        }
        match (first.prev, prev) {
            (Some(one), Some(two)) if one != two => {
                errors.push(format!("{mark} stands behind {two}, and elsewhere behind {one}"));
            }
            _ => first.prev = first.prev.or(prev),
        }
        while self.0.len() > ENTRIES_MAX {
            self.0.pop_first();
        }
    }
}

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "log matching"
    }

    fn after(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        let Some((state, _)) = facts.member(node) else { return };
        match &obs.event {
            Seen::Appended(entries) => {
                entries.iter().for_each(|logged| self.check(state, logged, errors));
            }
            Seen::Formation(_) => {
                state.log.values().for_each(|logged| self.check(state, logged, errors));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_cluster::{FakeCluster, entry, mark};

    #[test]
    fn detects_different_entries_with_one_id() {
        let mut sim = FakeCluster::new();
        assert_eq!(sim.append(1, &[entry(1, 1, 1)]), [""; 0]);
        assert_eq!(sim.append(2, &[entry(1, 1, 1)]), [""; 0]);
        let mut other = entry(1, 1, 1);
        other.digest += 1;
        assert_eq!(sim.append(3, &[other]), ["log matching"]);
    }

    #[test]
    fn detects_wrong_or_missing_predecessor() {
        let mut sim = FakeCluster::new();
        sim.append(1, &[entry(1, 1, 1), entry(2, 2, 2)]);
        assert_eq!(mark(2, 2, 2), entry(2, 2, 2).mark);
        sim.append(2, &[entry(1, 3, 1)]);
        assert_eq!(sim.append(2, &[entry(2, 2, 2)]), ["log matching"]);
        assert_eq!(sim.append(3, &[entry(2, 2, 2)]), ["log matching"]);
    }
}
