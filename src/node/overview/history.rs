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
const KEPT_MAX: usize = 100;
/// How many the common history has.
const TOLD_MAX: usize = 200;
/// Nodes that see the same thing note it within so many milliseconds of each other.
const SAME_MS: u64 = 10_000;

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
    kept: Mutex<VecDeque<Entry>>,
    moves: Mutex<VecDeque<Move>>,
    count: AtomicU64,
}

impl History {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, kept: Mutex::default(), moves: Mutex::default(), count: AtomicU64::new(0) }
    }

    fn keep<T>(&self, kept: &Mutex<VecDeque<T>>, new: T) {
        let mut kept = kept.lock();
        if kept.len() >= KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(new);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes something that has just happened.
    pub(crate) fn note(&self, kind: Kind, about: String, text: String) {
        self.keep(&self.kept, Entry::new(self.now().as_millis(), kind, about, text));
    }

    /// Notes that a node has just joined or ended.
    pub(super) fn note_of(&self, node: NodeId, kind: Kind, about: String, text: String) {
        let entry = Entry::new(self.now().as_millis(), kind, about, text);
        self.keep(&self.kept, Entry { node: Some(node.to_string()), ..entry });
    }

    pub(super) fn note_move(&self, moved: Move) {
        self.keep(&self.moves, moved);
    }

    /// Lets `revise` correct the latest events about nodes. It gets the id of the node, and tells whether it changed the event.
    pub(super) fn revise(&self, revise: impl Fn(&str, &mut Happening) -> bool) {
        let now = self.now().as_millis();
        let mut kept = self.kept.lock();
        let is_recent = |it: &&mut Entry| now.abs_diff(it.happening.at_ms) <= SAME_MS;
        for Entry { happening, node, .. } in kept.iter_mut().rev().take_while(is_recent) {
            if node.as_ref().is_some_and(|node| revise(node, happening)) {
                self.count.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Tells whether something about this was noted, as far as it is remembered.
    pub(crate) fn has(&self, about: &str) -> bool {
        self.kept.lock().iter().any(|it| it.happening.about == about)
    }

    /// Tells whether something about this was noted within the last second.
    pub(crate) fn has_just(&self, about: &str) -> bool {
        let since = self.clock.now().as_millis().saturating_sub(1_000);
        self.kept.lock().iter().any(|it| it.happening.at_ms >= since && it.happening.about == about)
    }

    /// Grows with each change, so that a reader knows when to read again.
    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(super) fn read(&self) -> Vec<Entry> {
        self.kept.lock().iter().cloned().collect()
    }

    pub(super) fn moves(&self) -> Vec<Move> {
        self.moves.lock().iter().cloned().collect()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.clock.now()
    }
}

/// Makes one history of those of several nodes, the latest first. An event that several saw keeps the text of the one that knew most.
pub(super) fn merged(mut all: Vec<Entry>) -> Vec<Entry> {
    all.sort_by(|Entry { happening: a, .. }, Entry { happening: b, .. }| {
        (&a.about, a.at_ms).cmp(&(&b.about, b.at_ms))
    });
    all.dedup_by(|Entry { happening: next, node, .. }, first| {
        let kept = &mut first.happening;
        let is_same = next.about == kept.about && next.at_ms.saturating_sub(kept.at_ms) <= SAME_MS;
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
    all.truncate(TOLD_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(at_ms: u64, kind: Kind, about: &str) -> Entry {
        Entry::new(at_ms, kind, about.to_owned(), format!("{kind:?}"))
    }

    #[test]
    fn what_several_nodes_saw_stands_once_in_the_words_of_the_one_that_knew_most() {
        let all = vec![
            Entry { node: Some("n".to_owned()), ..seen(5_100, Kind::Gone, "s7") },
            seen(5_000, Kind::Gone, "s7"),
            seen(5_050, Kind::Died, "s7"),
            seen(6_000, Kind::Leader, "a"),
            seen(60_000, Kind::Leader, "a"),
        ];
        let merged = merged(all);
        let told: Vec<_> =
            merged.iter().map(|it| (it.happening.at_ms, it.happening.text.as_str())).collect();
        assert_eq!(told, [(60_000, "Leader"), (6_000, "Leader"), (5_000, "Died")]);
        assert_eq!(merged[2].node.as_deref(), Some("n"), "release 0.2.0 does not name the node");
    }

    #[test]
    fn the_oldest_go_first() {
        let history = History::new(Clock::new(|| Timestamp::from_millis(9)));
        for number in 0..250 {
            history.note(Kind::Joined, number.to_string(), String::new());
        }
        assert_eq!((history.read().len(), history.count()), (KEPT_MAX, 250));
        assert!(history.has("249") && !history.has("149"));
    }
}
