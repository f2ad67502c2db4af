//! Claims: which session owns a name, under which epoch, and what was saved for it.
//!
//! Applies the commands of `command/extensions/claim.rs` and generates epochs. An epoch is a
//! fencing token that numbers one ownership. A name is *vacant* while it has saved state but no
//! owner. Claims are not keys, so no Redis command sees them. Invariants: a name has at most one
//! owner; only that owner changes its state; each epoch is greater than all earlier ones.
//!
//! Epochs are based on the time in microseconds, so they keep growing even when a recovery loses
//! log entries or nodes join another cluster. A counter would repeat its values then. The price is
//! that wall clocks order the epochs of the two sides of a split. If clock skew makes epochs fall,
//! a node that has seen a higher epoch sends `RaiseEpochs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::{NodeId, SessionId};
use quorate_base::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::Keyspace;
use super::collections::sorted_map::SortedMap;
use super::cost::footprint::{CLAIM_COST, Footprint, cost_of, is_reserved};
use super::cost::quota::RESERVE_DIVISOR;
use super::edits::{Item, Stamp, Tombstone};
use crate::command::entry::Attachment;
use crate::command::{ClaimCommand, Error, Level, Reply};

/// A claim is reported as *given up* after this many consecutive owners have failed with its state.
pub const FAILURES_MAX: u8 = 5;
/// An owner counts as failed if its session ends this soon after a takeover, without a save. Until
/// its first save it is *on probation*. Counting failures lets the next owner avoid a saved state
/// that crashes one process after another.
const PROBATION: Duration = Duration::from_secs(60);
/// Keeps epochs exact in JavaScript until the year 2255.
const EPOCHS_PER_MILLISECOND: u64 = 1000;
/// Maximum number of vacant names that one entry removes.
const EXPIRED_PER_ENTRY: usize = 1000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Epochs {
    last: u64,
    /// The largest lead of Unix time over the replicated clock so far, in milliseconds. Lets epochs
    /// track Unix time, yet keep advancing when a wall clock is set back.
    ahead: u64,
}

impl Epochs {
    fn next(&mut self, (steady, unix): (Timestamp, Timestamp)) -> u64 {
        self.ahead = self.ahead.max(unix.as_millis().saturating_sub(steady.as_millis()));
        let millis = steady.as_millis().saturating_add(self.ahead);
        self.last = millis.saturating_mul(EPOCHS_PER_MILLISECOND).max(self.last.saturating_add(1));
        self.last
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Ownership {
    Owned { session: SessionId, since: Timestamp },
    Vacant { until: Timestamp },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClaimRecord {
    pub(super) epoch: u64,
    /// The node of the current or last owner.
    node: NodeId,
    ownership: Ownership,
    pub(super) keep: Duration,
    /// The number of takeovers since the last save or release.
    attempts: u8,
    pub(super) saved: Option<Bytes>,
    /// When the name was first taken, and when it was last saved.
    #[serde(skip)]
    pub(super) stamp: Stamp,
}

impl ClaimRecord {
    pub(super) fn saved_bytes(&self) -> usize {
        self.saved.as_ref().map_or(0, Bytes::len)
    }

    pub(super) fn footprint(&self, name: &[u8]) -> u64 {
        cost_of(1, CLAIM_COST, name.len().saturating_add(self.saved_bytes()))
    }

    const fn session(&self) -> Option<SessionId> {
        if let Ownership::Owned { session, .. } = self.ownership { Some(session) } else { None }
    }
}

/// All claims, indexed by name, owner and deadline.
#[derive(Clone, Debug, Default)]
pub struct Claims {
    pub(super) epochs: Epochs,
    /// The cluster's store. It is kept here because the epochs are all that it affects.
    pub(super) attachment: Option<Arc<Attachment>>,
    /// Each claim with its key in `vacant`, which is only meaningful while it is vacant.
    names: SortedMap<Bytes, (ClaimRecord, u64)>,
    owned: SortedMap<(SessionId, Bytes)>,
    due: SortedMap<(Timestamp, Bytes)>,
    /// Vacant names by sequence number. The numbers are local to this node.
    vacant: SortedMap<u64, Bytes>,
    last_vacancy: u64,
    bytes: u64,
    /// The part of `bytes` in the claims of movable rooms.
    pub(super) room_bytes: u64,
}

/// Returns `true` for the claims that a movable Colyseus room needs. From feature level 4 on, they
/// get some space even when the state is full.
fn is_for_room(name: &[u8]) -> bool {
    name.starts_with(b"room:") || is_reserved(name)
}

impl Claims {
    /// Returns the session that owns `name`, and its epoch.
    #[must_use]
    pub fn owner(&self, name: &[u8]) -> Option<(SessionId, u64)> {
        let claim = self.get(name)?;
        Some((claim.session()?, claim.epoch))
    }

    /// Returns the epoch under which `session` owns `name`, and whether it is on probation.
    pub(super) fn held(&self, session: SessionId, name: &[u8]) -> Option<(u64, bool)> {
        let claim = self.get(name).filter(|claim| claim.session() == Some(session))?;
        Some((claim.epoch, claim.attempts > 0))
    }

    /// Returns a lower bound that all future epochs exceed.
    pub const fn last_epoch(&self) -> u64 {
        self.epochs.last
    }

    pub fn saved(&self, name: &[u8]) -> Option<Bytes> {
        self.get(name)?.saved.clone()
    }

    /// Returns the owned names that start with `prefix`, each with its owner.
    pub fn owned_with_prefix(
        &self,
        prefix: &'static [u8],
    ) -> impl Iterator<Item = (&Bytes, SessionId)> {
        let from = self.names.iter_from(Bytes::from_static(prefix));
        let under = from.take_while(move |(name, _)| name.starts_with(prefix));
        under.filter_map(|(name, (claim, _))| Some((name, claim.session()?)))
    }

    pub fn owned_by(&self, session: SessionId) -> impl Iterator<Item = &Bytes> {
        let from = self.owned.iter_from((session, Bytes::new())).map(|(key, ())| key);
        from.take_while(move |(owner, _)| *owner == session).map(|(_, name)| name)
    }

    /// Returns the names for which the end of `session` could count as a failure of their owner.
    pub fn on_probation(&self, session: SessionId) -> impl Iterator<Item = &Bytes> {
        self.owned_by(session).filter(|name| self.get(name).is_some_and(|it| it.attempts > 0))
    }

    /// Returns the sequence number of the latest vacancy.
    pub const fn last_vacancy(&self) -> u64 {
        self.last_vacancy
    }

    /// Returns the still vacant names whose sequence number is greater than `after`.
    pub fn vacant(&self, after: u64) -> impl Iterator<Item = (u64, &Bytes)> {
        self.vacant.iter_from(after.saturating_add(1)).map(|(number, name)| (*number, name))
    }

    pub(super) const fn footprint(&self) -> u64 {
        self.bytes
    }

    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        self.due.keys().next().map(|(until, _)| *until)
    }

    pub(super) fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.owned.keys().map(|(session, _)| *session)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Bytes, &ClaimRecord)> {
        self.names.iter().map(|(name, (claim, _))| (name, claim))
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&ClaimRecord> {
        self.names.get(name).map(|(claim, _)| claim)
    }

    pub(super) fn restore(&mut self, name: Bytes, claim: ClaimRecord) -> Result<(), &'static str> {
        let is_empty = claim.session().is_none() && claim.saved.is_none();
        if is_empty || claim.epoch > self.epochs.last || self.get(&name).is_some() {
            return Err("holds a claim that cannot be");
        }
        self.insert(name, claim);
        Ok(())
    }

    /// Inserts a name that must not exist yet. A vacant name without saved state is dropped.
    fn insert(&mut self, name: Bytes, claim: ClaimRecord) {
        match claim.ownership {
            Ownership::Owned { session, .. } => {
                self.owned.insert((session, name.clone()), ());
            }
            Ownership::Vacant { .. } if claim.saved.is_none() => return,
            Ownership::Vacant { until } => {
                self.last_vacancy = self.last_vacancy.saturating_add(1);
                self.vacant.insert(self.last_vacancy, name.clone());
                self.due.insert((until, name.clone()), ());
            }
        }
        self.bytes = self.bytes.saturating_add(claim.footprint(&name));
        if is_for_room(&name) {
            self.room_bytes = self.room_bytes.saturating_add(claim.footprint(&name));
        }
        self.names.insert(name, (claim, self.last_vacancy));
    }

    fn remove(&mut self, name: &[u8]) -> Option<(Bytes, ClaimRecord)> {
        let (name, (claim, number)) = self.names.remove(name)?;
        match claim.ownership {
            Ownership::Owned { session, .. } => {
                self.owned.remove(&(session, name.clone()));
            }
            Ownership::Vacant { until } => {
                self.vacant.remove(&number);
                self.due.remove(&(until, name.clone()));
            }
        }
        self.bytes = self.bytes.saturating_sub(claim.footprint(&name));
        if is_for_room(&name) {
            self.room_bytes = self.room_bytes.saturating_sub(claim.footprint(&name));
        }
        Some((name, claim))
    }

    fn change(&mut self, name: &[u8], change: impl FnOnce(&mut ClaimRecord)) {
        if let Some((name, mut claim)) = self.remove(name) {
            change(&mut claim);
            self.insert(name, claim);
        }
    }
}

impl Keyspace {
    /// Returns the claims.
    #[must_use]
    pub fn claims(&self) -> &Claims {
        &self.claims
    }

    pub(super) fn claim(
        &mut self,
        session: Option<SessionId>,
        command: &ClaimCommand,
    ) -> Result<Reply, Error> {
        let owner = session.and_then(|id| Some((id, self.sessions.get(&id)?.node)));
        let (session, node) = owner.ok_or(Error::text("ERR only a node can have claims"))?;
        self.track_claim(session, command.name(), |state| state.apply_claim(session, node, command))
    }

    fn apply_claim(
        &mut self,
        session: SessionId,
        node: NodeId,
        command: &ClaimCommand,
    ) -> Result<Reply, Error> {
        let (name, epoch, state) = match command {
            ClaimCommand::Take { name, keep } => return self.take_name(session, node, name, *keep),
            ClaimCommand::Save { name, epoch, state } => (name, Some(*epoch), Some(state)),
            ClaimCommand::Release { name, epoch, state } => (name, *epoch, state.as_ref()),
            ClaimCommand::Finish { name, epoch } | ClaimCommand::Patch { name, epoch, .. } => {
                (name, Some(*epoch), None)
            }
            ClaimCommand::RaiseEpochs { above } => {
                let epochs = &mut Arc::make_mut(&mut self.claims).epochs;
                epochs.last = epochs.last.max(*above);
                return Ok(Reply::Ok);
            }
        };
        let is_owner = |(owner, held)| owner == session && epoch.is_none_or(|it| it == held);
        if !self.claims.owner(name).is_some_and(is_owner) {
            return Ok(Reply::Integer(0));
        }
        let state = if let ClaimCommand::Patch { delta, .. } = command {
            self.check_saved(name, delta.state_len())?;
            let Some(state) = self.claims.saved(name).and_then(|base| delta.apply(&base)) else {
                return Ok(Reply::Nil);
            };
            Some(state)
        } else if let Some(state) = state {
            self.check_saved(name, state.len() as u64)?;
            // Copy, so that the claim does not keep the whole entry's buffer alive.
            Some(Bytes::copy_from_slice(state))
        } else {
            None
        };
        let now = self.now;
        let changed = self.revision;
        if matches!(command, ClaimCommand::Finish { .. })
            && let Some(claim) = self.claims.get(name).filter(|it| it.saved.is_some())
        {
            let item = Item::Claim(Bytes::copy_from_slice(name));
            let stamp = Stamp { changed, ..claim.stamp };
            self.edits.add_tombstone(Tombstone { item, stamp, identity: claim.epoch });
        }
        let claims = Arc::make_mut(&mut self.claims);
        claims.change(name, |claim| {
            claim.attempts = 0;
            if let Some(state) = state {
                claim.saved = Some(state);
                claim.stamp.changed = changed;
            }
            if matches!(command, ClaimCommand::Finish { .. }) {
                claim.saved = None;
            }
            if command.ends_claim() {
                claim.ownership = Ownership::Vacant { until: now.saturating_add(claim.keep) };
            }
        });
        Ok(Reply::Integer(1))
    }

    fn check_saved(&self, name: &[u8], size: u64) -> Result<(), Error> {
        let limit = self.limits.value_max;
        if size > limit {
            return Err(Error::TooLong { size, limit });
        }
        let before = self.claims.get(name).map_or(0, ClaimRecord::saved_bytes) as u64;
        self.check_claim_growth(name, size.saturating_sub(before))
    }

    fn check_claim_growth(&self, name: &[u8], bytes: u64) -> Result<(), Error> {
        let fits = |limit| self.claims.room_bytes.saturating_add(bytes) <= limit / RESERVE_DIVISOR;
        if self.level >= Level::V0_4 && is_for_room(name) && self.state_max().is_some_and(fits) {
            return Ok(());
        }
        self.check_growth(Footprint { total: bytes, reserved: 0 }, |limit| limit)
    }

    fn take_name(
        &mut self,
        session: SessionId,
        node: NodeId,
        name: &[u8],
        keep: Duration,
    ) -> Result<Reply, Error> {
        match self.claims.get(name) {
            Some(claim) if claim.session().is_some() => return Ok(Reply::Nil),
            Some(_) => {}
            None => self.check_claim_growth(name, cost_of(1, CLAIM_COST, name.len()))?,
        }
        let now = self.now;
        let (steady, unix) = self.clocks().steady_and_unix();
        let clocks = (steady, unix.saturating_add(self.epoch_lead()));
        let claims = Arc::make_mut(&mut self.claims);
        let before = claims.remove(name).map(|(_, claim)| claim);
        let before =
            before.filter(|it| matches!(it.ownership, Ownership::Vacant { until } if until > now));
        let last_owner = before.as_ref().map(|it| Reply::Integer(it.node.as_u64().cast_signed()));
        let is_given_up = before.as_ref().is_some_and(|it| it.attempts >= FAILURES_MAX);
        // The logs of lower levels were written by releases that discarded the state.
        let before = before.filter(|_| !is_given_up || self.level >= Level::V0_9);
        let stamp = before.as_ref().map_or(Stamp::new(self.revision), |it| it.stamp);
        let (attempts, saved) =
            before.map_or((0, None), |it| (it.attempts.saturating_add(1), it.saved));
        let epoch = claims.epochs.next(clocks);
        let reply = vec![
            Reply::Integer(epoch.cast_signed()),
            saved.clone().map_or(Reply::Nil, Reply::Bulk),
            Reply::Integer(is_given_up.into()),
            last_owner.unwrap_or(Reply::Nil),
        ];
        let ownership = Ownership::Owned { session, since: now };
        let claim = ClaimRecord { epoch, node, ownership, keep, attempts, saved, stamp };
        claims.insert(Bytes::copy_from_slice(name), claim);
        Ok(Reply::Array(reply))
    }

    pub(super) fn vacate_claims(&mut self, session: SessionId) {
        let (names, now): (Vec<_>, _) =
            (self.claims.owned_by(session).cloned().collect(), self.now);
        for name in names {
            Arc::make_mut(&mut self.claims).change(&name, |claim| {
                if let Ownership::Owned { since, .. } = claim.ownership
                    && since.saturating_add(PROBATION) <= now
                {
                    claim.attempts = 0;
                }
                claim.ownership = Ownership::Vacant { until: now.saturating_add(claim.keep) };
            });
        }
    }

    pub(super) fn remove_due_claims(&mut self) {
        for _ in 0..EXPIRED_PER_ENTRY {
            let due = self.claims.due.keys().next().filter(|(until, _)| *until <= self.now);
            let Some((_, name)) = due.cloned() else { return };
            Arc::make_mut(&mut self.claims).remove(&name);
        }
    }
}
