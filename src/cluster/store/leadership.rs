//! Starts the leader's tasks for the object store when this node is elected, and stops them when it
//! no longer leads.
//!
//! The tasks renew the lease, upload the log, check the stored copy, delete old objects, and keep
//! the cluster serving during an outage of the store. They run side by side, so that a slow request
//! of one delays no other. Invariant: only these tasks change the store's record in the replicated
//! state (the *attachment*), one change at a time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::{beat, timeouts};
use quorate_data::command::Action;
use quorate_data::command::entry::Attachment;
use quorate_disk::object_store::Error;
use quorate_raft::replica::raft::Vote;
use quorate_raft::replica::wire::{StoreFailure, Stored};
use tokio::sync::{Notify, watch};

use super::head::{Chain, Head, Run};
use super::shared::FleetStore;
use super::successor::Notice;
use super::{access, addresses, audit, outage, renewal, successor, upload};

/// A renewal that takes longer counts as late.
const RENEWAL_TIME: Duration = Duration::from_millis(750);

/// One leadership of this node.
pub(super) struct Leadership {
    pub(super) store: Arc<FleetStore>,
    pub(super) address: String,
    pub(super) formation: FormationId,
    pub(super) vote: Vote,
    /// The last head that the store has confirmed to this leader.
    pub(super) written: watch::Sender<Option<Arc<Head>>>,
    /// The head that its last attempt to renew has started from.
    pub(super) found: Mutex<Option<Arc<Head>>>,
    /// The newest chain whose objects are stored. The next head names it.
    pub(super) uploaded: Mutex<Option<Chain>>,
    /// When the first attempt since the last confirmed renewal began.
    pub(super) renewing_since: Mutex<Option<Duration>>,
    /// The end of the permit that the last renewal has earned.
    pub(super) renewed_until: Mutex<Duration>,
    /// On the last node, the index after which the log has no write.
    pub(super) closed_at: Mutex<Option<u64>>,
    /// The snapshot of a chain that has passed a check since then.
    pub(super) passed: Mutex<Option<Run>>,
    /// The last notice of a node that waits for the lease, and a node whose notices do not count.
    pub(super) successor: Mutex<Option<Notice>>,
    pub(super) dismissed: Mutex<Option<NodeId>>,
    /// Why the last upload, check or pruning failed.
    pub(super) upload_failure: Mutex<Option<StoreFailure>>,
    pub(super) audit_failure: Mutex<Option<StoreFailure>>,
    pub(super) prune_failure: Mutex<Option<StoreFailure>>,
    pub(super) wake_renewal: Notify,
    pub(super) wake_upload: Notify,
    edit_lock: tokio::sync::Mutex<()>,
}

pub(super) fn no_majority() -> Error {
    Error::Failed("no majority confirms the leader".to_owned())
}

impl Leadership {
    fn begin(store: &Arc<FleetStore>) -> Option<Self> {
        let leadership = Self {
            store: Arc::clone(store),
            address: store.address()?,
            formation: store.replica.links.formation(),
            vote: store.replica.log.vote()?,
            written: watch::Sender::default(),
            found: Mutex::default(),
            uploaded: Mutex::default(),
            renewing_since: Mutex::default(),
            renewed_until: Mutex::default(),
            closed_at: Mutex::default(),
            passed: Mutex::default(),
            successor: Mutex::default(),
            dismissed: Mutex::default(),
            upload_failure: Mutex::default(),
            audit_failure: Mutex::default(),
            prune_failure: Mutex::default(),
            wake_renewal: Notify::new(),
            wake_upload: Notify::new(),
            edit_lock: tokio::sync::Mutex::default(),
        };
        (leadership.is_current() && store.replica.has_applied_term()).then_some(leadership)
    }

    pub(super) fn is_current(&self) -> bool {
        let replica = &self.store.replica;
        replica.is_leader()
            && !self.store.notes.lock().is_resume_due
            && replica.log.vote() == Some(self.vote)
            && replica.links.is_formation(self.formation)
            && self.store.address().as_ref() == Some(&self.address)
    }

    /// Returns the time between two renewals without new entries.
    pub(super) fn renewal_interval(&self) -> Duration {
        let store = &self.store;
        if store.permit().is_shut() || self.has_successor() {
            timeouts::UPKEEP_INTERVAL
        } else {
            store.idle_interval()
        }
    }

    pub(super) fn is_renewal_late(&self) -> bool {
        let now = self.store.replica.clock.elapsed();
        self.renewing_since.lock().is_some_and(|start| now >= start + RENEWAL_TIME)
    }

    /// Returns the snapshot of the last confirmed head.
    pub(super) fn stored_snapshot(&self) -> Option<Run> {
        self.written.borrow().as_ref().map(|it| it.chain.snapshot)
    }

    /// Returns `true` if the last node has stopped serving, and objects of `chain` have its writes.
    pub(super) fn has_last_write(&self, chain: &Chain) -> bool {
        chain.history.formation == self.formation
            && chain.extension.inline.is_none()
            && self.closed_at.lock().is_some_and(|index| chain.position.index >= index)
    }

    /// Returns why an upload, a check or the pruning fails.
    pub(super) fn failure(&self) -> Option<StoreFailure> {
        let failures = [&self.upload_failure, &self.audit_failure, &self.prune_failure];
        failures.iter().find_map(|it| it.lock().clone())
    }

    /// Has a majority confirm this leader, and applies all that was committed. Returns that index.
    pub(super) async fn confirm(&self) -> Result<u64, Error> {
        let index =
            self.store.requests.index_by_majority().boxed().await.ok_or_else(no_majority)?;
        let mut applied = self.store.replica.state.applied();
        let is_applied = applied.wait_for(|it| *it >= index).await.is_ok();
        (is_applied && self.is_current()).then_some(index).ok_or_else(no_majority)
    }

    /// Changes the attachment through the log, in this term or not at all.
    ///
    /// There is no timeout, because a change that was still on its way could undo the next one.
    pub(super) async fn edit(
        &self,
        change: &(dyn Fn(&mut Option<Attachment>) + Sync),
    ) -> Result<(), Error> {
        let _guard = self.edit_lock.lock().await;
        let before = self.store.permit().attachment().as_deref().cloned();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(());
        }
        tracing::debug!(?after, "changing the store's attachment");
        let proposal = self.store.requests.propose_as(self.vote, Action::set_store(after));
        (self.is_current() && proposal.boxed().await).then_some(()).ok_or_else(no_majority)
    }
}

/// Ends the pause of a hand-over. No leadership may be running, because one that has closed the log
/// would release the head again while this node serves.
fn resume_if_due(store: &FleetStore) {
    let mut notes = store.notes.lock();
    if std::mem::take(&mut notes.is_resume_due) && !store.voters.is_departing() {
        notes.is_flushed = false;
        store.permit().set_paused(false);
    }
}

/// Runs until the node is dropped.
pub(crate) async fn run(store: &Arc<FleetStore>) {
    let mut applied = store.replica.state.applied();
    loop {
        // After an acquisition, players wait for the first renewal, which needs the leader's first
        // entry.
        let may_lead = store.replica.is_leader() || !store.requests.observers.has_live_leader();
        tokio::select! {
            biased;
            () = beat::next(timeouts::POLL_INTERVAL) => {}
            Ok(()) = applied.changed(), if may_lead && store.address().is_some() => {}
        }
        resume_if_due(store);
        let Some(leadership) = Leadership::begin(store) else { continue };
        let ended = async {
            while leadership.is_current() {
                beat::next(timeouts::POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = ended => {}
            () = outage::run(&leadership).boxed() => {}
            () = renewal::run(&leadership).boxed() => {}
            () = upload::run(&leadership).boxed() => {}
            () = upload::prune(&leadership).boxed() => {}
            () = audit::run(&leadership).boxed() => {}
            () = successor::watch(&leadership).boxed() => {}
            () = access::pass_lead_if_refused(store).boxed() => {}
            () = addresses::share(&leadership).boxed() => {}
        }
        *store.permit().stored_index.lock() = None;
        // The store may have lost the head.
        store.notes.lock().state.stored = Stored::Unconfirmed;
        store.demand_changed.send_replace(());
    }
}
