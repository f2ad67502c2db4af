//! Client-side caching: tracks the keys that local clients have read, and queues invalidations.
//!
//! Every node applies every write, so it serves its own clients and sends nothing to other nodes.
//! `node/redis_clients/cache.rs` notices a lost leader, and `server/resp/tracking.rs` writes the messages.
//! Invariants: a key leaves the table only with an invalidation; a full table invalidates keys
//! early, and a full inbox invalidates the client's whole cache.
//!
//! Because each node tracks only its own clients, the `REDIRECT` option of `CLIENT TRACKING` works
//! only between two connections to the same node.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_data::command::Request;
use quorate_data::keyspace::Changes;
use tokio::sync::Notify;

/// Size limits in bytes, and the estimated overhead per key and per reader.
const TABLE_MAX: usize = 32 * 1024 * 1024;
const INBOX_MAX: usize = 1024 * 1024;
const KEY_COST: usize = 96;
const READER_COST: usize = 16;

/// The keys that a client must drop from its cache.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Invalidations {
    pub keys: OrdSet<Bytes>,
    /// Whether to drop the whole cache. `keys` is then empty.
    pub is_all: bool,
    /// Whether the cause is that this node has lost the leader.
    is_cut_off: bool,
    bytes: usize,
}

/// Invalidations that wait for one connection.
#[derive(Debug, Default)]
pub struct Inbox {
    pending: Mutex<Invalidations>,
    is_filled: AtomicBool,
    filled: AtomicWaker,
    cut_off: Notify,
}

impl Inbox {
    fn change(&self, change: impl FnOnce(&mut Invalidations)) {
        let mut pending = self.pending.lock();
        change(&mut pending);
        pending.is_all |= pending.bytes > INBOX_MAX;
        if pending.is_all {
            pending.keys.clear();
        }
        if !self.is_filled.swap(true, Ordering::AcqRel) {
            self.filled.wake();
        }
    }

    pub fn put(&self, key: &Bytes) {
        self.change(|pending| {
            if !pending.is_all && pending.keys.insert(key.clone()) {
                pending.bytes += key.len() + KEY_COST;
            }
        });
    }

    pub fn put_all(&self) {
        self.change(|pending| pending.is_all = true);
    }

    #[inline]
    pub fn take(&self) -> Option<Invalidations> {
        if !self.is_filled.load(Ordering::Acquire) {
            return None;
        }
        let mut pending = self.pending.lock();
        // Cleared under the lock, so that a concurrent `change` sets the flag again.
        self.is_filled.store(false, Ordering::Release);
        debug_assert!(
            pending.bytes <= INBOX_MAX || pending.is_all,
            "a full inbox must invalidate the whole cache"
        );
        Some(std::mem::take(&mut *pending))
    }

    /// Waits until there is something to take. Only one task may wait.
    pub fn filled(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            self.filled.register(context.waker());
            if self.is_filled.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Returns `true` if the node has lost the leader since the last [`Inbox::take`].
    pub fn is_cut_off(&self) -> bool {
        self.pending.lock().is_cut_off
    }

    pub async fn cut_off(&self) {
        while !self.is_cut_off() {
            self.cut_off.notified().await;
        }
    }
}

/// This node's clients that use client-side caching.
#[derive(Debug, Default)]
pub struct Trackers {
    has_clients: AtomicBool,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    last_id: u64,
    /// Whether a task is monitoring contact with the leader.
    is_watched: bool,
    inboxes: OrdMap<u64, Arc<Inbox>>,
    /// The sorted readers of each key. As in Redis, the database is ignored.
    keys: OrdMap<Bytes, Vec<u64>>,
    bytes: usize,
    /// The last key evicted from a full table. Eviction continues after it.
    last_evicted: Bytes,
    prefixes: OrdMap<Bytes, OrdSet<u64>>,
    /// Writes in flight from clients that skip their own invalidations (`NOLOOP`).
    writes: OrdMap<u64, VecDeque<Request>>,
    /// The token that marks the scripts in flight of each such client.
    script_tokens: OrdMap<u64, u64>,
}

impl Table {
    /// Invalidates `key` for all readers but `writer`, which may cache its write and stays tracked.
    fn invalidate(&mut self, key: &Bytes, writer: Option<u64>) {
        let Some(readers) = self.keys.remove(key) else { return };
        self.bytes -= key.len() + KEY_COST + readers.len() * READER_COST;
        for reader in readers {
            if Some(reader) == writer {
                self.add(key, reader);
            } else if let Some(inbox) = self.inboxes.get(&reader) {
                inbox.put(key);
            }
        }
    }

    fn add(&mut self, key: &[u8], reader: u64) {
        if !self.keys.contains_key(key) {
            // Copy the key, or it would keep the connection's whole read buffer alive.
            self.keys.insert(Bytes::copy_from_slice(key), Vec::new());
            self.bytes += key.len() + KEY_COST;
        }
        if let Some(readers) = self.keys.get_mut(key)
            && let Err(index) = readers.binary_search(&reader)
        {
            readers.insert(index, reader);
            self.bytes += READER_COST;
        }
    }

    /// Invalidates keys round-robin until the table fits in [`TABLE_MAX`].
    fn evict_excess(&mut self) {
        while self.bytes > TABLE_MAX {
            let after = (Bound::Excluded(&self.last_evicted), Bound::Unbounded);
            let next = self.keys.range::<Bytes, _>(after).chain(&self.keys).next();
            let Some(key) = next.map(|(key, _)| key.clone()) else { return };
            self.invalidate(&key, None);
            self.last_evicted = key;
        }
    }

    fn invalidate_all(&mut self) {
        self.inboxes.values().for_each(|inbox| inbox.put_all());
        (self.keys, self.bytes) = (OrdMap::new(), 0);
    }

    /// Returns the client that sent `request`. Confusing two identical requests is harmless,
    /// because each client is invalidated by the other's.
    fn writer_of(&mut self, request: &Request) -> Option<u64> {
        if let Some(token) = request.script_writer() {
            return self.script_tokens.iter().find(|(_, it)| **it == token).map(|(id, _)| *id);
        }
        let (id, writes) = self.writes.iter_mut().find(|(_, it)| it.front() == Some(request))?;
        writes.pop_front();
        Some(*id)
    }
}

impl Trackers {
    /// Registers a client. The flag is `true` if the caller must start the leader monitor.
    pub fn open(self: &Arc<Self>) -> (Tracker, bool) {
        let mut table = self.table.lock();
        table.last_id += 1;
        let id = table.last_id;
        let inbox = Arc::<Inbox>::default();
        table.inboxes.insert(id, Arc::clone(&inbox));
        self.has_clients.store(true, Ordering::SeqCst);
        let is_watched = std::mem::replace(&mut table.is_watched, true);
        (Tracker { trackers: Arc::clone(self), id, inbox, prefixes: Vec::new() }, !is_watched)
    }

    /// Returns `true` if the leader monitor is still needed. If not, the next client restarts it.
    pub fn keep_watching(&self) -> bool {
        let mut table = self.table.lock();
        table.is_watched = !table.inboxes.is_empty();
        table.is_watched
    }

    pub fn has_clients(&self) -> bool {
        self.has_clients.load(Ordering::SeqCst)
    }

    /// Returns the numbers of tracked clients, keys and prefixes.
    pub fn counts(&self) -> [usize; 3] {
        let table = self.table.lock();
        [table.inboxes.len(), table.keys.len(), table.prefixes.len()]
    }

    /// Invalidates the keys that an entry changed. `local` has its requests if this node sent them.
    pub(crate) fn invalidate(&self, changes: &Changes, local: &[Request]) {
        let mut table = self.table.lock();
        let writers: Vec<_> = local.iter().map(|request| table.writer_of(request)).collect();
        if changes.is_all {
            return table.invalidate_all();
        }
        for (request, key) in &changes.keys {
            let writer = request.and_then(|request| *writers.get(request)?);
            table.invalidate(key, writer);
            let prefixes = table.prefixes.iter().filter(|(prefix, _)| key.starts_with(prefix));
            let targets = prefixes.flat_map(|(_, ids)| ids).filter(|id| Some(**id) != writer);
            targets.filter_map(|id| table.inboxes.get(id)).for_each(|inbox| inbox.put(key));
        }
    }

    pub(crate) fn invalidate_all(&self) {
        self.table.lock().invalidate_all();
    }

    /// Invalidates all keys, because this node has lost the leader and may be missing writes.
    pub fn mark_cut_off(&self) {
        let mut table = self.table.lock();
        for inbox in table.inboxes.values() {
            inbox.change(|pending| (pending.is_all, pending.is_cut_off) = (true, true));
            inbox.cut_off.notify_one();
        }
        (table.keys, table.bytes) = (OrdMap::new(), 0);
    }
}

/// A caching client's registration. Removed on drop.
#[derive(Debug)]
pub struct Tracker {
    trackers: Arc<Trackers>,
    id: u64,
    pub inbox: Arc<Inbox>,
    prefixes: Vec<Bytes>,
}

impl Tracker {
    /// Tracks each key until its next change. Call this before the read, and send the reply before
    /// any invalidation: a change between this call and the read already ends the tracking.
    pub fn track(&self, keys: &[Bytes]) {
        // Unlock between chunks, because the apply task needs the table too.
        for chunk in keys.chunks(256) {
            let mut table = self.trackers.table.lock();
            chunk.iter().for_each(|key| table.add(key, self.id));
            table.evict_excess();
            debug_assert!(table.bytes <= TABLE_MAX, "a full table must invalidate keys");
        }
    }

    pub fn add_prefix(&mut self, prefix: &[u8]) {
        let prefix = Bytes::copy_from_slice(prefix);
        if self.trackers.table.lock().prefixes.entry(prefix.clone()).or_default().insert(self.id) {
            self.prefixes.push(prefix);
        }
    }

    pub fn prefixes(&self) -> &[Bytes] {
        &self.prefixes
    }

    /// Sets the requests in flight whose invalidations this client skips. Scripts are marked with
    /// a token, because two runs of one script may write different keys.
    pub fn expect_own(&self, requests: &mut [Request]) {
        // A new token each time: a script that commits after its timeout must invalidate its keys.
        let token = {
            let mut table = self.trackers.table.lock();
            table.last_id += 1;
            let token = table.last_id;
            table.script_tokens.insert(self.id, token);
            token
        };
        let mut writes = VecDeque::new();
        for request in requests.iter_mut().filter(|it| it.is_write()) {
            if !request.set_script_writer(token) {
                writes.push_back(request.clone());
            }
        }
        let mut table = self.trackers.table.lock();
        if writes.is_empty() {
            table.writes.remove(&self.id);
        } else {
            table.writes.insert(self.id, writes);
        }
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        let mut table = self.trackers.table.lock();
        table.inboxes.remove(&self.id);
        table.writes.remove(&self.id);
        table.script_tokens.remove(&self.id);
        for prefix in &self.prefixes {
            let ids = table.prefixes.get_mut(prefix);
            if ids.is_some_and(|ids| ids.remove(&self.id) && ids.is_empty()) {
                table.prefixes.remove(prefix);
            }
        }
        // While other clients remain, this one's keys stay until they change or are evicted.
        if table.inboxes.is_empty() {
            table.invalidate_all();
            self.trackers.has_clients.store(false, Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflowing_the_table_or_an_inbox_invalidates_keys() {
        let trackers = Arc::<Trackers>::default();
        let (tracker, _) = trackers.open();
        let key = |number: usize| Bytes::from(format!("{number:04}").repeat(16_000));
        let mut dropped = 0;
        for number in 0..600 {
            tracker.track(&[key(number)]);
            dropped += tracker.inbox.take().map_or(0, |pending| pending.keys.len());
        }
        assert!(dropped > 0 && trackers.table.lock().bytes <= TABLE_MAX);
        assert_eq!(trackers.counts(), [1, 600 - dropped, 0]);

        tracker.track(&(600..700).map(key).collect::<Vec<_>>());
        let pending = tracker.inbox.take().unwrap();
        assert!(pending.is_all && pending.keys.is_empty());
        drop(tracker);
        assert_eq!((trackers.counts(), trackers.has_clients()), ([0; 3], false));
    }
}
