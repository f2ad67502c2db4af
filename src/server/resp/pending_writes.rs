//! Makes a read wait for the writes to its keys that other connections have sent before it.
//!
//! A write takes a round of agreement, and a read is answered from memory. Without this wait, a
//! `GET` would overtake an earlier `SET` whose reply is still due, which it cannot do in Redis.
//! Reads of other keys do not wait, except for the few whose hash is the same.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use hashbrown::DefaultHashBuilder;
use quorate_data::command::table::for_each_key;
use tokio::sync::Notify;

const BUCKETS: usize = 8 * 1024;

/// The writes that change keys without naming them.
const WRITES_TO_ALL: [&[u8]; 3] = [b"flushall", b"flushdb", b"swapdb"];

/// The writes that one port has given to its node, numbered from 1. They end in that order.
#[derive(Debug)]
pub(super) struct PendingWrites {
    hasher: DefaultHashBuilder,
    /// The last write to any key with this hash.
    last_by_key: Vec<AtomicU64>,
    last_to_all: AtomicU64,
    last: AtomicU64,
    ended: AtomicU64,
    on_end: Notify,
}

/// Marks a write as ended when it is dropped.
pub(super) struct PendingWrite {
    writes: Arc<PendingWrites>,
    number: u64,
}

impl PendingWrites {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            hasher: DefaultHashBuilder::default(),
            last_by_key: std::iter::repeat_with(AtomicU64::default).take(BUCKETS).collect(),
            last_to_all: AtomicU64::new(0),
            last: AtomicU64::new(0),
            ended: AtomicU64::new(0),
            on_end: Notify::new(),
        })
    }

    /// Records that `commands` are about to be written. Returns `None` if there are none.
    pub(super) fn begin<'a>(
        self: &Arc<Self>,
        commands: impl Iterator<Item = &'a [Bytes]>,
    ) -> Option<PendingWrite> {
        let mut commands = commands.peekable();
        commands.peek()?;
        let number = self.last.fetch_add(1, Ordering::AcqRel) + 1;
        for words in commands {
            let is_named =
                |name: &&[u8]| words.first().is_some_and(|it| it.eq_ignore_ascii_case(name));
            if WRITES_TO_ALL.iter().any(is_named) {
                self.last_to_all.fetch_max(number, Ordering::AcqRel);
            }
            for_each_key(words, |key| {
                if let Some(bucket) = self.bucket(key) {
                    bucket.fetch_max(number, Ordering::AcqRel);
                }
            });
        }
        Some(PendingWrite { writes: Arc::clone(self), number })
    }

    /// Returns the last write that `reads` must see, unless it has ended. A read without keys, such
    /// as `DBSIZE`, must see every write.
    pub(super) fn before<'a>(&self, reads: impl Iterator<Item = &'a [Bytes]>) -> Option<u64> {
        let last = self.last.load(Ordering::Acquire);
        if self.has_ended(last) {
            return None;
        }
        let last_for = |words: &[Bytes]| {
            let mut latest = None;
            for_each_key(words, |key| {
                latest = latest.max(self.bucket(key).map(|bucket| bucket.load(Ordering::Acquire)));
            });
            latest.unwrap_or(last)
        };
        let number = reads.map(last_for).max()?.max(self.last_to_all.load(Ordering::Acquire));
        (!self.has_ended(number)).then_some(number)
    }

    /// Waits until the write `number` has ended, which the node's timeout bounds.
    ///
    /// Cancel safety: safe.
    pub(super) async fn wait_for(&self, number: u64) {
        loop {
            let notified = self.on_end.notified();
            if self.has_ended(number) {
                return;
            }
            notified.await;
        }
    }

    fn has_ended(&self, number: u64) -> bool {
        number <= self.ended.load(Ordering::Acquire)
    }

    fn bucket(&self, key: &[u8]) -> Option<&AtomicU64> {
        let hash = self.hasher.hash_one(key) % BUCKETS as u64;
        self.last_by_key.get(usize::try_from(hash).ok()?)
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.writes.ended.fetch_max(self.number, Ordering::AcqRel);
        self.writes.on_end.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::iter::once;

    use super::*;

    fn words(line: &'static str) -> Vec<Bytes> {
        line.split(' ').map(Bytes::from).collect()
    }

    #[test]
    fn a_read_waits_only_for_the_writes_that_it_could_see() {
        let writes = PendingWrites::new();
        let before = |line| writes.before(once(&words(line)[..]));
        let first = writes.begin(once(&words("MSET a 1 b 2")[..]));
        assert_eq!((before("GET b"), before("DBSIZE")), (Some(1), Some(1)));
        let others = ["GET c", "GET d", "GET e", "GET f"];
        assert!(others.into_iter().any(|line| before(line).is_none()));
        let second = writes.begin(once(&words("FLUSHALL")[..]));
        drop(first);
        assert_eq!(before("GET c"), Some(2));
        drop(second);
        assert_eq!((before("GET b"), before("DBSIZE")), (None, None));
    }
}
