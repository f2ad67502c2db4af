//! The list of recent events that the status page shows: leader changes, joins, leaves and changes
//! of voters. Each node keeps its own list, and the page merges them.
//!
//! Invariants: a history is bounded and drops its oldest events first, but joins and leaves cannot
//! push out all the others. An event seen by several nodes appears once in the merged history.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_base::ids::{NodeId, Placement};
use quorate_base::ordered::{ColdSort, OrdMap};
use quorate_base::time::{Clock, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::light_updates::Profile;
use super::moves::Move;
use super::recording::event_text;

const LOCAL_EVENTS_MAX: usize = 100;
const MERGED_EVENTS_MAX: usize = 200;
/// Events with the same `about` within this window count as one.
const DEDUP_WINDOW_MS: u64 = 10_000;

/// An event in the cluster's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Happening {
    /// The event's time in Unix milliseconds, by the observing node's clock.
    pub at_ms: u64,
    /// The kind of event.
    pub kind: Kind,
    /// A deduplication key, equal on all nodes that saw the event.
    pub about: String,
    /// A human-readable description.
    pub text: String,
}

/// The kind of a history event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A node's process exited without leaving.
    Died,
    /// A node left gracefully.
    Left,
    /// A node disappeared for an unknown reason.
    Gone,
    /// A node joined.
    Joined,
    /// The leader changed or was lost.
    Leader,
    /// The voter set changed, or leadership was transferred.
    Votes,
    /// A problem arose or ended, such as a halt or a lost session.
    Trouble,
    /// The cluster started a new Raft history, by a bootstrap or a recovery.
    Formed,
    /// Claims with a saved state moved to another node.
    Moved,
}

/// An event's wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    #[serde(flatten)]
    pub(crate) happening: Happening,
    /// The id of the node that joined or ended, or whose claims moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<String>,
    /// How many rooms moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rooms: Option<u64>,
    /// The process that has ended, which the members may no longer include.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) process: Option<Identity>,
}

/// Who a process was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// Its name for operators, with the id of the process if that is known.
    pub(crate) name: String,
    pub(crate) placement: Placement,
    pub(crate) copy: bool,
}

impl Entry {
    pub(super) const fn new(at_ms: u64, kind: Kind, about: String, text: String) -> Self {
        Self {
            happening: Happening { at_ms, kind, about, text },
            node: None,
            rooms: None,
            process: None,
        }
    }
}

/// The recent events recorded by one node.
#[derive(Debug)]
pub struct History {
    clock: Clock,
    entries: Mutex<VecDeque<Entry>>,
    moves: Mutex<VecDeque<Move>>,
    /// The facts that light nodes have sent about themselves, since they do not gossip.
    pub(in crate::node) profiles: Mutex<OrdMap<NodeId, Profile>>,
    change_count: AtomicU64,
    /// Wakes the task that informs the gateway.
    pub(super) changed: Notify,
}

impl History {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            entries: Mutex::default(),
            moves: Mutex::default(),
            profiles: Mutex::default(),
            change_count: AtomicU64::new(0),
            changed: Notify::new(),
        }
    }

    pub(in crate::node) fn mark_changed(&self) {
        self.change_count.fetch_add(1, Ordering::Relaxed);
        self.changed.notify_one();
    }

    fn push(&self, entry: Entry) {
        let mut entries = self.entries.lock();
        if entries.len() >= LOCAL_EVENTS_MAX {
            let is_routine = |it: &Entry| matches!(it.happening.kind, Kind::Joined | Kind::Left);
            let routine = entries.iter().filter(|it| is_routine(it)).count();
            let oldest = entries.iter().position(is_routine);
            entries.remove(oldest.filter(|_| routine > LOCAL_EVENTS_MAX / 2).unwrap_or(0));
        }
        entries.push_back(entry);
        self.mark_changed();
    }

    /// Adds a light node's events, except those that are already known.
    pub(super) fn adopt(&self, entries: Vec<Entry>, moves: Vec<Move>) {
        for entry in entries.into_iter().take(LOCAL_EVENTS_MAX) {
            let new = &entry.happening;
            let is_known = self.entries.lock().iter().any(|Entry { happening: old, .. }| {
                let is_near = old.at_ms.abs_diff(new.at_ms) <= DEDUP_WINDOW_MS;
                is_near && old.about == new.about && old.kind != Kind::Gone
            });
            if !is_known {
                self.push(entry);
            }
        }
        for moved in moves.into_iter().take(LOCAL_EVENTS_MAX) {
            if !self.moves.lock().contains(&moved) {
                self.record_move(moved);
            }
        }
    }

    pub(crate) fn record(&self, kind: Kind, about: String, text: String) {
        self.push(Entry::new(self.now().as_millis(), kind, about, text));
    }

    /// Records that `node` has just joined or ended.
    pub(super) fn record_for(&self, node: NodeId, kind: Kind, about: String, process: Identity) {
        let entry =
            Entry::new(self.now().as_millis(), kind, about, event_text(kind, &process.name));
        let process = (kind != Kind::Joined).then_some(process);
        self.push(Entry { node: Some(node.to_string()), process, ..entry });
    }

    pub(super) fn record_move(&self, moved: Move) {
        let mut moves = self.moves.lock();
        if moves.len() >= LOCAL_EVENTS_MAX {
            moves.pop_front();
        }
        moves.push_back(moved);
        self.mark_changed();
    }

    /// Corrects the recent joins and exits. For a node id and an event's kind, `revise` returns the
    /// right kind, and the name of the process if it knows a better one.
    pub(super) fn revise(&self, revise: impl Fn(&str, Kind) -> Option<(Kind, Option<String>)>) {
        let now = self.now().as_millis();
        let mut entries = self.entries.lock();
        let is_recent = |it: &&mut Entry| now.abs_diff(it.happening.at_ms) <= DEDUP_WINDOW_MS;
        for Entry { happening, node, process, .. } in entries.iter_mut().filter(is_recent) {
            let Some((kind, name)) = node.as_ref().and_then(|it| revise(it, happening.kind)) else {
                continue;
            };
            let Some(name) = name.or_else(|| Some(process.as_ref()?.name.clone())) else {
                continue;
            };
            let text = event_text(kind, &name);
            if let Some(process) = process {
                process.name = name;
            }
            if text != happening.text {
                (happening.kind, happening.text) = (kind, text);
                self.change_count.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    pub(crate) fn contains(&self, about: &str) -> bool {
        self.entries.lock().iter().any(|it| it.happening.about == about)
    }

    /// Returns `true` if a clean leave of `node` is among the events.
    pub(super) fn has_leave(&self, node: NodeId) -> bool {
        let node = Some(node.to_string());
        self.entries.lock().iter().any(|it| it.happening.kind == Kind::Left && it.node == node)
    }

    /// Returns `true` if an event with this key was recorded within the last second.
    pub(crate) fn contains_recent(&self, about: &str) -> bool {
        let since = self.clock.now().as_millis().saturating_sub(1_000);
        self.entries
            .lock()
            .iter()
            .any(|it| it.happening.at_ms >= since && it.happening.about == about)
    }

    /// Increases with each change, so that a reader knows when to reload.
    pub(super) fn change_count(&self) -> u64 {
        self.change_count.load(Ordering::Relaxed)
    }

    pub(in crate::node) fn read(&self) -> Vec<Entry> {
        self.entries.lock().iter().cloned().collect()
    }

    pub(super) fn moves(&self) -> Vec<Move> {
        self.moves.lock().iter().cloned().collect()
    }

    pub(in crate::node) fn now(&self) -> Timestamp {
        self.clock.now()
    }
}

/// Merges several nodes' histories, newest first. Of duplicates, the most specific kind wins.
pub(super) fn merge(mut all: Vec<Entry>) -> Vec<Entry> {
    all.cold_sort_by(|Entry { happening: a, .. }, Entry { happening: b, .. }| {
        (&a.about, a.at_ms).cmp(&(&b.about, b.at_ms))
    });
    all.dedup_by(|Entry { happening: next, node, .. }, first| {
        let kept = &mut first.happening;
        let is_same =
            next.about == kept.about && next.at_ms.saturating_sub(kept.at_ms) <= DEDUP_WINDOW_MS;
        // `Died` and `Left` sort before the less specific `Gone`.
        if is_same && next.kind < kept.kind {
            (kept.kind, kept.text) = (next.kind, std::mem::take(&mut next.text));
        }
        if is_same && first.node.is_none() {
            first.node = node.take();
        }
        is_same
    });
    all.cold_sort_by(|Entry { happening: a, .. }, Entry { happening: b, .. }| {
        (b.at_ms, &b.about).cmp(&(a.at_ms, &a.about))
    });
    all.truncate(MERGED_EVENTS_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at_ms: u64, kind: Kind, about: &str) -> Entry {
        Entry::new(at_ms, kind, about.to_owned(), format!("{kind:?}"))
    }

    #[test]
    fn duplicate_events_merge_into_the_most_specific() {
        let all = vec![
            Entry { node: Some("n".to_owned()), ..event(5_100, Kind::Gone, "s7") },
            event(5_000, Kind::Gone, "s7"),
            event(5_050, Kind::Died, "s7"),
            event(6_000, Kind::Leader, "a"),
            event(60_000, Kind::Leader, "a"),
        ];
        let merged = merge(all);
        let actual: Vec<_> =
            merged.iter().map(|it| (it.happening.at_ms, it.happening.text.as_str())).collect();
        assert_eq!(actual, [(60_000, "Leader"), (6_000, "Leader"), (5_000, "Died")]);
        assert_eq!(merged[2].node.as_deref(), Some("n"), "release 0.2.0 does not name the node");
    }

    #[test]
    fn the_oldest_events_are_dropped_first() {
        let history = History::new(Clock::new(|| Timestamp::from_millis(9)));
        for number in 0..250 {
            history.record(Kind::Joined, number.to_string(), String::new());
        }
        assert_eq!((history.read().len(), history.change_count()), (LOCAL_EVENTS_MAX, 250));
        assert!(history.contains("249") && !history.contains("149"));
    }

    #[test]
    fn a_flood_of_joins_keeps_a_death_and_repeated_news_counts_once() {
        let history = History::new(Clock::new(|| Timestamp::from_millis(9)));
        history.adopt(vec![event(9, Kind::Died, "s7"), event(12, Kind::Died, "s7")], Vec::new());
        for number in 0..1_000 {
            history.record(Kind::Joined, number.to_string(), String::new());
        }
        assert_eq!(history.read().iter().filter(|it| it.happening.kind == Kind::Died).count(), 1);
    }
}
