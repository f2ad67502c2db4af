//! Runs a leader's work for the store, for as long as it leads.
//!
//! Renewals, uploads, pruning and pledges run side by side, so that a slow request of one delays no
//! other. Invariant: only these tasks change the attachment, one change at a time.

use std::sync::Arc;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::head::{Chain, Head};
use super::shared::FleetStore;
use super::{renewal, roll, upload};
use crate::base::ids::FormationId;
use crate::base::time::{beat, timeouts};
use crate::data::command::Action;
use crate::data::command::entry::Attachment;
use crate::disk::object_store::Error;
use crate::raft::replica::raft::Vote;

/// One leadership of this node.
pub(super) struct Term {
    pub(super) store: Arc<FleetStore>,
    pub(super) address: String,
    pub(super) formation: FormationId,
    pub(super) vote: Vote,
    /// The last head that the store has confirmed to this leader.
    pub(super) written: watch::Sender<Option<Arc<Head>>>,
    /// The newest chain whose objects are stored. The next head names it.
    pub(super) uploaded: Mutex<Option<Chain>>,
    /// Why the last upload or the last pruning failed.
    pub(super) upload_failure: Mutex<Option<String>>,
    pub(super) prune_failure: Mutex<Option<String>>,
    pub(super) wake_renewal: Notify,
    pub(super) wake_upload: Notify,
    edit_lock: tokio::sync::Mutex<()>,
}

pub(super) fn no_majority() -> Error {
    Error::Failed("no majority confirms the leader".to_owned())
}

impl Term {
    fn begin(store: &Arc<FleetStore>) -> Option<Self> {
        let term = Self {
            store: Arc::clone(store),
            address: store.address()?,
            formation: store.replica.links.formation(),
            vote: store.replica.log.vote()?,
            written: watch::Sender::default(),
            uploaded: Mutex::default(),
            upload_failure: Mutex::default(),
            prune_failure: Mutex::default(),
            wake_renewal: Notify::new(),
            wake_upload: Notify::new(),
            edit_lock: tokio::sync::Mutex::default(),
        };
        (term.is_current() && store.replica.has_applied_term()).then_some(term)
    }

    pub(super) fn is_current(&self) -> bool {
        let replica = &self.store.replica;
        replica.is_leader()
            && replica.log.vote() == Some(self.vote)
            && replica.links.is_formation(self.formation)
            && self.store.address().as_ref() == Some(&self.address)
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

/// Runs until the node is dropped.
pub(crate) async fn run(store: &Arc<FleetStore>) {
    loop {
        beat::next(timeouts::POLL_INTERVAL).await;
        let Some(term) = Term::begin(store) else { continue };
        let ended = async {
            while term.is_current() {
                beat::next(timeouts::POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = ended => {}
            () = roll::run(&term).boxed() => {}
            () = renewal::run(&term).boxed() => {}
            () = upload::run(&term).boxed() => {}
            () = upload::prune(&term).boxed() => {}
        }
        *store.permit().stored_index.lock() = None;
    }
}
