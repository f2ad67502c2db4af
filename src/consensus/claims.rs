//! Read access to the claims in this node's state.
//!
//! `keyspace/claims.rs` stores them, and `node/claims.rs` has the public calls. Invariant: one read
//! sees claims and sessions of the same instant.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::{Consensus, Vacancies};
use crate::ids::SessionId;
use crate::keyspace::{Claims, Session};

impl Consensus {
    pub(crate) fn with_claims<R>(
        &self,
        read: impl FnOnce(&Claims, &BTreeMap<SessionId, Session>) -> R,
    ) -> R {
        self.shared.replica.state.with(|keyspace| read(keyspace.claims(), keyspace.sessions()))
    }

    /// Returns a receiver that is notified when a claimed name becomes vacant.
    pub(crate) fn vacancies(&self) -> watch::Receiver<Vacancies> {
        self.shared.replica.state.vacancies.subscribe()
    }
}
