//! Queues the changes of hashes and sets for the callers that watch them through this replica.
//! These *followers* are not Raft's.
//!
//! `keyspace/follow.rs` records the changes, and `node/follow` delivers them. Followers are added
//! and changes are queued under the keyspace's lock, so a queue begins exactly at its snapshot.
//! Invariant: a queue that would miss a change is closed instead.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use quorate_data::keyspace::Keyspace;
use quorate_data::keyspace::follow::{Contents, FieldChange, FollowedKey, FollowedKeys, Recording};
use tokio::sync::Notify;

/// A queue that holds more bytes than this is closed by the next change.
const QUEUED_MAX: usize = 4 * 1024 * 1024;

/// The changes that one entry made to one key. All followers of the key share them.
pub type EntryChanges = Arc<[FieldChange]>;

#[derive(Debug, Default)]
struct Queued {
    entries: VecDeque<EntryChanges>,
    bytes: usize,
    is_closed: bool,
}

#[derive(Debug, Default)]
struct Inbox {
    queued: Mutex<Queued>,
    changed: Notify,
}

impl Inbox {
    fn push(&self, changes: &EntryChanges, bytes: usize) {
        let mut queued = self.queued.lock();
        if queued.bytes > QUEUED_MAX {
            *queued = Queued { is_closed: true, ..Queued::default() };
        } else if !queued.is_closed {
            queued.bytes += bytes;
            queued.entries.push_back(Arc::clone(changes));
        }
        self.changed.notify_one();
    }

    fn close(&self) {
        self.queued.lock().is_closed = true;
        self.changed.notify_one();
    }
}

#[derive(Debug, Default)]
struct Table {
    inboxes: OrdMap<FollowedKey, Vec<Arc<Inbox>>>,
    /// The keys of `inboxes`, in the form that the keyspace borrows for each entry.
    keys: Arc<FollowedKeys>,
}

/// The followers that read from this node's copy: its own, and those of its light nodes.
#[derive(Debug, Default)]
pub struct KeyFollowers {
    /// Lets an entry skip the table's lock while nothing is followed.
    is_active: AtomicBool,
    table: Mutex<Table>,
}

impl KeyFollowers {
    /// Returns the contents of `key`, and a queue of its later changes.
    pub fn add(self: &Arc<Self>, keyspace: &Keyspace, key: FollowedKey) -> (Contents, ChangeQueue) {
        let inbox = Arc::<Inbox>::default();
        let mut table = self.table.lock();
        table.inboxes.entry(key.clone()).or_default().push(Arc::clone(&inbox));
        if let Some(keys) = Arc::make_mut(&mut table.keys).get_mut(usize::from(key.0)) {
            keys.insert(key.1.clone());
        }
        self.is_active.store(true, Ordering::SeqCst);
        (keyspace.contents(&key), ChangeQueue { followers: Arc::clone(self), key, inbox })
    }

    pub fn contains(&self, key: &FollowedKey) -> bool {
        self.table.lock().inboxes.contains_key(key)
    }

    pub(crate) fn has_clients(&self) -> bool {
        self.is_active.load(Ordering::SeqCst)
    }

    /// Makes `keyspace` record what its next entry does to the followed keys.
    pub(crate) fn before_entry(&self, keyspace: &mut Keyspace) {
        if self.is_active.load(Ordering::SeqCst) {
            keyspace.start_recording(Arc::clone(&self.table.lock().keys));
        }
    }

    /// Queues the changes of the entry that was just applied to `keyspace`.
    pub(crate) fn after_entry(&self, keyspace: &mut Keyspace) {
        if let Some(recording) = keyspace.take_recording() {
            self.distribute(recording);
        }
    }

    /// Like [`Self::after_entry`], for a keyspace that replaces the current one.
    ///
    /// A fork has recorded only the keys that were followed when its entry began, and a snapshot
    /// has recorded none. Any other key may have changed, so its queues are closed.
    pub(crate) fn before_replace(&self, next: &mut Keyspace) {
        let recording = next.take_recording().unwrap_or_default();
        self.close_unrecorded(&recording);
        self.distribute(recording);
    }

    /// Closes all queues, because this node stops serving from its copy.
    pub fn close_all(&self) {
        self.close_unrecorded(&Recording::default());
    }

    fn close_unrecorded(&self, recording: &Recording) {
        for ((database, key), inboxes) in &self.table.lock().inboxes {
            if !recording.covers(*database, key) {
                inboxes.iter().for_each(|inbox| inbox.close());
            }
        }
    }

    fn distribute(&self, recording: Recording) {
        for key in &recording.gaps {
            self.for_each_inbox(key, &Inbox::close);
        }
        for (key, changes) in recording.changes {
            if !changes.is_empty() {
                let bytes = changes.iter().map(FieldChange::size).sum();
                let changes = EntryChanges::from(changes);
                self.for_each_inbox(&key, &|inbox| inbox.push(&changes, bytes));
            }
        }
    }

    fn for_each_inbox(&self, key: &FollowedKey, work: &dyn Fn(&Inbox)) {
        for inbox in self.table.lock().inboxes.get(key).into_iter().flatten() {
            work(inbox);
        }
    }
}

/// The changes that wait for one follower. Dropping it removes the follower.
#[derive(Debug)]
pub struct ChangeQueue {
    followers: Arc<KeyFollowers>,
    key: FollowedKey,
    inbox: Arc<Inbox>,
}

impl ChangeQueue {
    /// Waits for changes and takes them all. Returns `None` at a gap. Cancel safe.
    pub async fn take(&self) -> Option<VecDeque<EntryChanges>> {
        loop {
            {
                let mut queued = self.inbox.queued.lock();
                if !queued.entries.is_empty() {
                    queued.bytes = 0;
                    return Some(std::mem::take(&mut queued.entries));
                }
                if queued.is_closed {
                    return None;
                }
            }
            self.inbox.changed.notified().await;
        }
    }
}

impl Drop for ChangeQueue {
    fn drop(&mut self) {
        let mut table = self.followers.table.lock();
        let Some(inboxes) = table.inboxes.get_mut(&self.key) else { return };
        inboxes.retain(|inbox| !Arc::ptr_eq(inbox, &self.inbox));
        if inboxes.is_empty() {
            table.inboxes.remove(&self.key);
            if let Some(keys) = Arc::make_mut(&mut table.keys).get_mut(usize::from(self.key.0)) {
                keys.remove(&self.key.1);
            }
            self.followers.is_active.store(!table.inboxes.is_empty(), Ordering::SeqCst);
        }
    }
}
