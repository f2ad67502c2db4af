//! Succession: a formation commits nothing beyond the entry at which its successor started.
//!
//! Source: the argument in `src/cluster/recovery/machine/decision/mod.rs`. Does not apply to
//! branches, which may coexist with their parent.
//!
//! A take of the store's lease does not stop the old side's log, in which a leader may still end
//! sessions and move votes (`src/cluster/store/mod.rs`). There the rule is that no formation of an
//! earlier tenure executes a request that was in none of its logs at the take.

use std::collections::BTreeMap;

use quorate::ids::{FormationId, NodeId, SessionId};
use quorate_cluster::test_hook::{Applied, Mark, Seen};
use quorate_data::command::Action;
use quorate_data::keyspace::Event;

use super::Violations;
use super::facts::Facts;
use super::witnesses::Observation;

/// A take skips this many epochs, and no run has as many recoveries.
pub(in crate::sim) const EPOCHS_PER_TENURE: u64 = 1_000;
/// Ends the text of a finding about an earlier tenure.
pub(super) const TOOK_THE_LEASE: &str = "took the lease";

/// The formations of ended tenures, each with the one that took the lease, and the last entries of
/// its logs then.
#[derive(Debug, Default)]
pub(super) struct Rule(BTreeMap<FormationId, (FormationId, Vec<Mark>)>);

/// Returns `true` if a log that ends with `last` may have the entry `mark`.
fn may_have(last: Mark, mark: Mark) -> bool {
    mark.index <= last.index && mark <= last
}

fn has_later_tenure(next: FormationId, before: FormationId) -> bool {
    next.follows(before) && next.epoch / EPOCHS_PER_TENURE > before.epoch / EPOCHS_PER_TENURE
}

/// Returns `true` if the entry has executed requests. Session 0 is the leader's own.
fn has_requests(applied: &Applied) -> bool {
    applied.deed.as_ref().is_some_and(|deed| {
        matches!(deed.event, Event::Replied { .. })
            && matches!(&deed.entry.action,
                Action::Batch { session, requests, .. } if *session != SessionId(0) && !requests.is_empty())
    })
}

impl Rule {
    fn end_earlier_tenures(&mut self, facts: &Facts, next: FormationId) {
        let logs = facts.nodes.values().chain(facts.former.values());
        for before in facts.formations.keys().filter(|it| has_later_tenure(next, **it)) {
            let ends = logs.clone().filter(|it| it.formation == *before).filter_map(|it| it.last());
            self.0.entry(*before).or_insert_with(|| (next, ends.collect()));
        }
    }

    /// Covers a formation that `node` begins in a tenure that has ended already.
    fn end_if_late(&mut self, facts: &Facts, node: NodeId, late: FormationId) {
        if let Some(next) = facts.formations.keys().find(|it| has_later_tenure(**it, late)) {
            let last = facts.nodes.get(&node).and_then(|it| it.last());
            self.0.entry(late).or_insert_with(|| (*next, Vec::from_iter(last)));
        }
    }
}

impl super::Rule for Rule {
    fn name(&self) -> &'static str {
        "succession"
    }

    fn before(&mut self, facts: &Facts, node: NodeId, obs: &Observation, errors: &mut Violations) {
        if let Seen::Formation(next) = &obs.event {
            self.end_if_late(facts, node, *next);
            return self.end_earlier_tenures(facts, *next);
        }
        let Some((state, ledger)) = facts.member(node) else { return };
        let current = state.formation;
        match &obs.event {
            Seen::Committed(upto) => {
                let is_new = ledger.committed.is_none_or(|committed| committed.index < upto.index);
                if let Some((next, end)) = ledger.successor
                    && is_new
                    && upto.index > end
                    && !has_later_tenure(next, current)
                {
                    errors.push(format!(
                        "{current} commits {upto}, and {next} began behind its entry {end}"
                    ));
                }
            }
            Seen::Applied(applied) if has_requests(applied) => {
                let mark = applied.logged.mark;
                if let Some((next, ends)) = self.0.get(&current)
                    && !ends.iter().any(|last| may_have(*last, mark))
                {
                    errors.push(format!(
                        "{current} executes {mark}, which it did not have when {next} {TOOK_THE_LEASE}"
                    ));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_data::command::{Entry, Request};

    use super::super::fake_cluster::{FakeCluster, batch, entry, mark};
    use super::*;

    fn with_request(mut applied: Applied) -> Applied {
        let deed = applied.deed.as_mut().expect("a batch");
        let mut entry = Entry::clone(&deed.entry);
        if let Action::Batch { requests, .. } = &mut entry.action {
            *requests = Arc::new([Request::Transaction { watched: vec![], operations: vec![] }]);
        }
        deed.entry = Arc::new(entry);
        applied
    }

    #[test]
    fn after_a_take_the_old_side_may_commit_but_execute_no_new_request() {
        let mut sim = FakeCluster::with_a_session();
        let taker = FormationId { epoch: 1_002, ..FormationId::first(1) };
        sim.emit(3, Seen::Formation(taker));
        for host in 1..=2 {
            sim.write(host, &[entry(6, 1, 1), entry(7, 1, 1)]);
        }
        assert_eq!(sim.commit(1, mark(7, 1, 1)), [""; 0]);
        for index in 2..=5 {
            assert_eq!(sim.apply(1, with_request(batch(index, 0, index, (2, 2)))), [""; 0]);
        }
        assert_eq!(sim.apply(1, batch(6, 0, 6, (2, 2))), [""; 0], "a keep-alive");
        let late = with_request(batch(7, 1, 1, (2, 3)));
        assert!(sim.apply(1, late).contains(&"succession"));
    }

    #[test]
    fn the_long_log_of_a_former_leader_excuses_no_entry_of_a_later_one() {
        assert!(may_have(mark(500, 1, 1), mark(450, 1, 1)));
        assert!(!may_have(mark(500, 1, 1), mark(450, 2, 2)));
        assert!(!may_have(mark(400, 2, 2), mark(450, 1, 1)));
    }

    #[test]
    fn detects_commit_after_successor_started() {
        let mut sim = FakeCluster::new();
        for host in 1..=3 {
            sim.write(host, &[entry(0, 1, 1)]);
        }
        assert_eq!(sim.commit(1, mark(0, 1, 1)), [""; 0]);
        sim.emit(3, Seen::Formation(FormationId::first(1).next(5)));
        for host in 1..=2 {
            sim.write(host, &[entry(1, 1, 1)]);
        }
        assert!(sim.commit(1, mark(1, 1, 1)).contains(&"succession"));
    }
}
