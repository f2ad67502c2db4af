//! Counts a node's commands by name, for `INFO` and the metrics.
//!
//! Invariants: the counters only grow until `CONFIG RESETSTAT`; there is one set for each known
//! command, so no client can add any.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_data::command::table;

/// A search among the listings of rooms.
pub(crate) const SEARCH: &str = "quorate.search";
/// An attempt to take a claim.
pub(crate) const CLAIM: &str = "quorate.claim";
/// A save of a claim, which is also how a movable room is saved.
pub(crate) const SAVE: &str = "quorate.save";
/// The end of a claim.
pub(crate) const RELEASE: &str = "quorate.release";

/// The names of the calls that the APIs have, and the Redis protocol does not.
const API_NAMES: [&str; 4] = [CLAIM, RELEASE, SAVE, SEARCH];

/// Returns `word` if it is one of [`API_NAMES`].
pub(super) fn api_name(word: &[u8]) -> Option<&'static str> {
    API_NAMES.into_iter().find(|name| name.as_bytes() == word)
}

fn all_names() -> impl Iterator<Item = &'static str> {
    table::everything().map(|spec| spec.name).chain(API_NAMES)
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn replace(&self, count: u64) -> u64 {
        self.0.swap(count, Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct CommandStats {
    pub(crate) calls: Counter,
    pub(crate) nanos: Counter,
    /// Calls that a Redis port rejected before execution; not included in `calls`.
    pub(crate) rejected: Counter,
    /// Calls that a Redis port answered with an error.
    pub(crate) failed: Counter,
}

impl CommandStats {
    pub(crate) fn add_time(&self, took: Duration) {
        self.nanos.add(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
    }
}

#[derive(Debug)]
pub(crate) struct Counts(hashbrown::HashMap<&'static str, CommandStats>);

impl Default for Counts {
    fn default() -> Self {
        Self(all_names().map(|name| (name, CommandStats::default())).collect())
    }
}

impl Counts {
    /// Updates the counters of the command `name`, if it exists.
    pub(crate) fn update(&self, name: &str, update: impl FnOnce(&CommandStats)) {
        if let Some(stats) = self.0.get(name) {
            update(stats);
        }
    }

    /// Returns the number of calls of all commands.
    pub(crate) fn total(&self) -> u64 {
        self.0.values().map(|it| it.calls.get()).sum()
    }

    /// Returns the commands that were used, always in the same order.
    pub(crate) fn used(&self) -> impl Iterator<Item = (&'static str, &CommandStats)> {
        let all = all_names().filter_map(|name| Some((name, self.0.get(name)?)));
        all.filter(|(_, it)| it.calls.get() > 0 || it.rejected.get() > 0)
    }

    pub(crate) fn reset(&self) {
        for counter in
            self.0.values().flat_map(|it| [&it.calls, &it.nanos, &it.rejected, &it.failed])
        {
            counter.replace(0);
        }
    }
}
