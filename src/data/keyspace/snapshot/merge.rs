//! After a split, compares the state of the side that yielded (gave up its log) with that of the
//! winner.
//!
//! Decides which changes are safe to carry over and which conflict; `carry_over.rs` turns them into
//! requests. Invariants: a change that is not known to be safe is a conflict; a deletion that the
//! merge may undo is named.
//!
//! The comparison covers only what has changed since the last point that both histories share, so a
//! key that the winner has deleted does not come back merely because the other side still has it.
//! Bound state is not merged, because its process writes it again. Each method of `Comparison` has
//! the rule for one kind of item.
//!
//! # Limits
//!
//! A merge relies on what each side remembers of its changes:
//!
//! - Changes to anything but keys are known only since the node last loaded a snapshot. Older
//!   differences are conflicts.
//! - A side remembers its last 16,384 deleted keys. After a flush of more keys than that, it
//!   remembers neither those nor the earlier ones.
//! - It remembers its last 1,024 finished claims, and its last 1,024 deleted users and libraries.

use bytes::Bytes;
use quorate_base::ordered::{OrdMap, OrdSet};

pub use super::carry_over::Carry;
use crate::command::settings::Setting;
use crate::command::users::{DEFAULT, User};
use crate::keyspace::Keyspace;
pub use crate::keyspace::edits::Item;
use crate::keyspace::edits::{Stamp, Tombstone};
use crate::keyspace::keys::dump::payload;

/// The prefix of the claims in which a cluster records its merges.
pub const MARKER_PREFIX: &str = "\0quorate:merged:";

/// The revisions of the yielding state that a merge considers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope {
    /// The last revision that both states share. Zero if they are unrelated.
    pub fork: u64,
    /// Changes up to this revision were carried over or saved by an earlier merge.
    pub merged: u64,
    /// Changes up to this revision must not be carried over, because an earlier merge had begun on
    /// them. They are conflicts if they differ.
    pub barred: u64,
    /// Whether the states may share keys although `fork` is zero, because it is unknown.
    pub may_share_keys: bool,
}

/// The changes that the winner lacks. An item absent from the yielding state is a deletion.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Difference {
    pub safe: OrdSet<Item>,
    pub conflicts: OrdSet<Item>,
    /// The items that one side has deleted, and that exist after the merge. The flag is `false` if
    /// that side has forgotten its deletions, so that the other may have created the item instead.
    pub undone: OrdMap<Item, bool>,
}

struct Comparison<'a> {
    ours: &'a Keyspace,
    winner: &'a Keyspace,
    fork: u64,
    /// Changes up to this revision are ignored.
    since: u64,
    /// Only changes after this revision can be safe.
    barred: u64,
    diff: Difference,
}

impl Keyspace {
    /// Returns the changes in `scope` that `winner` lacks. Cost: O(items), plus encoding each
    /// changed key that exists on both sides.
    pub fn difference(&self, winner: &Self, scope: Scope) -> Difference {
        let fork = scope.fork;
        let since = scope.fork.max(scope.merged);
        let barred = scope.barred.max(since);
        let diff = Difference::default();
        let mut comparison = Comparison { ours: self, winner, fork, since, barred, diff };
        comparison.keys();
        comparison.deleted_keys(since > 0 || scope.may_share_keys);
        comparison.claims();
        comparison.libraries();
        comparison.users();
        comparison.settings();
        comparison.deletions();
        comparison.diff
    }
}

fn needs_login(user: &User) -> bool {
    !user.accepts(None, None)
}

impl Comparison<'_> {
    fn add(&mut self, item: Item, is_safe: bool) {
        let Difference { safe, conflicts, .. } = &mut self.diff;
        if is_safe { safe } else { conflicts }.insert(item);
    }

    fn may_have_changed(&self, stamp: Stamp) -> bool {
        self.since == 0 || stamp.changed.max(self.ours.edits.known_from) > self.since
    }

    /// Returns `true` if the winner certainly never saw the change at `revision`.
    const fn is_unseen(&self, revision: u64) -> bool {
        self.barred == 0 || revision > self.barred
    }

    /// A changed key that the winner lacks is safe, and is copied with its expiry time, unless the
    /// winner remembers deleting it since the split.
    ///
    /// If both sides have the key with different values, the winner's value stays, even if only our
    /// side has changed it. Values are compared whole, so the fields of a hash are not merged.
    fn keys(&mut self) {
        let Self { ours, winner, .. } = *self;
        for (database, db) in (0_u8..).zip(&ours.databases) {
            for (key, record) in db.iter() {
                let revision = record.revision.max(db.swap_revision);
                if revision <= self.since || !ours.is_live(record) {
                    continue;
                }
                let key = key.bytes();
                let Some(theirs) = winner.live(database, &key) else {
                    let is_deleted = self.barred > 0
                        && winner.deletions.deleted_since(database, &key, self.fork);
                    let is_safe = self.is_unseen(revision) && !is_deleted;
                    if is_safe
                        && self.barred > 0
                        && winner.deletions.maybe_deleted_since(database, &key, self.fork)
                    {
                        self.diff.undone.insert(Item::Key(database, key.clone()), false);
                    }
                    self.add(Item::Key(database, key), is_safe);
                    continue;
                };
                if record.value != theirs.value
                    && payload(&record.value, ours.clocks())
                        != payload(&theirs.value, winner.clocks())
                {
                    self.add(Item::Key(database, key), false);
                }
            }
        }
    }

    /// Finds the winner's keys that our side has deleted. Such a deletion is never carried over.
    fn deleted_keys(&mut self, may_share_keys: bool) {
        let Self { ours, winner, fork, since, .. } = *self;
        for (database, db) in (0_u8..).zip(&winner.databases) {
            for (key, record) in db.iter() {
                let key = key.bytes();
                if !winner.is_live(record) || ours.live(database, &key).is_some() {
                    continue;
                }
                let was_shared = fork > 0 && record.revision.max(db.swap_revision) <= fork;
                let is_certain = was_shared || ours.deletions.deleted_since(database, &key, since);
                let may_be_deleted =
                    may_share_keys && ours.deletions.maybe_deleted_since(database, &key, since);
                if is_certain || may_be_deleted {
                    self.diff.undone.insert(Item::Key(database, key), is_certain);
                }
            }
        }
    }

    /// A new claim with a saved state is safe, and is copied without its owner. A later save is
    /// safe unless either side has claimed the name again.
    fn claims(&mut self) {
        let Self { ours, winner, .. } = *self;
        for (name, claim) in ours.claims.iter().filter(|(_, it)| it.saved.is_some()) {
            let is_safe = match winner.claims.get(name) {
                _ if !self.may_have_changed(claim.stamp) => continue,
                Some(theirs) if theirs.saved == claim.saved => continue,
                // The same epoch means the same owner, which kept saving on our side.
                Some(theirs) => {
                    self.fork > 0
                        && theirs.epoch == claim.epoch
                        && self.is_unseen(claim.stamp.changed)
                }
                None => self.is_unseen(claim.stamp.created),
            };
            if is_safe || !name.starts_with(MARKER_PREFIX.as_bytes()) {
                self.add(Item::Claim(name.clone()), is_safe);
            }
        }
    }

    /// A new function library is safe unless the winner has one of that name.
    fn libraries(&mut self) {
        let Self { ours, winner, .. } = *self;
        for library in ours.libraries.iter() {
            let item = Item::Library(library.name.clone());
            let stamp = ours.edits.stamp(&item);
            let theirs = winner.libraries.get(&library.name);
            if self.may_have_changed(stamp) && theirs != Some(library) {
                self.add(item, theirs.is_none() && self.is_unseen(stamp.created));
            }
        }
    }

    /// A change of `default` or a new user with a password is safe if the winner is open to all
    /// clients. Otherwise the sides must share a history. A change of `default` is then safe if it
    /// requires a login where the winner requires none, and a new user if our older users are the
    /// same in the winner.
    fn users(&mut self) {
        let Self { ours, winner, .. } = *self;
        let stamp = |name: &Bytes| ours.edits.stamp(&Item::User(name.clone()));
        let mut differing = ours.users.all();
        differing.retain(|name, user| {
            winner.users.get(name).is_none_or(|theirs| theirs.describe(None) != user.describe(None))
        });
        // Trust new users only if their creator could have created them on the winning side too.
        let default = winner.users.default_user();
        let is_open = winner.users.is_open();
        let is_trusted = is_open
            || self.fork > 0 && differing.keys().all(|name| stamp(name).created > self.fork);
        for (name, user) in differing {
            let stamp = stamp(&name);
            if !ours.users.stored.contains_key(&name) || !self.may_have_changed(stamp) {
                continue;
            }
            let is_safe = if name == DEFAULT {
                // Carry a password over, or the yielding side's ports would accept any client.
                let adds_login = self.fork > 0 && needs_login(&user) && !needs_login(default);
                (is_open || adds_login) && self.is_unseen(stamp.changed)
            } else {
                let is_new = winner.users.get(&name).is_none() && self.is_unseen(stamp.created);
                is_new && is_trusted && needs_login(&user)
            };
            // Users from a file are never carried over: each node applies its own users file.
            self.add(Item::User(name), is_safe && !user.is_configured);
        }
    }

    /// A setting that a command has changed is safe unless the winner has set it too.
    /// [`Keyspace::admits`] later refuses one that would evict keys.
    fn settings(&mut self) {
        let Self { ours, winner, .. } = *self;
        if let Some((flags, revision)) = ours.notify.filter(|(_, revision)| *revision > self.since)
            && winner.notify.is_none_or(|(theirs, _)| theirs != flags)
        {
            let is_untouched = winner.notify.is_none_or(|(_, theirs)| theirs <= self.fork);
            self.add(Item::NotifyFlags, is_untouched && self.is_unseen(revision));
        }
        let Some(shared) = ours.shared else { return };
        for setting in Setting::all() {
            let item = Item::Setting(setting);
            let value = shared.in_effect.get(setting);
            let stamp = ours.edits.stamp(&item);
            let is_by_command = stamp.changed > 0 || value != shared.configured.get(setting);
            let theirs = winner.shared.map(|it| it.in_effect.get(setting));
            if is_by_command && self.may_have_changed(stamp) && theirs != Some(value) {
                let is_untouched = theirs == winner.shared.map(|it| it.configured.get(setting));
                self.add(item, is_untouched && self.is_unseen(stamp.changed));
            }
        }
    }

    /// Finds the claims, libraries and users that our side has finished or deleted. That is safe if
    /// the winner still has the same item: a claim that neither side has claimed again, a library
    /// with the same code, or a user that it has not deleted and created again.
    fn deletions(&mut self) {
        let Self { ours, winner, since, .. } = *self;
        if since == 0 {
            return;
        }
        let mut deleted = OrdMap::new();
        // What only the winner has may have been deleted before our edit history starts.
        let mut suspects = Vec::new();
        if self.fork > 0 && ours.edits.may_have_forgotten(since, false) {
            deleted
                .extend(winner.users.stored.keys().map(|name| (Item::User(name.clone()), false)));
            suspects.extend(winner.libraries.iter().map(|it| Item::Library(it.name.clone())));
        }
        if self.fork > 0 && ours.edits.may_have_forgotten(since, true) {
            let saved = winner.claims.iter().filter(|(_, claim)| claim.saved.is_some());
            let names = saved.filter(|(name, _)| !name.starts_with(MARKER_PREFIX.as_bytes()));
            suspects.extend(names.map(|(name, _)| Item::Claim(name.clone())));
        }
        for Tombstone { item, stamp, identity } in ours.edits.tombstones() {
            if (stamp.created..stamp.changed).contains(&since)
                && let Some(theirs) = winner.identity(item)
            {
                deleted.insert(item.clone(), theirs == *identity && self.is_unseen(stamp.changed));
            }
        }
        suspects.retain(|item| ours.identity(item).is_none() && !deleted.contains_key(item));
        self.diff.undone.extend(suspects.into_iter().map(|item| (item, false)));
        for (item, is_safe) in deleted.into_iter().filter(|(item, _)| ours.identity(item).is_none())
        {
            self.add(item, is_safe);
        }
    }
}
