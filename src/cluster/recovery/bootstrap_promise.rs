//! Keeps nodes that start together from forming several clusters: a node without a cluster promises
//! to take part in exactly one bootstrap.
//!
//! Invariant: if several nodes try to bootstrap at once, only one can get all the promises that it
//! needs.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::timeouts;
use quorate_raft::replica::settings::AdoptedSettings;
use quorate_raft::replica::shared::Replica;
use quorate_raft::replica::wire::Answer;
use tokio::time::Instant;

/// How long a promise to an initiator that has gone silent is kept.
const PROMISE_TTL: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(2);

#[derive(Clone, Copy, Debug)]
struct Promise {
    initiator: NodeId,
    formation: FormationId,
    at: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct BootstrapPromise(Mutex<Option<Promise>>);

impl BootstrapPromise {
    /// Promises to join `formation` with the initiator's `settings`, unless this node has promised
    /// or joined another.
    pub(crate) fn promise(
        &self,
        replica: &Replica,
        initiator: NodeId,
        formation: FormationId,
        settings: AdoptedSettings,
    ) -> Answer {
        if !settings.is_valid() {
            return Answer::Refused { reason: "its settings cannot be used".to_owned() };
        }
        let mut promise = self.0.lock();
        // An expired promise still binds a node with log entries, because that cluster has begun.
        let is_free = promise.is_none_or(|it| {
            it.formation == formation
                || (it.at.elapsed() > PROMISE_TTL && replica.log.size().0 == 0)
        });
        let empty = replica.lock_if_empty();
        if !is_free || empty.is_none() && !replica.links.is_formation(formation) {
            return Answer::Refused { reason: "promised to another formation".to_owned() };
        }
        *promise = Some(Promise { initiator, formation, at: Instant::now() });
        // This node may already lead when a repeated request arrives. Entering again would reset
        // the commit index that its reads must wait for.
        if !replica.links.is_formation(formation) {
            replica.enter(formation, settings);
        }
        Answer::Done
    }

    /// Releases the promise, unless this node's log already has entries.
    pub(crate) fn withdraw(&self, replica: &Replica, formation: FormationId) -> Answer {
        let mut promise = self.0.lock();
        let is_held = promise.is_some_and(|it| it.formation == formation);
        if is_held && replica.log.size().0 == 0 {
            *promise = None;
            // The node may have joined a cluster since it promised.
            if let Some(_empty) = replica.lock_if_empty()
                && replica.links.is_formation(formation)
            {
                replica.links.set_formation(FormationId::NONE);
                replica.publish_settings();
            }
        }
        Answer::Done
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Returns the initiator that holds the promise, unless it has expired.
    pub(crate) fn holder(&self) -> Option<NodeId> {
        self.0.lock().filter(|it| it.at.elapsed() <= PROMISE_TTL).map(|it| it.initiator)
    }
}
