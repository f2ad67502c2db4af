//! SLOWLOG: the slow commands of this node.
//!
//! Each interface measures the time, which includes consensus. Invariant: there are at most
//! `slowlog-max-len` entries, each with only a short excerpt of its command.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::time::Timestamp;

/// How many arguments of a command are kept, and how many bytes of each. Source: Redis 7.2,
/// `SLOWLOG_ENTRY_MAX_ARGC`.
const WORDS_MAX: usize = 32;
const BYTES_MAX: usize = 128;

/// Upper bound for `slowlog-max-len`; about 16 MiB of entries.
pub(crate) const ENTRIES_MAX: usize = 4096;

/// One command, or the first of several that were sent together.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    /// Completion time.
    pub(crate) at: Timestamp,
    pub(crate) duration: Duration,
    pub(crate) words: Vec<Bytes>,
    pub(crate) client: String,
    pub(crate) name: String,
}

/// The leading words of a command, kept until its duration is known.
#[derive(Debug, Default)]
pub(crate) struct CommandExcerpt {
    words: Vec<Bytes>,
    /// How many words the command has.
    count: usize,
}

impl CommandExcerpt {
    pub(crate) fn of(words: &[Bytes]) -> Self {
        Self { words: words.iter().take(WORDS_MAX).cloned().collect(), count: words.len() }
    }
}

#[derive(Debug)]
pub(crate) struct SlowLog {
    /// Threshold in microseconds. A negative value disables the log.
    slower_than: AtomicI64,
    recent: Mutex<RecentEntries>,
}

#[derive(Debug)]
struct RecentEntries {
    /// The newest first.
    entries: VecDeque<Entry>,
    entries_max: usize,
    next_id: u64,
}

impl Default for SlowLog {
    /// Uses the defaults of Redis.
    fn default() -> Self {
        let recent = RecentEntries { entries: VecDeque::new(), entries_max: 128, next_id: 0 };
        Self { slower_than: AtomicI64::new(10_000), recent: Mutex::new(recent) }
    }
}

impl SlowLog {
    pub(crate) fn slower_than(&self) -> i64 {
        self.slower_than.load(Ordering::Relaxed)
    }

    pub(crate) fn set_slower_than(&self, micros: i64) {
        self.slower_than.store(micros, Ordering::Relaxed);
    }

    pub(crate) fn entries_max(&self) -> usize {
        self.recent.lock().entries_max
    }

    pub(crate) fn set_entries_max(&self, entries_max: usize) {
        let mut recent = self.recent.lock();
        recent.entries_max = entries_max.min(ENTRIES_MAX);
        let entries_max = recent.entries_max;
        recent.entries.truncate(entries_max);
    }

    pub(crate) fn is_slow(&self, duration: Duration) -> bool {
        u128::try_from(self.slower_than()).is_ok_and(|micros| duration.as_micros() >= micros)
    }

    /// Records a batch: the command `first` and `more` further commands, from the client with this
    /// address and name.
    pub(crate) fn record(
        &self,
        at: Timestamp,
        duration: Duration,
        first: &CommandExcerpt,
        more: usize,
        (client, name): (String, String),
    ) {
        let mut words = abbreviate(&first.words, first.count, WORDS_MAX, BYTES_MAX);
        if more > 0 {
            words.push(format!("... ({more} more commands)").into());
        }
        let mut recent = self.recent.lock();
        let id = recent.next_id;
        let entries_max = recent.entries_max;
        recent.next_id = recent.next_id.saturating_add(1);
        recent.entries.push_front(Entry { id, at, duration, words, client, name });
        recent.entries.truncate(entries_max);
    }

    pub(crate) fn len(&self) -> usize {
        self.recent.lock().entries.len()
    }

    /// Returns up to `count` entries, newest first.
    pub(crate) fn latest(&self, count: usize) -> Vec<Entry> {
        self.recent.lock().entries.iter().take(count).cloned().collect()
    }

    pub(crate) fn reset(&self) {
        self.recent.lock().entries.clear();
    }
}

/// Copies a request of `count` words, truncated to the limits, with notes on what was omitted.
/// Source: Redis 7.2, `slowlogCreateEntry`.
pub(super) fn abbreviate(
    words: &[Bytes],
    count: usize,
    words_max: usize,
    bytes_max: usize,
) -> Vec<Bytes> {
    let left_out = count.saturating_sub(words_max);
    let shown = if left_out > 0 { words_max.saturating_sub(1) } else { words.len() };
    let word = |word: &Bytes| match word.get(..bytes_max) {
        Some(prefix) if word.len() > bytes_max => {
            let more = format!("... ({} more bytes)", word.len().saturating_sub(bytes_max));
            [prefix, more.as_bytes()].concat().into()
        }
        _ => Bytes::copy_from_slice(word),
    };
    let mut excerpt: Vec<_> = words.iter().take(shown).map(word).collect();
    if left_out > 0 {
        excerpt.push(format!("... ({} more arguments)", left_out.saturating_add(1)).into());
    }
    excerpt
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_requests_are_cut_as_in_redis() {
        let words = vec![Bytes::from(vec![b'x'; 130]); 40];
        let excerpt = abbreviate(&words, words.len(), WORDS_MAX, BYTES_MAX);
        assert_eq!(excerpt.len(), WORDS_MAX);
        assert!(excerpt[0].ends_with(b"x... (2 more bytes)"));
        assert_eq!(excerpt[31], "... (9 more arguments)");
    }
}
