//! Reads from this node's state who owns each *claim* (a named, cluster-wide lock), and which hash
//! fields belong to this node's session.
//!
//! `keyspace/claims.rs` stores them, and `node/ownership/claims.rs` has the public calls. Invariant: one read
//! sees claims and sessions of the same instant.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_base::ids::SessionId;
use quorate_data::keyspace::{Claims, Excerpt, Session};
use tokio::sync::watch;

use super::{Consensus, Vacancies};

impl Consensus {
    pub fn with_claims<R>(
        &self,
        read: impl FnOnce(&Claims, &BTreeMap<SessionId, Session>) -> R,
    ) -> R {
        self.shared.replica.state.with(|keyspace| read(keyspace.claims(), keyspace.sessions()))
    }

    /// Reads the claims of this node's session: with `local` on a replica, and with `mirrored` on a
    /// light node, whose `mirror` holds the session's state as its gateway reports it.
    fn with_own_claims<R>(
        &self,
        mirrored: impl FnOnce(&Excerpt) -> R,
        local: impl FnOnce(&Claims, SessionId) -> R,
    ) -> Option<R> {
        let state = &self.shared.replica.state;
        let session = self.session()?;
        // The role cannot change while the mirror is locked.
        let mirror = state.mirror.lock();
        if !state.is_light() {
            return Some(state.with(|keyspace| local(keyspace.claims(), session)));
        }
        (mirror.excerpt.session.as_ref()?.0 == session).then(|| mirrored(&mirror.excerpt))
    }

    /// Returns the epoch under which this node's session owns `name`.
    pub fn owned_epoch(&self, name: &[u8]) -> Option<u64> {
        self.with_own_claims(
            |excerpt| Some(excerpt.claims.get(name)?.0),
            |claims, session| Some(claims.owner(name).filter(|(owner, _)| *owner == session)?.1),
        )?
    }

    /// Returns a field of a hash, if it is bound to this node's session. The read is local.
    pub fn owned_field(&self, key: &'static str, field: Bytes) -> Option<Bytes> {
        let session = self.session()?;
        let mirrored =
            self.shared.replica.with_mirror(|it| it.excerpt.owned_field(key, field.clone()));
        mirrored.unwrap_or_else(|| self.with_state(|state| state.owned_field(session, key, field)))
    }

    /// Returns the names that this node's session owns, and whether each is on probation.
    pub fn owned_claims(&self) -> Vec<(Bytes, bool)> {
        let mirrored = |excerpt: &Excerpt| {
            excerpt.claims.iter().map(|(name, it)| (name.clone(), it.1)).collect()
        };
        let local = |claims: &Claims, session| {
            let on_probation: BTreeSet<_> = claims.on_probation(session).collect();
            claims
                .owned_by(session)
                .map(|name| (name.clone(), on_probation.contains(name)))
                .collect()
        };
        self.with_own_claims(mirrored, local).unwrap_or_default()
    }

    /// Returns a lower bound that all future epochs of this cluster exceed.
    pub fn last_epoch(&self) -> u64 {
        let mirrored = self.shared.replica.with_mirror(|it| it.excerpt.last_epoch);
        mirrored.unwrap_or_else(|| self.with_claims(|claims, _| claims.last_epoch()))
    }

    /// Returns a receiver that is notified when a claimed name becomes vacant.
    pub fn vacancies(&self) -> watch::Receiver<Vacancies> {
        self.shared.replica.state.vacancies.subscribe()
    }
}
