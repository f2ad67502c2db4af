//! The side table of bound state. A *stake* records which sessions or clients own one value.
//!
//! The stakes are sharded like the keys, so a snapshot shares every unchanged shard. An index from
//! owners to stakes is derived from them. `mod.rs` has the rules. Invariants: the index lists
//! exactly the existing stakes; every stake has an owner.
//!
//! Because the owners are kept beside the values and not in them, data that is not bound pays only
//! one comparison. The price is that the elements of a list cannot be bound, and that `SWAPDB` and
//! `FLUSHDB` walk the bound values.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::SessionId;
use quorate_base::ordered::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::command::entry::DATABASES;
use crate::keyspace::Owner;
use crate::keyspace::collections::sorted_map::SortedMap;
use crate::keyspace::cost::footprint::{STAKE_COST, cost_of};
use crate::keyspace::records::shards::{SHARDS, shard_of};

/// The location of a value that can be bound.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ValuePath {
    pub(crate) database: u8,
    pub(crate) key: Bytes,
    /// The hash field, set member or stream consumer. `None` for a string.
    pub(crate) element: Option<Bytes>,
}

impl ValuePath {
    /// Returns how much each owner of this value adds to the size of the state.
    fn footprint(&self) -> u64 {
        cost_of(1, STAKE_COST, self.key.len() + self.element.as_ref().map_or(0, Bytes::len))
    }
}

/// The ownership of a value. The order of the variants is part of the snapshot format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Stake {
    /// A string or a field that one owner wrote.
    Owned(Owner),
    /// A counter, with each owner's contribution. `has_rest` is set if an unbound write
    /// contributed.
    Shares { amounts: OrdMap<Owner, i64>, has_rest: bool },
    /// A member of a set, with all its owners.
    Held(OrdSet<Owner>),
}

impl Stake {
    pub(crate) fn owners(&self) -> impl Iterator<Item = Owner> {
        let (one, amounts, held) = match self {
            Self::Owned(owner) => (Some(*owner), None, None),
            Self::Shares { amounts, .. } => (None, Some(amounts), None),
            Self::Held(holders) => (None, None, Some(holders)),
        };
        let amounts = amounts.into_iter().flat_map(|amounts| amounts.keys().copied());
        one.into_iter().chain(amounts).chain(held.into_iter().flatten().copied())
    }
}

/// The stakes of one key, by element.
pub(crate) type Stakes = SortedMap<Option<Bytes>, Stake>;

/// The values of one owner.
pub(crate) type Paths = SortedMap<ValuePath>;

/// The stakes of one shard, by key.
pub(crate) type StakeShard = BTreeMap<Bytes, Arc<Stakes>>;

/// The stakes of one database: empty until first used, then [`SHARDS`] long.
pub(crate) type DatabaseStakes = Vec<Arc<StakeShard>>;

#[derive(Clone, Debug)]
pub(crate) struct StakeTable {
    databases: Vec<DatabaseStakes>,
    /// The index from owners to their values. Invariant: no set is empty.
    owners: SortedMap<Owner, Paths>,
    /// The total size of the entries in `owners`.
    footprint: u64,
    /// The values that the current entry may have changed for an owner, if changes are being
    /// recorded for light nodes (`keyspace/excerpt.rs`).
    pub(crate) touched: Option<OrdSet<(Owner, ValuePath)>>,
}

impl Default for StakeTable {
    fn default() -> Self {
        let databases = (0..DATABASES).map(|_| DatabaseStakes::default()).collect();
        Self { databases, owners: SortedMap::default(), footprint: 0, touched: None }
    }
}

impl StakeTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }

    pub(crate) const fn footprint(&self) -> u64 {
        self.footprint
    }

    pub(crate) fn databases(&self) -> &[DatabaseStakes] {
        &self.databases
    }

    pub(crate) fn for_key(&self, database: u8, key: &[u8]) -> Option<&Stakes> {
        let shard = self.databases.get(usize::from(database))?.get(shard_of(key))?;
        shard.get(key).map(|stakes| &**stakes)
    }

    pub(crate) fn get(&self, path: &ValuePath) -> Option<&Stake> {
        self.for_key(path.database, &path.key)?.get(&path.element)
    }

    pub(crate) fn remove(&mut self, path: &ValuePath) -> Option<Stake> {
        let stake = self.remove_from_shard(path)?;
        for owner in stake.owners() {
            self.remove_from_index(owner, path);
        }
        Some(stake)
    }

    pub(crate) fn put(&mut self, path: ValuePath, stake: Stake) {
        self.remove(&path);
        for owner in stake.owners() {
            self.add_to_index(owner, &path);
        }
        if let Some(stakes) = self.stakes_mut(&path) {
            stakes.insert(path.element, stake);
        }
    }

    /// Updates an existing stake. `edit` must keep all owners, add `owner`, and return `true` if
    /// `owner` is new.
    pub(crate) fn add_owner(
        &mut self,
        path: &ValuePath,
        owner: Owner,
        edit: impl FnOnce(&mut Stake) -> bool,
    ) {
        let Some(stake) = self.stakes_mut(path).and_then(|stakes| stakes.get_mut(&path.element))
        else {
            return;
        };
        if edit(stake) {
            self.add_to_index(owner, path);
        }
        self.touch(owner, path);
    }

    /// Records that an unbound write has added to an existing counter with shares.
    pub(crate) fn add_rest(&mut self, path: &ValuePath) {
        let stake = self.stakes_mut(path).and_then(|stakes| stakes.get_mut(&path.element));
        if let Some(Stake::Shares { has_rest, .. }) = stake {
            *has_rest = true;
        }
    }

    /// Records that the contents, deadline or score of a value have changed. The shares of a counter
    /// depend on none of these.
    #[inline]
    pub(crate) fn touch_value(&mut self, database: u8, key: &[u8], element: Option<&Bytes>) {
        let Some(touched) = &mut self.touched else { return };
        let shard = self.databases.get(usize::from(database)).and_then(|it| it.get(shard_of(key)));
        let Some((key, stakes)) = shard.and_then(|shard| shard.get_key_value(key)) else { return };
        let element = element.cloned();
        if let Some(stake @ (Stake::Owned(_) | Stake::Held(_))) = stakes.get(&element) {
            let path = ValuePath { database, key: key.clone(), element };
            touched.extend(stake.owners().map(|owner| (owner, path.clone())));
        }
    }

    fn touch(&mut self, owner: Owner, path: &ValuePath) {
        if let Some(touched) = &mut self.touched {
            touched.insert((owner, path.clone()));
        }
    }

    /// Removes `owner` from a stake, and the stake itself if no owner remains.
    pub(crate) fn remove_owner(&mut self, path: &ValuePath, owner: Owner) -> Option<OwnedPart> {
        self.remove_from_index(owner, path);
        let mut stake = self.remove_from_shard(path)?;
        let (part, is_last) = match &mut stake {
            Stake::Owned(_) => (OwnedPart::Whole, true),
            Stake::Shares { amounts, has_rest } => {
                let amount = amounts.remove(&owner).unwrap_or(0);
                let is_last = amounts.is_empty();
                (OwnedPart::Share { amount, is_whole: is_last && !*has_rest }, is_last)
            }
            Stake::Held(holders) => {
                holders.remove(&owner);
                let is_last = holders.is_empty();
                (if is_last { OwnedPart::Whole } else { OwnedPart::CoOwned }, is_last)
            }
        };
        if !is_last && let Some(stakes) = self.stakes_mut(path) {
            stakes.insert(path.element.clone(), stake);
        }
        Some(part)
    }

    pub(crate) fn detach(&mut self, database: u8, key: &[u8]) -> Option<Arc<Stakes>> {
        if self.is_empty() {
            return None;
        }
        let shard = self.databases.get_mut(usize::from(database))?.get_mut(shard_of(key))?;
        if !shard.contains_key(key) {
            return None;
        }
        let (key, stakes) = Arc::make_mut(shard).remove_entry(key)?;
        for (element, stake) in stakes.iter() {
            let path = ValuePath { database, key: key.clone(), element: element.clone() };
            stake.owners().for_each(|owner| self.remove_from_index(owner, &path));
        }
        Some(stakes)
    }

    /// Attaches detached stakes to a key that has none.
    pub(crate) fn attach(&mut self, database: u8, key: &Bytes, stakes: Arc<Stakes>) {
        for (element, stake) in stakes.iter() {
            let path = ValuePath { database, key: key.clone(), element: element.clone() };
            for owner in stake.owners() {
                self.add_to_index(owner, &path);
            }
        }
        if let Some(shard) = self.shard(database, key) {
            shard.insert(key.clone(), stakes);
        }
    }

    /// Removes all stakes of a database. Cost: O(its stakes).
    pub(crate) fn flush(&mut self, database: u8) {
        self.reindex(database, Self::remove_from_index);
        if let Some(shards) = self.databases.get_mut(usize::from(database)) {
            *shards = DatabaseStakes::default();
        }
    }

    /// Swaps the stakes of two databases. Cost: O(their stakes).
    pub(crate) fn swap(&mut self, one: u8, other: u8) {
        for database in [one, other] {
            self.reindex(database, Self::remove_from_index);
        }
        self.databases.swap(usize::from(one), usize::from(other));
        for database in [one, other] {
            self.reindex(database, Self::add_to_index);
        }
    }

    /// Calls `change` for each value of `database` with each of its owners.
    fn reindex(&mut self, database: u8, change: fn(&mut Self, Owner, &ValuePath)) {
        let shards = self.databases.get(usize::from(database)).cloned().unwrap_or_default();
        for (key, stakes) in shards.iter().flat_map(|shard| shard.iter()) {
            for (element, stake) in stakes.iter() {
                let path = ValuePath { database, key: key.clone(), element: element.clone() };
                stake.owners().for_each(|owner| change(self, owner, &path));
            }
        }
    }

    pub(crate) fn for_owner(&self, owner: Owner) -> impl Iterator<Item = &ValuePath> {
        self.owners.get(&owner).into_iter().flat_map(Paths::keys)
    }

    pub(crate) fn count_for(&self, owner: Owner) -> Option<usize> {
        self.owners.get(&owner).map(Paths::len)
    }

    /// Returns the owners within a session, ordered by client.
    pub(crate) fn owners_of(&self, session: SessionId) -> impl Iterator<Item = Owner> {
        let from = self.owners.iter_from(Owner { session, client: 0 }).map(|(owner, _)| *owner);
        from.take_while(move |owner| owner.session == session)
    }

    pub(crate) fn owners(&self) -> &SortedMap<Owner, Paths> {
        &self.owners
    }

    /// Removes a stake without updating the owner index.
    fn remove_from_shard(&mut self, path: &ValuePath) -> Option<Stake> {
        self.get(path)?;
        let shard = self.shard(path.database, &path.key)?;
        let stakes = Arc::make_mut(shard.get_mut(&path.key)?);
        let stake = stakes.remove(&path.element).map(|(_, stake)| stake);
        if stakes.is_empty() {
            shard.remove(&path.key);
        }
        stake
    }

    fn add_to_index(&mut self, owner: Owner, path: &ValuePath) {
        self.touch(owner, path);
        if self.owners.get_or_default(owner).insert(path.clone(), ()).is_none() {
            self.footprint += path.footprint();
        }
    }

    fn remove_from_index(&mut self, owner: Owner, path: &ValuePath) {
        self.touch(owner, path);
        if let Some(paths) = self.owners.get_mut(&owner) {
            if paths.remove(path).is_some() {
                self.footprint -= path.footprint();
            }
            if paths.is_empty() {
                self.owners.remove(&owner);
            }
        }
    }

    fn stakes_mut(&mut self, path: &ValuePath) -> Option<&mut Stakes> {
        let shard = self.shard(path.database, &path.key)?;
        Some(Arc::make_mut(shard.entry(path.key.clone()).or_default()))
    }

    fn shard(&mut self, database: u8, key: &[u8]) -> Option<&mut StakeShard> {
        let shards = self.databases.get_mut(usize::from(database))?;
        if shards.is_empty() {
            shards.resize_with(SHARDS, Arc::default);
        }
        shards.get_mut(shard_of(key)).map(Arc::make_mut)
    }
}

/// One owner's part of a value, which decides what its release does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnedPart {
    /// The sole owner: the value is removed.
    Whole,
    /// A share of a counter. The counter is removed if `is_whole`, and decremented otherwise.
    Share { amount: i64, is_whole: bool },
    /// One of several owners: the value stays.
    CoOwned,
}
