//! Elements from blocking pops that their clients have not confirmed yet.
//!
//! If the client disconnects or its session ends first, they return to their list or sorted set.
//! Invariant: held elements always belong to an open session, so none is held forever.
//!
//! The worker that an element is popped for may just have died, and the element would then be lost.
//! The price of holding it is a confirmation for each pop, and sometimes a second delivery. A node
//! sends the confirmation with its next pop, or 5 ms later (`src/raft/requests/submit.rs`).
//! `src/server/resp/pop_delivery.rs` decides when a client of the Redis port has its element.
//!
//! # What workers see
//!
//! An element counts as delivered to a Redis client when the client sends its next command, or when
//! its connection is still open 100 ms after the reply. If the node dies or becomes unreachable
//! within that time, the element can be delivered twice. In Rust and Node.js, it counts as
//! delivered when the call returns, and with Rust's `with_receipt()` only when the caller confirms
//! it.
//!
//! An undelivered element is in no list until the cluster notices the death. It then goes to the
//! next waiting client, or back to its place. Its key is created again if it was deleted. The
//! element is lost if the key has expired, now has another type, or was flushed. If the same member
//! was added to a sorted set again meanwhile, it keeps its new score.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::{SessionId, WaitId};
use quorate_base::ordered::{OrdMap, OrdSet};

use crate::command::Error;
use crate::command::list::End;
use crate::command::sorted_set::{Condition, Side};
use crate::keyspace::bound::stakes::Stake;
use crate::keyspace::expiry::deadline::Deadline;
use crate::keyspace::records::access::{IfMissing, Writer};
use crate::keyspace::sorted_sets::members::{RankIter, SortedSet};
use crate::keyspace::{Keyspace, Owner};

/// The unconfirmed result of one blocking pop.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Unconfirmed {
    /// Cluster-wide sequence number of the pop.
    pub(crate) order: u64,
    pub(crate) database: u8,
    pub(crate) key: Bytes,
    /// The key's deadline at the time of the pop.
    pub(crate) deadline: Option<Deadline>,
    pub(crate) held: PoppedElements,
}

/// Held elements in pop order. Non-empty, unless all were dropped when their owners ended.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PoppedElements {
    /// Elements of a list, from one of its ends.
    Elements { end: End, elements: Arc<[Bytes]> },
    /// Members of a sorted set.
    Members(Arc<[PoppedMember]>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PoppedMember {
    pub(crate) member: Bytes,
    pub(crate) score: f64,
    /// The member's owners; empty if unbound. The member is dropped when its last owner ends.
    pub(crate) holders: OrdSet<Owner>,
}

impl PoppedElements {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Elements { elements, .. } => elements.len(),
            Self::Members(members) => members.len(),
        }
    }

    pub(crate) fn holders(&self) -> impl Iterator<Item = SessionId> {
        let members = if let Self::Members(members) = self { &members[..] } else { &[] };
        members.iter().flat_map(|member| &member.holders).map(|owner| owner.session)
    }
}

pub(crate) type UnconfirmedByWait = OrdMap<WaitId, Unconfirmed>;

impl Keyspace {
    /// Returns the number of blocking pops that await confirmation.
    #[must_use]
    pub fn unconfirmed(&self) -> usize {
        self.unconfirmed.len()
    }

    pub(in crate::keyspace) fn requeue_session(&mut self, session: SessionId) {
        let first = 0;
        let last = u64::MAX;
        let ids = WaitId { session, number: first }..=WaitId { session, number: last };
        let waits: Vec<_> = self.unconfirmed.range(ids).map(|(wait, _)| *wait).collect();
        self.requeue(&waits);
    }

    /// Requeues the unconfirmed elements of `waits` and returns their number.
    pub(in crate::keyspace) fn requeue(&mut self, waits: &[WaitId]) -> usize {
        let popped = waits.iter().filter_map(|wait| self.unconfirmed.remove(wait));
        let mut popped: Vec<_> = popped.collect();
        // Undo the newest pop first, which restores the original order of the list.
        popped.sort_by_key(|popped| Reverse(popped.order));
        if !popped.is_empty() {
            self.revision = self.revision.saturating_add(1);
        }
        let counts = popped.iter().map(|popped| self.writer(popped.database).put_back(popped));
        counts.fold(0, usize::saturating_add)
    }

    /// Drops held members whose owners have all ended, just as if they were still in their set.
    pub(in crate::keyspace) fn release_held(&mut self, is_gone: impl Fn(&Owner) -> bool) {
        for popped in self.unconfirmed.values_mut() {
            if let PoppedElements::Members(members) = &mut popped.held
                && members.iter().flat_map(|member| &member.holders).any(&is_gone)
            {
                let remaining = members.iter().cloned().filter_map(|mut member| {
                    let was_bound = !member.holders.is_empty();
                    member.holders.retain(|owner| !is_gone(owner));
                    (!was_bound || !member.holders.is_empty()).then_some(member)
                });
                *members = remaining.collect();
            }
        }
        self.unconfirmed.retain(|_, popped| popped.held.len() > 0);
    }

    /// Forgets the pops from a flushed database, so that they are never requeued.
    pub(in crate::keyspace) fn flush_unconfirmed(&mut self, database: u8) {
        self.unconfirmed.retain(|_, popped| popped.database != database);
    }

    /// Updates the database of each unconfirmed pop after `SWAPDB`.
    pub(in crate::keyspace) fn swap_unconfirmed(&mut self, one: u8, other: u8) {
        for popped in self.unconfirmed.values_mut() {
            if popped.database == one {
                popped.database = other;
            } else if popped.database == other {
                popped.database = one;
            }
        }
    }
}

impl Writer<'_> {
    /// Returns the owners of the next `count` members to be popped, in pop order.
    pub(crate) fn holders_of_next(
        &self,
        key: &Bytes,
        side: Side,
        count: u64,
    ) -> Vec<OrdSet<Owner>> {
        let Ok(Some(set)) = self.reader().collection::<SortedSet>(key) else { return Vec::new() };
        if self.keyspace.bound.is_empty() {
            return Vec::new();
        }
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(set.len());
        let holders = |(member, _): (Bytes, f64)| match self
            .keyspace
            .bound
            .get(&self.value_path(key, Some(&member)))
        {
            Some(Stake::Held(holders)) => holders.clone(),
            Some(Stake::Owned(_) | Stake::Shares { .. }) | None => OrdSet::new(),
        };
        let is_reversed = side == Side::Highest;
        let ranks = if is_reversed { set.len() - count..set.len() } else { 0..count };
        RankIter::new(set.clone(), ranks, is_reversed).map(holders).collect()
    }

    /// Reinserts popped elements and returns their number. Recreates a deleted key with its
    /// deadline. Drops the elements if that deadline has passed or the key now has another type.
    fn put_back(&mut self, popped: &Unconfirmed) -> usize {
        let Unconfirmed { key, deadline, held, .. } = popped;
        if deadline.is_some_and(|deadline| self.clocks().has_passed(deadline)) {
            return 0;
        }
        let existed = self.reader().record(key).is_some();
        let count = match held {
            PoppedElements::Elements { end, elements } => {
                let elements: Vec<_> = elements.iter().rev().cloned().collect();
                self.list_push(key, &elements, *end, IfMissing::Create).map(|_| elements.len())
            }
            PoppedElements::Members(members) => self.put_members_back(key, members),
        };
        let Ok(count) = count else { return 0 };
        if !existed && deadline.is_some() {
            self.set_deadline(key, *deadline);
        }
        count
    }

    /// Adds the missing `members` with their scores and owners, and returns their number.
    fn put_members_back(&mut self, key: &Bytes, members: &[PoppedMember]) -> Result<usize, Error> {
        let existing = self.reader().collection::<SortedSet>(key)?;
        let is_missing =
            |one: &&PoppedMember| existing.is_none_or(|set| set.score(&one.member).is_none());
        let missing: Vec<_> = members.iter().filter(is_missing).collect();
        let scored: Vec<_> = missing.iter().map(|one| (one.score, one.member.clone())).collect();
        self.sorted_add(key, &scored, Condition::default())?;
        for PoppedMember { member, holders, .. } in
            missing.iter().filter(|one| !one.holders.is_empty())
        {
            let spot = self.value_path(key, Some(member));
            self.keyspace.bound.put(spot, Stake::Held(holders.clone()));
        }
        Ok(missing.len())
    }
}
