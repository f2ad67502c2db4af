//! Remembers which nodes started before or after this one, and how recently.
//!
//! When a majority falls silent, that helps to tell a deploy, in which the platform has replaced
//! containers, from a network partition of a long-running cluster.
//! `src/cluster/recovery/machine/decision/removal.rs` has the rule. There is no I/O here.
//! Invariant: only the first meeting with a node counts, so a healed partition makes no node look
//! new.

use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_cluster::{Arrival, Seniority};
use tokio::time::Instant;

use super::dns_history::START_TIME;

/// For how long after a join the old and the new containers of a deploy may both run.
const OVERLAP_TIME: Duration = START_TIME;
/// The most nodes to remember after gossip has stopped hearing them.
const SILENT_MAX: usize = 256;

/// Another node, as gossip shows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct LiveNode {
    pub(super) node: NodeId,
    pub(super) has_joined: bool,
    /// Whether it got its session first. This node may be ready before gossip shows every member.
    pub(super) has_older_session: bool,
    pub(super) is_other_deployment: bool,
}

#[derive(Debug)]
struct Entry {
    arrival: Arrival,
    /// When the later of the two nodes came.
    since: Instant,
    silent_since: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct JoinOrder {
    started: Instant,
    entries: OrdMap<NodeId, Entry>,
}

impl JoinOrder {
    pub(super) const fn new(started: Instant) -> Self {
        Self { started, entries: OrdMap::new() }
    }

    /// Records the nodes that gossip hears. `is_settled` says whether this node is a ready replica.
    pub(super) fn meet(&mut self, now: Instant, is_settled: bool, living: &[LiveNode]) {
        for entry in self.entries.values_mut() {
            entry.silent_since.get_or_insert(now);
        }
        for &LiveNode { node, has_joined, has_older_session, is_other_deployment } in living {
            let (seniority, since) = match (is_settled, has_joined) {
                _ if has_older_session => (Seniority::Older, self.started),
                (true, _) => (Seniority::Newer, now),
                (false, true) => (Seniority::Older, self.started),
                (false, false) => (Seniority::Equal, self.started),
            };
            let arrival = Arrival { node, seniority, is_other_deployment };
            let first = Entry { arrival, since, silent_since: None };
            self.entries.entry(node).or_insert(first).silent_since = None;
        }
        let silent = self.entries.iter().filter_map(|(node, it)| Some((it.silent_since?, *node)));
        let silent: OrdSet<_> = silent.collect();
        for (_, node) in silent.iter().take(silent.len().saturating_sub(SILENT_MAX)) {
            self.entries.remove(node);
        }
    }

    /// Returns the silent nodes that a deploy may have brought together with this one.
    pub(super) fn recent(&self, now: Instant) -> Vec<Arrival> {
        let silent = self.entries.values().filter(|it| it.silent_since.is_some());
        silent.filter(|it| now - it.since < OVERLAP_TIME).map(|it| it.arrival).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heard(number: u64, has_joined: bool) -> LiveNode {
        LiveNode {
            node: NodeId::from_random(number),
            has_joined,
            has_older_session: false,
            is_other_deployment: false,
        }
    }

    fn after_silence(order: &mut JoinOrder, now: Instant) -> Vec<Seniority> {
        order.meet(now, true, &[]);
        order.recent(now).iter().map(|it| it.seniority).collect()
    }

    #[test]
    fn the_first_meeting_says_who_is_older_and_counts_for_a_while() {
        for (is_settled, has_joined, seniority) in [
            (false, true, Seniority::Older),
            (false, false, Seniority::Equal),
            (true, false, Seniority::Newer),
            (true, true, Seniority::Newer),
        ] {
            let now = Instant::now();
            let mut order = JoinOrder::new(now);
            order.meet(now, is_settled, &[heard(1, has_joined)]);
            order.meet(now, false, &[heard(1, true)]);
            assert_eq!(after_silence(&mut order, now), [seniority]);
            order.meet(now + OVERLAP_TIME, true, &[heard(1, true)]);
            assert!(after_silence(&mut order, now + OVERLAP_TIME).is_empty());
        }
    }

    #[test]
    fn a_member_that_gossip_shows_late_is_still_older() {
        let now = Instant::now();
        let mut order = JoinOrder::new(now);
        order.meet(now, true, &[LiveNode { has_older_session: true, ..heard(1, true) }]);
        assert_eq!(after_silence(&mut order, now), [Seniority::Older]);
    }

    #[test]
    fn a_light_node_is_not_new_when_it_begins_to_gossip() {
        let mut order = JoinOrder::new(Instant::now());
        let later = Instant::now() + OVERLAP_TIME;
        order.meet(later, false, &[heard(1, true)]);
        assert!(after_silence(&mut order, later).is_empty());
    }

    #[test]
    fn the_number_of_silent_nodes_is_bounded() {
        let now = Instant::now();
        let mut order = JoinOrder::new(now);
        order.meet(now, true, &Vec::from_iter((1..300).map(|it| heard(it, true))));
        assert_eq!(after_silence(&mut order, now).len(), SILENT_MAX);
    }
}
