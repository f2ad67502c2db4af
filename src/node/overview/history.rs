//! The cluster's recent events: leader changes, joins, leaves and changes of voters.
//!
//! Owns the events that a node keeps, and how the histories of several nodes become one. Does not watch anything: others note what they see.
//! Invariant: it is bounded, and the oldest go first; an event that several nodes saw is in the common history once.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::moves::Move;
use crate::ids::NodeId;
use crate::time::{Clock, Timestamp};

/// How many a node remembers.
const LOCAL_EVENTS_MAX: usize = 100;
/// How many the common history has.
const MERGED_EVENTS_MAX: usize = 200;
/// Nodes that see the same thing note it within so many milliseconds of each other.
const DEDUP_WINDOW_MS: u64 = 10_000;

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Happening {
    /// When, in milliseconds since 1970 by the clock of the node that saw it.
    pub at_ms: u64,
    /// What kind of thing.
    pub kind: Kind,
    /// What it is about; equal on all nodes that saw the same thing.
    pub about: String,
    /// What happened, for people.
    pub text: String,
}

/// Kinds of things that happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The process of a node ended without leaving.
    Died,
    /// A node left on purpose.
    Left,
    /// A node is gone, and the one that saw it does not know why.
    Gone,
    /// A node came.
    Joined,
    /// Another node leads, or none.
    Leader,
    /// The votes were moved, or the lead.
    Votes,
    /// A node cannot write, can again, or had lost its session.
    Trouble,
    /// The cluster was formed anew.
    Formed,
    /// Claims with a saved state went to another node.
    Moved,
}

/// An event as nodes send it. Release 0.2.0 ignores the fields beside those of [`Happening`].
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
}

impl Entry {
    pub(super) const fn new(at_ms: u64, kind: Kind, about: String, text: String) -> Self {
        Self { happening: Happening { at_ms, kind, about, text }, node: None, rooms: None }
    }
}

/// What one node remembers.
#[derive(Debug)]
pub struct History {
    clock: Clock,
    entries: Mutex<VecDeque<Entry>>,
    moves: Mutex<VecDeque<Move>>,
    change_count: AtomicU64,
}

impl History {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            entries: Mutex::default(),
            moves: Mutex::default(),
            change_count: AtomicU64::new(0),
        }
    }

    fn push<T>(&self, queue: &Mutex<VecDeque<T>>, item: T) {
        let mut queue = queue.lock();
        if queue.len() >= LOCAL_EVENTS_MAX {
            queue.pop_front();
        }
        queue.push_back(item);
        self.change_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes something that has just happened.
    pub(crate) fn record(&self, kind: Kind, about: String, text: String) {
        self.push(&self.entries, Entry::new(self.now().as_millis(), kind, about, text));
    }

    /// Notes that a node has just joined or ended.
    pub(super) fn record_for(&self, node: NodeId, kind: Kind, about: String, text: String) {
        let entry = Entry::new(self.now().as_millis(), kind, about, text);
        self.push(&self.entries, Entry { node: Some(node.to_string()), ..entry });
    }

    pub(super) fn record_move(&self, moved: Move) {
        self.push(&self.moves, moved);
    }

    /// Lets `revise` correct the latest events about nodes. It gets the id of the node, and tells whether it changed the event.
    pub(super) fn revise(&self, revise: impl Fn(&str, &mut Happening) -> bool) {
        let now = self.now().as_millis();
        let mut entries = self.entries.lock();
        let is_recent = |it: &&mut Entry| now.abs_diff(it.happening.at_ms) <= DEDUP_WINDOW_MS;
        for Entry { happening, node, .. } in entries.iter_mut().rev().take_while(is_recent) {
            if node.as_ref().is_some_and(|node| revise(node, happening)) {
                self.change_count.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Tells whether something about this was noted, as far as it is remembered.
    pub(crate) fn contains(&self, about: &str) -> bool {
        self.entries.lock().iter().any(|it| it.happening.about == about)
    }

    /// Tells whether something about this was noted within the last second.
    pub(crate) fn contains_recent(&self, about: &str) -> bool {
        let since = self.clock.now().as_millis().saturating_sub(1_000);
        self.entries
            .lock()
            .iter()
            .any(|it| it.happening.at_ms >= since && it.happening.about == about)
    }

    /// Grows with each change, so that a reader knows when to read again.
    pub(super) fn change_count(&self) -> u64 {
        self.change_count.load(Ordering::Relaxed)
    }

    pub(super) fn read(&self) -> Vec<Entry> {
        self.entries.lock().iter().cloned().collect()
    }

    pub(super) fn moves(&self) -> Vec<Move> {
        self.moves.lock().iter().cloned().collect()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.clock.now()
    }
}

/// Makes one history of those of several nodes, the latest first. An event that several saw keeps the text of the one that knew most.
pub(super) fn merge(mut all: Vec<Entry>) -> Vec<Entry> {
    all.sort_by(|Entry { happening: a, .. }, Entry { happening: b, .. }| {
        (&a.about, a.at_ms).cmp(&(&b.about, b.at_ms))
    });
    all.dedup_by(|Entry { happening: next, node, .. }, first| {
        let kept = &mut first.happening;
        let is_same =
            next.about == kept.about && next.at_ms.saturating_sub(kept.at_ms) <= DEDUP_WINDOW_MS;
        if is_same && next.kind < kept.kind {
            (kept.kind, kept.text) = (next.kind, std::mem::take(&mut next.text));
        }
        if is_same && first.node.is_none() {
            first.node = node.take();
        }
        is_same
    });
    all.sort_by(|Entry { happening: a, .. }, Entry { happening: b, .. }| {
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
}
