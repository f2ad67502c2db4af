//! Tells every node whether the object store works, and up to which index it has the log.
//!
//! Only the leader uploads, so only the leader can judge that. It sends its verdict to the replicas
//! along with its lease (see `member.rs`), and they pass it on to the nodes without a copy of the
//! state. Readiness, the waits for an upload and the status all read this node's copy of the
//! verdict. A node without a leader records its own reads of the store instead.

use std::sync::Arc;

use quorate_base::ids::FormationId;
use quorate_base::time::{beat, timeouts};
use quorate_raft::replica::wire::{Answer, Call, FailureKind, StoreFailure, StoreState, Stored};
use tokio::time::Instant;

use super::head::{Head, Hold};
use super::shared::FleetStore;

/// A formation, and an index of its log.
pub(super) type Target = (FormationId, u64);

impl Head {
    /// Returns how far a start from this head would have the log.
    pub(super) fn stored(&self) -> Stored {
        match self.hold {
            Hold::Retired => Stored::Unconfirmed,
            Hold::Held | Hold::Released => {
                Stored::UpTo(self.chain.history.formation, self.chain.position.index)
            }
        }
    }
}

impl FleetStore {
    pub(crate) fn state(&self) -> StoreState {
        self.notes.lock().state.clone()
    }

    /// Replaces this node's copy by what its leader or its gateway has sent.
    pub(super) fn adopt_state(&self, state: StoreState) {
        self.set_failure(state.failure.clone());
        self.notes.lock().state = state;
    }

    pub(crate) fn set_failure(&self, failure: Option<StoreFailure>) {
        let mut notes = self.notes.lock();
        if notes.state.failure != failure {
            tracing::debug!(?failure, "the store's health has changed");
        }
        // That failure hinders no upload, so it does not count towards the length of another.
        let is_harmless = |it: &Option<StoreFailure>| {
            it.as_ref().is_some_and(|it| it.kind == FailureKind::NotPruned)
        };
        if is_harmless(&notes.state.failure) && !is_harmless(&failure) {
            notes.failing_since = None;
        }
        notes.failing_since =
            failure.as_ref().map(|_| notes.failing_since.unwrap_or_else(Instant::now));
        notes.state.failure = failure;
    }

    pub(crate) fn failure_kind(&self) -> Option<FailureKind> {
        self.notes.lock().state.failure.as_ref().map(|it| it.kind)
    }

    /// Returns the text of the failure, for a message.
    pub(crate) fn failure(&self) -> Option<String> {
        self.state().failure.map(|it| it.text)
    }

    /// Returns `true` if uploads fail, as opposed to being slow.
    pub(crate) fn is_failing(&self) -> bool {
        use FailureKind::{KeyRefused, NewerCopy, Unusable};
        matches!(self.failure_kind(), Some(Unusable | KeyRefused | NewerCopy))
    }

    pub(super) fn is_key_refused(&self) -> bool {
        self.failure_kind() == Some(FailureKind::KeyRefused)
    }

    /// Returns the address of the store in which this node's cluster keeps its state, if any.
    pub(crate) fn used_address(&self) -> Option<String> {
        match self.replica.state.is_light() {
            true => self.notes.lock().gateways_address.clone(),
            false => self.permit().attachment().map(|it| it.address.clone()),
        }
    }

    /// Updates the store that this node names to its peers.
    ///
    /// A member names the store that its cluster uses. If that is none, as with a mistyped bucket,
    /// the deploy that corrects the setting can join. A node whose setting differs from its state
    /// names neither, because either may be out of date.
    ///
    /// Two nodes that name different stores refuse each other in the handshake, so a preview cannot
    /// meet production at a reused address. A node that is no member names its setting, and if its
    /// seed has another store, it neither begins a cluster nor takes a head.
    pub(super) fn name_in_handshakes(&self) {
        let replica = &self.replica;
        let is_light = replica.state.is_light();
        let is_member = replica.is_member() || is_light && replica.serving_formation().is_some();
        let address = if is_member { self.used_address() } else { self.address() };
        let agrees = |address: &String| match self.setting() {
            Some(setting) => setting.address == *address,
            // Such a light node does not keep its copy of the address current.
            None => !is_light,
        };
        replica.links.transport.set_store(address.filter(agrees));
    }

    /// On a light node, fetches the state from the gateway. Concurrent callers share one request.
    pub(super) async fn ask_gateway(&self) {
        let replica = &self.replica;
        let mut asked_at = self.gateway_asked_at.lock().await;
        let Some(attachment) = replica.uplink.attachment().filter(|_| replica.state.is_light())
        else {
            return;
        };
        if asked_at.is_some_and(|at| at.elapsed() < timeouts::IDLE_INTERVAL) {
            return;
        }
        let timeout = timeouts::RESPONSE_TIMEOUT;
        let answer =
            replica.links.call_unformed(&attachment.gateway, &Call::StoreState, timeout).await;
        if let Ok(Answer::StoreState(answer)) = answer {
            let (address, state) = *answer;
            self.notes.lock().gateways_address = address;
            self.notes.lock().has_heard_gateway = true;
            self.adopt_state(state);
        }
        *asked_at = Some(Instant::now());
    }

    /// Returns whether a start from the store would have `target`.
    pub(crate) async fn has_stored(&self, target: Target) -> bool {
        self.ask_gateway().await;
        self.notes.lock().state.stored.has(target)
    }
}

/// Keeps a light node's copy current, for its status. Sleeps for ever on a node without a store.
pub(crate) async fn run(store: Arc<FleetStore>) {
    let _is_known = store.permit().is_store_known.subscribe().wait_for(|it| *it).await.is_ok();
    loop {
        beat::next(timeouts::SILENCE_TIMEOUT).await;
        store.ask_gateway().await;
        store.name_in_handshakes();
    }
}
