//! Forks the keyspace. The fork shares all data that neither side changes.
//!
//! A long entry is applied to a fork while readers use the state; the fork then replaces the state.
//! Uses no locks. Invariant: a change to one side is never visible in the other.

use std::sync::Arc;

use super::follow::Recording;
use super::notifications::Notifications;
use super::records::deferred_drop::Removed;
use super::{Changes, Grown, Keyspace};

impl Keyspace {
    /// Returns a copy-on-write clone. Cost: O(shards + sessions), and a pointer for every hundred
    /// waits or owners. While both exist, the first write to each shard, collection or index copies
    /// part of it.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self {
            level: self.level,
            shared: self.shared,
            notify: self.notify,
            limits: self.limits,
            now: self.now,
            offset: self.offset,
            revision: self.revision,
            databases: self.databases.clone(),
            bound: self.bound.clone(),
            deletions: self.deletions.clone(),
            sessions: self.sessions.clone(),
            waits: self.waits.clone(),
            unconfirmed: self.unconfirmed.clone(),
            scripts: self.scripts.clone(),
            libraries: self.libraries.clone(),
            messages: self.messages,
            claims: Arc::clone(&self.claims),
            users: Arc::clone(&self.users),
            bridge: self.bridge.clone(),
            notifications: Notifications::default(),
            removed: Removed::default(),
            reply_elements: 0,
            grown_streams: Grown::default(),
            allowance: self.allowance,
            changes: Changes::default(),
            follows: Recording::default(),
            excerpt_changes: None,
            eviction: self.eviction.fork(),
            edits: self.edits.clone(),
        }
    }

    /// Drops the shards shared with a fork, so that the fork can write without copying. Afterwards
    /// `self` is only fit to be dropped, which may be slow.
    pub fn unshare(&mut self) {
        for database in &mut self.databases {
            database.shards.retain(|shard| Arc::strong_count(shard) == 1);
        }
    }
}
