//! Records when claims, libraries, users and settings were created, changed and deleted.
//!
//! Unlike keys, they have no revision in the state. `snapshot/merge.rs` needs one to tell what one
//! side of a split has created from what the other has deleted. Invariant: the record is local to a
//! node. It is not in snapshots, and never affects what an entry does.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ordered::OrdMap;

use super::records::shards::hash_of;
use super::{Keyspace, Libraries, Users};
use crate::command::settings::Setting;

/// Maximum number of deletions that are remembered for claims, and again for the other items.
const TOMBSTONES_MAX: usize = 1024;

/// A part of the state that the merge after a split treats as a whole. Items are copied into the
/// winning cluster in the order of these variants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    User(Bytes),
    Setting(Setting),
    NotifyFlags,
    Library(Bytes),
    Key(u8, Bytes),
    Claim(Bytes),
}

/// The revisions of an item's creation and last change. Zero means before [`Edits::known_from`].
#[derive(Clone, Copy, Debug, Default, Eq)]
pub(super) struct Stamp {
    pub(super) created: u64,
    pub(super) changed: u64,
}

impl Stamp {
    pub(super) const fn new(revision: u64) -> Self {
        Self { created: revision, changed: revision }
    }
}

/// Stamps are not part of the state, so they never make two states differ.
impl PartialEq for Stamp {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

#[derive(Clone, Debug)]
pub(super) struct Tombstone {
    pub(super) item: Item,
    pub(super) stamp: Stamp,
    /// The value of [`Keyspace::identity`] before the deletion.
    pub(super) identity: u64,
}

/// The edits that this node has applied. Claims hold their own stamps.
#[derive(Clone, Debug, Default)]
pub(super) struct Edits {
    /// The revision of the snapshot that this state was restored from.
    pub(super) known_from: u64,
    stamps: Arc<OrdMap<Item, Stamp>>,
    deleted: Arc<VecDeque<Tombstone>>,
    /// Tombstones of deleted claims. Stored separately, as they are frequent and would evict the
    /// other tombstones.
    finished: Arc<VecDeque<Tombstone>>,
}

impl Edits {
    pub(super) fn stamp(&self, item: &Item) -> Stamp {
        self.stamps.get(item).copied().unwrap_or_default()
    }

    pub(super) fn tombstones(&self) -> impl Iterator<Item = &Tombstone> {
        self.deleted.iter().chain(self.finished.iter())
    }

    /// Returns `true` if a deletion after `revision` may have no tombstone: of a claim if
    /// `is_claim`, or else of a user or a library.
    pub(super) fn may_have_forgotten(&self, revision: u64, is_claim: bool) -> bool {
        let list = if is_claim { &self.finished } else { &self.deleted };
        let oldest = list.front().filter(|_| list.len() == TOMBSTONES_MAX);
        self.known_from > revision || oldest.is_some_and(|it| it.stamp.changed > revision)
    }

    pub(super) fn record_change(&mut self, item: Item, is_new: bool, revision: u64) {
        let stamp = Arc::make_mut(&mut self.stamps).entry(item).or_default();
        *stamp = if is_new { Stamp::new(revision) } else { Stamp { changed: revision, ..*stamp } };
    }

    pub(super) fn add_tombstone(&mut self, tombstone: Tombstone) {
        let is_claim = matches!(tombstone.item, Item::Claim(_));
        let list = Arc::make_mut(if is_claim { &mut self.finished } else { &mut self.deleted });
        if list.len() == TOMBSTONES_MAX {
            list.pop_front();
        }
        list.push_back(tombstone);
    }

    fn record_deletion(&mut self, item: Item, identity: u64, changed: u64) {
        let before = Arc::make_mut(&mut self.stamps).remove(&item).unwrap_or_default();
        self.add_tombstone(Tombstone { item, stamp: Stamp { changed, ..before }, identity });
    }
}

impl Keyspace {
    /// Returns a number that distinguishes a user, library or claim from a later one with the same
    /// name.
    pub(super) fn identity(&self, item: &Item) -> Option<u64> {
        match item {
            Item::User(name) => self.users.get(name).map(|user| user.id),
            Item::Library(name) => self.libraries.get(name).map(|library| hash_of(&library.code)),
            Item::Claim(name) => self.claims.get(name).map(|claimed| claimed.epoch),
            Item::Setting(_) | Item::NotifyFlags | Item::Key(..) => None,
        }
    }

    pub(super) fn replace_users(&mut self, next: Users) {
        for (name, user) in &next.stored {
            let before = self.users.get(name);
            if before.is_none_or(|before| before.version != user.version) {
                self.edits.record_change(Item::User(name.clone()), before.is_none(), self.revision);
            }
        }
        for (name, user) in self.users.stored.iter().filter(|(name, _)| next.get(name).is_none()) {
            self.edits.record_deletion(Item::User(name.clone()), user.id, self.revision);
        }
        self.users = Arc::new(next);
    }

    pub(super) fn replace_libraries(&mut self, next: Libraries) {
        for library in next.iter() {
            let before = self.libraries.get(&library.name);
            if before.is_none_or(|before| !std::ptr::eq(before, library)) {
                let item = Item::Library(library.name.clone());
                self.edits.record_change(item, before.is_none(), self.revision);
            }
        }
        for library in self.libraries.iter().filter(|library| next.get(&library.name).is_none()) {
            // A copy, so that the tombstone does not keep the code in memory.
            let item = Item::Library(Bytes::copy_from_slice(&library.name));
            self.edits.record_deletion(item, hash_of(&library.code), self.revision);
        }
        self.libraries = next;
    }
}
