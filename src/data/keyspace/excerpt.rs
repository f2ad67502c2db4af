//! The *excerpt*: the part of the state that belongs to one session, namely its cached replies,
//! blocked commands, claims and bound values. A light node keeps it in place of the whole state.
//!
//! `bound/stakes.rs` records which bound values an entry touches. Invariant: an excerpt with the
//! changes of all later entries has the same claims and bound values as a new excerpt.

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::{NodeId, SessionId, WaitId};
use quorate_base::ordered::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::bound::stakes::ValuePath;
use super::records::shards::hash_of;
use super::{Keyspace, Left, Outcome, Owner, Session, Taken, TakenWhat};

/// The state of one session. An `ExcerptChange` never updates `session` or `waits`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Excerpt {
    pub session: Option<(SessionId, Session)>,
    pub waits: OrdSet<WaitId>,
    /// The epoch of each owned name, and whether the end of the session could count as a failure of
    /// its owner (see `PROBATION` in `claims.rs`).
    pub claims: OrdMap<Bytes, (u64, bool)>,
    /// A lower bound that all future epochs exceed.
    pub last_epoch: u64,
    /// The bound values, by owner and location. Includes expired ones that are not removed yet.
    values: OrdMap<(Owner, ValuePath), TakenWhat>,
}

/// The new contents of a part of an [`Excerpt`]. `None` removes the part.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ExcerptChange {
    Value(Owner, ValuePath, Option<TakenWhat>),
    Claim(Bytes, Option<(u64, bool)>),
    LastEpoch(u64),
}

pub(super) type ExcerptChanges = OrdMap<SessionId, Vec<ExcerptChange>>;

impl Excerpt {
    /// Returns the bound values, in the form of [`Keyspace::bound_by`].
    pub fn bound(&self) -> Vec<(Owner, Vec<Taken>)> {
        let mut owners = OrdMap::<_, Vec<_>>::new();
        for ((owner, path), what) in &self.values {
            let database = path.database;
            let key = path.key.clone();
            let what = what.clone();
            owners.entry(*owner).or_default().push(Taken { database, key, what, left: Left::All });
        }
        owners.into_iter().collect()
    }

    /// Like [`Keyspace::owned_field`], for the session of this excerpt.
    pub fn owned_field(&self, key: &'static str, field: Bytes) -> Option<Bytes> {
        let place = field_place(self.session.as_ref()?.0, key, field);
        field_value(self.values.get(&place)?)
    }

    pub fn bound_len(&self) -> usize {
        self.values.len()
    }

    pub fn apply(&mut self, changes: Vec<ExcerptChange>) {
        for change in changes {
            match change {
                ExcerptChange::Value(owner, path, what) => {
                    update(&mut self.values, (owner, path), what);
                }
                ExcerptChange::Claim(name, claim) => update(&mut self.claims, name, claim),
                ExcerptChange::LastEpoch(epoch) => self.last_epoch = epoch,
            }
        }
    }

    /// Removes everything that ends with the session.
    pub fn clear(&mut self) {
        *self = Self { last_epoch: self.last_epoch, ..Self::default() };
    }
}

impl Taken {
    /// Returns a hash of `client` and of this value's database, key and field or member. It is
    /// equal on all nodes.
    #[doc(hidden)]
    pub fn fingerprint(&self, client: u64) -> u64 {
        let part = match &self.what {
            TakenWhat::Key { .. } | TakenWhat::Share { .. } => None,
            TakenWhat::Field { field, .. }
            | TakenWhat::FieldShare { field, .. }
            | TakenWhat::TimedField { field, .. } => Some(field),
            TakenWhat::Member { member } | TakenWhat::Scored { member, .. } => Some(member),
        };
        hash_of(&codec::encode(&(client, self.database, &self.key, part)))
    }
}

impl Outcome {
    /// Returns the fingerprints of the bound values of `session` that the entry has removed.
    pub fn fingerprints(&self, session: SessionId) -> Vec<u64> {
        let owners = self.taken.iter().filter(|(owner, _)| owner.session == session);
        owners.flat_map(|(owner, all)| all.iter().map(|it| it.fingerprint(owner.client))).collect()
    }
}

fn field_place(session: SessionId, key: &'static str, field: Bytes) -> (Owner, ValuePath) {
    (Owner { session, client: 0 }, ValuePath { database: 0, key: key.into(), element: Some(field) })
}

fn field_value(what: &TakenWhat) -> Option<Bytes> {
    if let TakenWhat::Field { value, .. } = what { Some(value.clone()) } else { None }
}

fn update<K: Ord, V>(map: &mut OrdMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

impl Keyspace {
    /// Returns a field of a hash in database 0, if it is bound to the node of `session` and has no
    /// deadline.
    pub fn owned_field(
        &self,
        session: SessionId,
        key: &'static str,
        field: Bytes,
    ) -> Option<Bytes> {
        let (owner, path) = field_place(session, key, field);
        field_value(&self.bound_value(owner, &path)?)
    }

    /// Returns the excerpt of the open session of `node`. It is empty if there is none.
    pub fn excerpt(&self, node: NodeId) -> Excerpt {
        let last_epoch = self.claims.last_epoch();
        let Some((id, session)) = self.session_of(node) else {
            return Excerpt { last_epoch, ..Excerpt::default() };
        };
        let values = self.bound.owners_of(id).flat_map(|owner| {
            let paths = self.bound.for_owner(owner);
            paths.filter_map(move |path| {
                Some(((owner, path.clone()), self.bound_value(owner, path)?))
            })
        });
        let claim = |name: &Bytes| Some((name.clone(), self.claims.held(id, name)?));
        Excerpt {
            session: Some((id, session.clone())),
            waits: self.waits.of_session(id).collect(),
            claims: self.claims.owned_by(id).filter_map(claim).collect(),
            last_epoch,
            values: values.collect(),
        }
    }

    /// Sets whether the next entry records its changes to excerpts.
    pub fn track_excerpts(&mut self, is_enabled: bool) {
        self.bound.touched = is_enabled.then(OrdSet::new);
        self.excerpt_changes = is_enabled.then(OrdMap::new);
    }

    /// Takes the last entry's changes to the excerpts of open sessions, and ends the tracking.
    pub fn take_excerpt_changes(&mut self) -> ExcerptChanges {
        let mut changes = self.excerpt_changes.take().unwrap_or_default();
        for (owner, path) in self.bound.touched.take().into_iter().flatten() {
            if self.sessions.contains_key(&owner.session) {
                let what = self.bound_value(owner, &path);
                let change = ExcerptChange::Value(owner, path, what);
                changes.entry(owner.session).or_default().push(change);
            }
        }
        changes
    }

    /// Runs a claim command of `session` on `name`, and records what it changes in the excerpt.
    pub(super) fn track_claim<R>(
        &mut self,
        session: SessionId,
        name: Option<&Bytes>,
        run: impl FnOnce(&mut Self) -> R,
    ) -> R {
        if self.excerpt_changes.is_none() {
            return run(self);
        }
        let held = |state: &Self| state.claims.held(session, name?);
        let before = held(self);
        let epoch_before = self.claims.last_epoch();
        let result = run(self);
        let after = held(self);
        let epoch = self.claims.last_epoch();
        let claim = name.filter(|_| after != before);
        let claim = claim.map(|name| ExcerptChange::Claim(name.clone(), after));
        // A session that asks to raise the epochs learns the result even if they were high enough.
        let is_epoch_new = name.is_none() || epoch != epoch_before;
        for change in
            claim.into_iter().chain(is_epoch_new.then_some(ExcerptChange::LastEpoch(epoch)))
        {
            self.excerpt_changes.get_or_insert_default().entry(session).or_default().push(change);
        }
        result
    }

    /// Marks each bound value with a deadline as changed, because excerpts hold deadlines in Unix
    /// time. Cost: O(bound values).
    pub(super) fn touch_bound_deadlines(&mut self) {
        let Some(mut touched) = self.bound.touched.take() else { return };
        for (owner, paths) in self.bound.owners().iter() {
            let timed = paths.keys().filter(|path| {
                matches!(
                    self.bound_value(*owner, path),
                    Some(TakenWhat::Key { deadline: Some(_), .. } | TakenWhat::TimedField { .. })
                )
            });
            touched.extend(timed.map(|path| (*owner, path.clone())));
        }
        self.bound.touched = Some(touched);
    }
}
