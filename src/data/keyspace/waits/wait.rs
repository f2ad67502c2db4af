//! The blocked clients of the whole cluster (`BLPOP`, `BZPOPMIN`, `XREADGROUP`).
//!
//! Keeps a queue of waits for each key, and the keys that have become ready since the last check.
//! `blocking.rs` serves them. Invariants: a wait is in the queue of each of its keys and in no
//! other; an awaited key that has data is marked ready.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_base::ids::{SessionId, WaitId};
use quorate_base::ordered::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::command::blocking::BlockingCommand;
use crate::command::stream_group::GroupRead;
use crate::keyspace::collections::sorted_map::SortedMap;

/// A database number and a key.
pub(crate) type WaitKey = (u8, Bytes);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Wait {
    pub(crate) database: u8,
    pub(crate) command: BlockingCommand,
    /// Whether the client confirms receipt. Stored as a separate snapshot item.
    #[serde(skip)]
    pub(crate) confirms: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredWaits", into = "StoredWaits")]
pub(crate) struct Waits {
    /// The highest wait number assigned so far.
    last: u64,
    waits: SortedMap<WaitId, Wait>,
    /// The waits on each key, ordered by number (FIFO). Invariant: no queue is empty.
    queues: SortedMap<WaitKey, SortedMap<u64, WaitId>>,
    /// Number of waits that are `XREADGROUP` commands.
    consumers: usize,
    /// Keys that became ready during the current request, in order. Empty between requests.
    ready: VecDeque<WaitKey>,
    /// The keys in `ready`, for deduplication.
    is_ready: OrdSet<WaitKey>,
}

/// The serialized form of `Waits`. The queues are rebuilt on restore.
#[derive(Serialize, Deserialize)]
struct StoredWaits {
    last: u64,
    waits: OrdMap<WaitId, Wait>,
}

impl From<Waits> for StoredWaits {
    fn from(waits: Waits) -> Self {
        let all = waits.waits.iter().map(|(id, wait)| (*id, wait.clone()));
        Self { last: waits.last, waits: all.collect() }
    }
}

impl From<StoredWaits> for Waits {
    fn from(stored: StoredWaits) -> Self {
        let mut waits = Self { last: stored.last, ..Self::default() };
        for (id, wait) in stored.waits {
            waits.insert(id, wait);
        }
        waits
    }
}

impl Waits {
    pub(crate) const fn next_id(&mut self, session: SessionId) -> WaitId {
        self.last = self.last.saturating_add(1);
        WaitId { session, number: self.last }
    }

    /// Enqueues a wait on each of its keys, behind the waits with lower numbers.
    pub(crate) fn insert(&mut self, id: WaitId, wait: Wait) {
        for key in wait.command.sources() {
            let wait_key = (wait.database, key.clone());
            self.queues.get_or_default(wait_key).insert(id.number, id);
        }
        self.consumers += usize::from(wait.command.is_group_read());
        self.waits.insert(id, wait);
    }

    pub(crate) fn remove(&mut self, id: WaitId) -> Option<Wait> {
        let (_, wait) = self.waits.remove(&id)?;
        self.consumers -= usize::from(wait.command.is_group_read());
        for key in wait.command.sources() {
            let wait_key = (wait.database, key.clone());
            if let Some(queue) = self.queues.get_mut(&wait_key) {
                queue.remove(&id.number);
                if queue.is_empty() {
                    self.queues.remove(&wait_key);
                }
            }
        }
        Some(wait)
    }

    pub(crate) fn of_session(&self, session: SessionId) -> impl Iterator<Item = WaitId> {
        let from = self.waits.iter_from(WaitId { session, number: 0 }).map(|(id, _)| *id);
        from.take_while(move |id| id.session == session)
    }

    pub(crate) fn remove_session(&mut self, session: SessionId) {
        let ids: Vec<_> = self.of_session(session).collect();
        for id in ids {
            self.remove(id);
        }
    }

    /// Marks a wait as needing confirmation. Returns `false` if it does not exist.
    pub(crate) fn set_confirms(&mut self, id: WaitId) -> bool {
        let wait = self.waits.get_mut(&id);
        wait.map(|wait| wait.confirms = true).is_some()
    }

    pub(crate) fn confirming(&self) -> impl Iterator<Item = WaitId> + Send {
        self.waits.iter().filter(|(_, wait)| wait.confirms).map(|(id, _)| *id)
    }

    /// Marks `key` as ready if a client waits for it. As in Redis 7.0 (`signalKeyAsReady`), only
    /// creating a list or sorted set counts, not pushing to one, so lists are served in creation
    /// order.
    pub(crate) fn mark_ready(&mut self, database: u8, key: &Bytes) {
        if self.waits.is_empty() {
            return;
        }
        let wait_key = (database, key.clone());
        if self.queues.get(&wait_key).is_some() && self.is_ready.insert(wait_key.clone()) {
            self.ready.push_back(wait_key);
        }
    }

    /// Wakes the stream consumers of a deleted or replaced key, since their group may be gone.
    pub(crate) fn mark_gone(&mut self, database: u8, key: &[u8]) {
        if self.consumers == 0 {
            return;
        }
        let key = Bytes::copy_from_slice(key);
        if !self.group_readers(&(database, key.clone())).is_empty() {
            self.mark_ready(database, &key);
        }
    }

    /// Marks every awaited key of `database` as ready, after its contents were replaced.
    pub(crate) fn mark_database_ready(&mut self, database: u8) {
        let from = (database, Bytes::new());
        let keys = self.queues.iter_from(from).map(|(wait_key, _)| wait_key);
        for wait_key in keys.take_while(|wait_key| wait_key.0 == database) {
            if self.is_ready.insert(wait_key.clone()) {
                self.ready.push_back(wait_key.clone());
            }
        }
    }

    pub(crate) fn next_ready(&mut self) -> Option<WaitKey> {
        let wait_key = self.ready.pop_front()?;
        self.is_ready.remove(&wait_key);
        Some(wait_key)
    }

    /// Returns the key's oldest wait for a list or, if `is_sorted`, for a sorted set.
    pub(crate) fn first(&self, wait_key: &WaitKey, is_sorted: bool) -> Option<(WaitId, &Wait)> {
        let all = self.queues.get(wait_key)?.values();
        let mut waits = all.filter_map(|id| Some((*id, self.waits.get(id)?)));
        waits.find(|(_, wait)| {
            !wait.command.is_group_read() && wait.command.is_sorted() == is_sorted
        })
    }

    /// Returns the `XREADGROUP` waits on a key, oldest first.
    pub(crate) fn group_readers(&self, wait_key: &WaitKey) -> Vec<WaitId> {
        let all = self.queues.get(wait_key).into_iter().flat_map(SortedMap::values);
        all.copied().filter(|id| self.group_read(*id).is_some()).collect()
    }

    pub(crate) fn group_read(&self, id: WaitId) -> Option<&GroupRead> {
        match &self.waits.get(&id)?.command {
            BlockingCommand::ReadGroup { read, .. } => Some(read),
            BlockingCommand::Pop { .. }
            | BlockingCommand::PopFirst { .. }
            | BlockingCommand::Move { .. }
            | BlockingCommand::PopSorted { .. } => None,
        }
    }

    pub(crate) fn contains(&self, id: WaitId) -> bool {
        self.waits.get(&id).is_some()
    }

    pub(crate) fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.waits.keys().map(|id| id.session)
    }

    pub(crate) fn len(&self) -> usize {
        self.waits.len()
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::codec;

    use super::*;
    use crate::command::list::End;

    fn wait(keys: &[&'static str]) -> Wait {
        let keys = keys.iter().map(|key| Bytes::from_static(key.as_bytes())).collect();
        let command = BlockingCommand::Pop { keys, end: End::Left, timeout: None };
        Wait { database: 3, command, confirms: false }
    }

    fn add(waits: &mut Waits, session: u64, keys: &[&'static str]) -> WaitId {
        let id = waits.next_id(SessionId(session));
        waits.insert(id, wait(keys));
        id
    }

    #[test]
    fn waits_survive_a_snapshot_with_their_order() {
        let mut waits = Waits::default();
        let first = add(&mut waits, 9, &["a", "b", "a"]);
        let second = add(&mut waits, 1, &["b"]);
        let removed = add(&mut waits, 1, &["b"]);
        waits.remove(removed);
        let mut restored: Waits = codec::decode(&codec::encode(&waits)).unwrap();
        assert_eq!(restored, waits);
        let wait_key = (3, Bytes::from_static(b"b"));
        assert_eq!(
            restored.first(&wait_key, false).unwrap().0,
            first,
            "the first comer, whatever its session"
        );
        restored.remove_session(SessionId(9));
        assert_eq!(restored.first(&wait_key, false).unwrap().0, second);
        assert!(restored.queues.get(&(3, Bytes::from_static(b"a"))).is_none());
        assert_eq!(restored.next_id(SessionId(1)).number, removed.number + 1);
    }
}
