//! Succession: a later epoch of the same branch begins only when the incarnation before it has
//! ended.
//!
//! Source: ours, the proofs in `docs/design/fleets.md`. Does not judge branches, beside which the old incarnation may go on.
//! Invariant: an incarnation ends at the entry behind which its successor began.

use quorate::consensus::witness::Seen;
use quorate::ids::NodeId;

use super::Found;
use super::eyes::Sighting;
use super::facts::Facts;

/// Remembers nothing.
#[derive(Debug, Default)]
pub(super) struct Rule;

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "succession"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, sighting: &Sighting, found: &mut Found) {
        let Seen::Committed(upto) = &sighting.seen else { return };
        let Some((known, ledger)) = facts.member(node) else { return };
        let is_new = ledger.committed.is_none_or(|committed| committed.index < upto.index);
        if let Some((next, end)) = ledger.successor.filter(|(_, end)| is_new && upto.index > *end) {
            let own = known.formation;
            found.push(format!("{own} commits {upto}, and {next} began behind its entry {end}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate::consensus::witness::Seen;
    use quorate::ids::FormationId;

    use super::super::story::{Story, entry, mark};

    #[test]
    fn a_formation_that_goes_on_beside_its_successor_is_found() {
        let mut story = Story::three();
        for host in 1..=3 {
            story.write(host, &[entry(0, 1, 1)]);
        }
        assert_eq!(story.commit(1, mark(0, 1, 1)), [""; 0]);
        story.say(3, Seen::Formation(FormationId::first(1).next(5)));
        for host in 1..=2 {
            story.write(host, &[entry(1, 1, 1)]);
        }
        assert!(story.commit(1, mark(1, 1, 1)).contains(&"succession"));
    }
}
