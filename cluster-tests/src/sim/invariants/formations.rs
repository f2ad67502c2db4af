//! A cluster is one: all nodes are of one lineage, and no two incarnations begin in one epoch.
//!
//! Source: ours, checklist F5 and the rule in `ids/formation.rs`. Holds where all machines are told of each other and no operator forms the
//! cluster anew on two sides. In a fleet it holds for each branch.
//! Invariant: an incarnation counts from the first entry that is committed in it.

use std::collections::BTreeSet;

use quorate::consensus::witness::Seen;
use quorate::ids::{FormationId, NodeId};

use super::Found;
use super::eyes::Sighting;
use super::facts::Facts;

/// The incarnations that count.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeSet<FormationId>);

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "one cluster"
    }

    fn after(&mut self, facts: &Facts, node: NodeId, sighting: &Sighting, found: &mut Found) {
        let Seen::Committed(_) = &sighting.seen else { return };
        let Some((known, _)) = facts.member(node) else { return };
        let own = known.formation;
        if !self.0.insert(own) {
            return;
        }
        let is_rival = |other: &&FormationId| {
            let is_of_branch = own.next(0).succeeds(**other);
            **other != own && other.epoch == own.epoch && (is_of_branch || !facts.may_split)
        };
        if let Some(first) = self.0.iter().find(is_rival) {
            found.push(format!("formation {own} goes on beside {first}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate::consensus::witness::Seen;
    use quorate::ids::FormationId;

    use super::super::story::{Story, entry, mark};

    #[test]
    fn two_clusters_are_found() {
        let mut story = Story::three();
        story.say(3, Seen::Formation(FormationId::first(99)));
        story.say(3, Seen::Appended(vec![entry(0, 1, 3)]));
        for host in 1..=2 {
            story.write(host, &[entry(0, 1, 1)]);
        }
        assert_eq!(story.commit(1, mark(0, 1, 1)), [""; 0]);
        assert!(story.commit(3, mark(0, 1, 3)).contains(&"one cluster"));
    }
}
