//! Lets a caller wait until its committed writes would survive the loss of a machine: they are on
//! two machines, or in the object store.
//!
//! A node has one request under way, whose answer serves all callers who came before it began.
//! `store/upload_on_demand.rs` answers it. Invariant: no wait succeeds across a recovery that may
//! lose writes.
//!
//! A follower asks its leader, and a light node asks its gateway. After an election, or a recovery
//! that loses nothing, the node asks again. After an acquisition of the store's lease or
//! `quorate recover`, the wait fails.
//!
//! A request fails if the store takes more than 5 s. Callers that can wait longer go on until the
//! leader reports that the store has their writes, or that it fails.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::ids::FormationId;
use quorate_base::time::timeouts;
use quorate_raft::replica::wire::Durability;
use tokio::time::{Instant, sleep, timeout};

use super::Consensus;
use super::store::upload_on_demand::STORE_TIMEOUT;

/// Long enough for the request that is under way, and for the caller's own.
const WAIT_MAX: Duration = STORE_TIMEOUT.saturating_mul(2).saturating_add(timeouts::CALL_TIMEOUT);
/// How long the reply to a write waits for a store that is slow, but does not fail.
const SLOW_WRITE_MAX: Duration = timeouts::TRANSFER_TIMEOUT;
const UPLOAD_CHECK_INTERVAL: Duration = timeouts::RETRY_INTERVAL;
/// With a store, a recovery that may lose writes skips at least this many epochs.
const LOSSY_EPOCHS_MIN: u64 = 10;

/// Why writes are not known to survive the loss of a machine. The message starts with a Redis-style
/// error code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DurableError {
    /// The store fails or is slow, for the given reason. The writes are in effect, and are uploaded
    /// when it works again.
    #[error("NOTSTORED the writes are in effect, but the store does not have them yet: {0}")]
    NotStored(String),
    /// The node has no leader, or other nodes have taken over. Check the writes, or repeat them.
    #[error("UNKNOWN this node has lost its leader; its last writes may have been undone")]
    Unconfirmed,
    /// One machine has most of the votes, and there is no store. Add a store, or machines.
    #[error(
        "NOTSTORED the writes are in effect, but would not survive the loss of a machine: one has most of the votes, and there is no store"
    )]
    NoStore,
}

/// The requests that this node makes for its callers.
#[derive(Debug, Default)]
pub(super) struct DurableRequests {
    begun: AtomicU64,
    /// The number, formation and answer of the last one. Locked while a request is under way.
    last: tokio::sync::Mutex<Option<(u64, FormationId, Durability)>>,
    /// When an answer last depended on the store.
    uploaded_at: Mutex<Option<Instant>>,
    warned_at: Mutex<Option<Instant>>,
}

/// Returns `true` if `later` has every write that `earlier` has acknowledged.
fn keeps_writes(later: FormationId, earlier: FormationId) -> bool {
    later == earlier
        || later.succeeds(earlier)
            && !later.is_recovered()
            && later.epoch - earlier.epoch < LOSSY_EPOCHS_MIN
}

impl Consensus {
    /// Returns the formation that answers this node's calls, in either role.
    pub fn serving_formation(&self) -> FormationId {
        self.shared.replica.serving_formation()
    }

    /// Returns `true` if [`Self::await_durable`] would depend on the store now.
    pub fn needs_upload(&self) -> bool {
        let uploaded_at = *self.durable_requests.uploaded_at.lock();
        self.shared.store.needs_upload()
            || self.is_light()
                && uploaded_at.is_some_and(|at| at.elapsed() < timeouts::TRANSFER_TIMEOUT)
    }

    /// Returns `false` if no reply to a write waits for the store. This is cheap.
    pub fn may_await_store(&self) -> bool {
        self.shared.store.may_delay_replies()
    }

    /// Returns `true` if the reply to a permanent write must wait for an upload now.
    pub fn must_await_store(&self) -> bool {
        self.may_await_store() && self.shared.store.is_in_use() && self.needs_upload()
    }

    /// Returns `true` if a permanent write would have to wait for a store that is down.
    pub fn has_store_outage(&self) -> bool {
        self.shared.store.has_outage() && self.must_await_store()
    }

    /// Waits until a permanent write that was submitted in the formation `since` may be acknowledged.
    /// A store that fails has the timeout of a request to recover.
    pub fn await_store(&self, since: FormationId) -> BoxFuture<'_, Result<(), DurableError>> {
        let since = if since.is_some() { since } else { self.serving_formation() };
        let deadline = self.deadline();
        let wait = async move {
            while self.must_await_store() {
                match self.await_slow_upload(since).await {
                    Err(DurableError::NotStored(_)) if Instant::now() < deadline => {
                        sleep(UPLOAD_CHECK_INTERVAL).await;
                    }
                    outcome => return outcome,
                }
            }
            Ok(())
        };
        let overdue = |_| Err(DurableError::NotStored("an upload takes too long".to_owned()));
        timeout(SLOW_WRITE_MAX, wait).map(move |it| it.unwrap_or_else(overdue)).boxed()
    }

    /// Waits until all that was committed, from the formation `since` on, is on two machines or in
    /// the store.
    pub async fn await_durable(&self, since: FormationId) -> Result<(), DurableError> {
        let store = &self.shared.store;
        let wait = async {
            loop {
                // Only its gateway can tell a light node without the setting that there is no store.
                if store.address().is_none() && !self.is_light() {
                    return store.has_spread_votes().then_some(()).ok_or(DurableError::NoStore);
                }
                let (formation, answer) = self.share_request().await;
                let is_kept = keeps_writes(formation, since);
                match answer {
                    Durability::NoLeader => sleep(timeouts::STEP_INTERVAL).await,
                    Durability::NoStore if is_kept || store.address().is_none() => {
                        return Err(DurableError::NoStore);
                    }
                    Durability::Committed | Durability::Stored if is_kept => return Ok(()),
                    Durability::NotStored(why) if is_kept => {
                        return Err(DurableError::NotStored(why));
                    }
                    Durability::Committed
                    | Durability::NoStore
                    | Durability::Stored
                    | Durability::NotStored(_) => {
                        return Err(DurableError::Unconfirmed);
                    }
                }
            }
        };
        timeout(WAIT_MAX, wait.boxed()).await.unwrap_or(Err(DurableError::Unconfirmed))
    }

    /// Like [`Self::await_durable`], but keeps waiting for a store that is only slow. Without a
    /// store, it succeeds even on one machine, whose journals are then all that can keep a write.
    pub fn await_slow_upload(&self, since: FormationId) -> BoxFuture<'_, Result<(), DurableError>> {
        Box::pin(async move {
            loop {
                if let Some(outcome) = self.await_slow_upload_once(since).await {
                    return outcome;
                }
            }
        })
    }

    /// Returns `None` if the formation changes meanwhile, because its indexes then mean nothing.
    async fn await_slow_upload_once(&self, since: FormationId) -> Option<Result<(), DurableError>> {
        let store = &self.shared.store;
        let formation = self.serving_formation();
        // Each new request would also ask for later writes, which a slow store never has.
        let mut target = None;
        let find_target = async {
            if self.needs_upload() {
                target = self.committed_index().await;
            }
            std::future::pending().await
        };
        let outcome = tokio::select! {
            biased;
            outcome = self.await_durable(since) => outcome,
            never = find_target => never,
        };
        match outcome {
            Err(DurableError::NotStored(_)) => {}
            Err(DurableError::Unconfirmed) => return Some(outcome),
            Ok(()) | Err(DurableError::NoStore) => return Some(Ok(())),
        }
        if target.is_none() {
            target = self.committed_index().await;
        }
        let Some(index) = target else { return Some(outcome) };
        while self.serving_formation() == formation {
            if store.has_stored((formation, index)).await {
                return Some(Ok(()));
            }
            if store.is_failing() {
                return Some(outcome);
            }
            sleep(UPLOAD_CHECK_INTERVAL).await;
        }
        None
    }

    pub fn is_store_failing(&self) -> bool {
        self.shared.store.is_failing()
    }

    /// Returns an index that covers all acknowledged writes, or `None` without a leader.
    async fn committed_index(&self) -> Option<u64> {
        self.confirm_read().await.ok()?;
        let mirrored = self.shared.replica.with_mirror(|it| it.index);
        Some(mirrored.unwrap_or_else(|| self.applied_index()))
    }

    /// Returns the answer to a request that began after this call, and its formation.
    async fn share_request(&self) -> (FormationId, Durability) {
        let requests = &self.durable_requests;
        let before = requests.begun.load(Ordering::SeqCst);
        let mut last = requests.last.lock().await;
        if let Some((number, formation, answer)) = &*last
            && *number > before
        {
            return (*formation, answer.clone());
        }
        let number = requests.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let formation = self.serving_formation();
        let mut answer = self.shared.store.secure(formation, true).boxed().await;
        if !formation.is_some() || formation != self.serving_formation() {
            answer = Durability::NoLeader;
        }
        self.record_durability(&answer);
        *last = Some((number, formation, answer.clone()));
        (formation, answer)
    }

    fn record_durability(&self, answer: &Durability) {
        let requests = &self.durable_requests;
        let uses_store = matches!(answer, Durability::Stored | Durability::NotStored(_));
        *requests.uploaded_at.lock() = uses_store.then(Instant::now);
        let mut warned_at = requests.warned_at.lock();
        if let Durability::NotStored(why) = answer
            && warned_at.is_none_or(|at| at.elapsed() >= timeouts::WARNING_INTERVAL)
        {
            *warned_at = Some(Instant::now());
            tracing::warn!(%why, "writes and saves are not confirmed, because they do not reach the store");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recovery_without_loss_keeps_a_wait_valid() {
        let first = FormationId::founded(1_000, 1);
        assert!(keeps_writes(first, first) && keeps_writes(first.next(2).next(3), first));
        let taken = FormationId { epoch: 1_001, ..first };
        let other = FormationId::founded(2_000, 1);
        for later in [taken, other, first.recovered(2), first.branch_off(1, 1 << 20)] {
            assert!(!keeps_writes(later, first), "{later}");
        }
    }
}
