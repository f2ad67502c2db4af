//! What has happened in the cluster of late: leaders, nodes that came and went, and changes of the votes.
//!
//! Owns the words for it, and how the histories of several nodes become one. Does not watch anything: others note what they see.
//! Invariant: it is bounded, the oldest go first; what several nodes saw stands in the common history once.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::time::{Clock, Timestamp};

/// How many a node remembers.
const KEPT_MAX: usize = 100;
/// How many the common history has.
const TOLD_MAX: usize = 200;
/// Nodes that see the same thing note it within this time of each other.
const SAME: Duration = Duration::from_secs(10);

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

/// What one node remembers.
#[derive(Debug)]
pub struct History {
    clock: Clock,
    kept: Mutex<VecDeque<Happening>>,
    count: AtomicU64,
}

impl History {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, kept: Mutex::default(), count: AtomicU64::new(0) }
    }

    /// Notes something that has just happened.
    pub(crate) fn note(&self, kind: Kind, about: String, text: String) {
        let at_ms = self.clock.now().as_millis();
        let mut kept = self.kept.lock();
        if kept.len() >= KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(Happening { at_ms, kind, about, text });
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Tells whether something about this was noted, as far as it is remembered.
    pub(crate) fn has(&self, about: &str) -> bool {
        self.kept.lock().iter().any(|happening| happening.about == about)
    }

    /// Tells whether something about this was noted within the last second.
    pub(crate) fn has_just(&self, about: &str) -> bool {
        let since = self.clock.now().as_millis().saturating_sub(1_000);
        self.kept.lock().iter().any(|one| one.at_ms >= since && one.about == about)
    }

    /// How many were ever noted: who knows this number need not read them again while it stays.
    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(super) fn read(&self) -> Vec<Happening> {
        self.kept.lock().iter().cloned().collect()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.clock.now()
    }
}

/// Makes one history of those of several nodes, the latest first. Of what several saw, the word of the one that knew most stays.
pub(super) fn merged(mut all: Vec<Happening>) -> Vec<Happening> {
    all.sort_by(|a, b| (&a.about, a.at_ms).cmp(&(&b.about, b.at_ms)));
    let same = u64::try_from(SAME.as_millis()).unwrap_or(u64::MAX);
    all.dedup_by(|next, kept| {
        let is_same = next.about == kept.about && next.at_ms.saturating_sub(kept.at_ms) <= same;
        if is_same && next.kind < kept.kind {
            (kept.kind, kept.text) = (next.kind, std::mem::take(&mut next.text));
        }
        is_same
    });
    all.sort_by(|a, b| (b.at_ms, &b.about).cmp(&(a.at_ms, &a.about)));
    all.truncate(TOLD_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(at_ms: u64, kind: Kind, about: &str) -> Happening {
        Happening { at_ms, kind, about: about.to_owned(), text: format!("{kind:?}") }
    }

    #[test]
    fn what_several_nodes_saw_stands_once_in_the_words_of_the_one_that_knew_most() {
        let all = vec![
            seen(5_100, Kind::Gone, "s7"),
            seen(5_000, Kind::Gone, "s7"),
            seen(5_050, Kind::Died, "s7"),
            seen(6_000, Kind::Leader, "a"),
            seen(60_000, Kind::Leader, "a"),
        ];
        let merged = merged(all);
        let told: Vec<_> = merged.iter().map(|one| (one.at_ms, one.text.as_str())).collect();
        assert_eq!(told, [(60_000, "Leader"), (6_000, "Leader"), (5_000, "Died")]);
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
