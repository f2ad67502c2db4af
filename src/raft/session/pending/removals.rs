//! Tells `failed_removals.rs` what becomes of each removal and bind, in the order of the writes.
//!
//! A removal that may be in a log is sent again until its session ends, so it counts as failed only
//! then. Invariant: the node's own removal of a value never follows a later bind of that value.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_base::ids::SessionId;
use quorate_base::ordered::OrdSet;
use quorate_data::command::users::Caller;
use quorate_data::command::{Reply, Request};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Inner, PendingWrites};
use crate::session::batch::{PendingBatch, ReplyReceiver, Submission, combine};
use crate::session::failed_removals::{FailedRemovals, collect_binds};
use crate::session::lost_bindings::BoundItem;
use crate::session::removals::{Filter, Target};

/// Records the removals of `batch`. With `now`, only those that must no longer be sent.
pub(super) fn record(failed: &mut FailedRemovals, batch: &PendingBatch, now: Option<Instant>) {
    for (share, range) in batch.parts() {
        // A share that was merged with its neighbour has no guard of its own.
        let is_trusted = share.caller.as_ref().is_none_or(Caller::is_default);
        if is_trusted && now.is_none_or(|now| share.is_void(now)) {
            failed.record(share.number, &batch.requests[range], &[]);
        }
    }
}

impl Inner {
    /// Records an applied batch. `replies` is empty if they are no longer known.
    pub(super) fn record_applied(&mut self, batch: &PendingBatch, replies: &[Reply]) {
        // A removal misses a value that is hidden, although it succeeds.
        let has_hidden = self.lost_bindings.is_hidden;
        let last_before_show = self.lost_bindings.last_before_show;
        let may_miss = |number| has_hidden || (1..=last_before_show).contains(&number);
        let failed = &mut self.lost_bindings.failed_removals;
        if failed.is_empty() && !batch.shares.iter().any(|share| may_miss(share.number)) {
            return;
        }
        for (share, range) in batch.parts() {
            let requests = &batch.requests[range.clone()];
            let replies = replies.get(range).unwrap_or_default();
            if may_miss(share.number) {
                failed.record(share.number, requests, replies);
            }
            failed.record_binds(share.number, requests, replies);
        }
    }

    /// Drops the hidden items whose removal is on its way, and would come before their restore.
    ///
    /// Only its reply shows whether a removal with a guard or a watch counts. Such an item is
    /// restored, and `record_applied` then has it removed again.
    pub(super) fn drop_hidden_under_removal(&mut self) {
        let mut pending = FailedRemovals::default();
        self.batches.iter().for_each(|batch| record(&mut pending, batch, None));
        self.lost_bindings.drop_withdrawn(Some(&pending));
    }

    /// Records that the pending submissions are ahead of the restore of hidden items.
    pub(super) fn mark_end_of_hiding(&mut self) {
        let shares = self.batches.iter().flat_map(|batch| &batch.shares);
        let last = shares.map(|share| share.number).max().unwrap_or(0);
        self.lost_bindings.last_before_show = self.lost_bindings.last_before_show.max(last);
    }

    /// Returns the targets that unapplied batches may bind.
    fn pending_binds(&self) -> OrdSet<Target> {
        let mut targets = OrdSet::new();
        self.batches.iter().for_each(|batch| collect_binds(&batch.requests, &mut targets));
        targets
    }

    fn is_open(&self, session: SessionId) -> bool {
        self.session == Some(session) && !self.is_session_lost && !self.is_id_stale
    }
}

impl PendingWrites {
    /// Returns the number for a submission that is queued now.
    pub fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Records the removals of a submission that has failed before it became part of a batch.
    pub fn record_failed(&self, number: u64, requests: &[Request]) {
        self.inner.lock().lost_bindings.failed_removals.record(number, requests, &[]);
    }

    /// Records a removal that has failed before its command was known.
    pub fn withdraw(&self, target: &Target, filter: Filter) {
        let order = (self.next_number(), 0);
        self.inner.lock().lost_bindings.failed_removals.add(target, Some(filter), order);
    }

    /// Waits until a failed removal is recorded, unless one was since the last call.
    pub async fn removal_failed(&self) {
        let added = Arc::clone(&self.inner.lock().lost_bindings.failed_removals.added);
        added.notified().await;
    }

    /// Marks the failed removals so far. Returns whether one is new, or `None` if there are none.
    pub fn mark_removals(&self) -> Option<bool> {
        let failed = &mut self.inner.lock().lost_bindings.failed_removals;
        (!failed.is_empty()).then(|| failed.mark())
    }

    /// If there are many, forgets the marked removals that concern no bound value. Needs no leader.
    ///
    /// `owned` returns the session that is open in this node's state, with its values. It is called
    /// last, because a value passes from a batch into the state.
    pub fn prune_removals(&self, owned: &dyn Fn() -> Option<(SessionId, Vec<BoundItem>)>) {
        let inner = self.inner.lock();
        if !inner.lost_bindings.failed_removals.is_large() {
            return;
        }
        let target = |(_, item): &BoundItem| Target::of(item);
        let mut bound = inner.pending_binds();
        bound.extend(inner.lost_bindings.waiting().map(target));
        let session = inner.session;
        let is_complete = inner.lost_bindings.has_all_but(None);
        let needs_only_own = inner.lost_bindings.has_all_but(session);
        drop(inner);
        match owned() {
            _ if is_complete => {}
            Some((open, items)) if needs_only_own && session == Some(open) => {
                bound.extend(items.iter().map(target));
            }
            _ => return,
        }
        self.inner.lock().lost_bindings.failed_removals.prune(&bound);
    }

    /// Returns the withdrawn ones of `owned`, and forgets the other marked removals. Returns `None`
    /// if `session` has ended. A write that was submitted after the mark must have been applied.
    pub fn withdrawn(&self, session: SessionId, owned: Vec<BoundItem>) -> Option<Vec<BoundItem>> {
        let mut inner = self.inner.lock();
        inner.is_open(session).then(|| {
            inner.lost_bindings.drop_withdrawn(None);
            inner.lost_bindings.failed_removals.narrow(owned)
        })
    }

    /// Keeps the `items` that are still withdrawn, and sends the requests that `build` makes for
    /// them, ahead of all later binds. Returns `None` if there is nothing to send.
    pub fn remove_withdrawn(
        &self,
        session: SessionId,
        items: &mut Vec<BoundItem>,
        build: &dyn Fn(&[BoundItem]) -> Vec<Request>,
        deadline: Instant,
    ) -> Option<ReplyReceiver> {
        let mut inner = self.inner.lock();
        let binds = inner.pending_binds();
        items.retain(|(_, item)| {
            let target = Target::of(item);
            let may_be_bound = binds.contains(&target) || binds.contains(&target.whole_key());
            !may_be_bound && inner.lost_bindings.failed_removals.is_to_remove(item)
        });
        if items.is_empty() || !inner.is_open(session) {
            return None;
        }
        let (done, replies) = oneshot::channel();
        let submission = Submission {
            number: 0,
            requests: build(items),
            bytes: 0,
            deadline,
            sequence: None,
            done,
        };
        let (requests, shares) = combine(vec![submission]);
        let restores = Vec::new();
        let batch =
            PendingBatch { requests, shares, is_sent: false, may_be_logged: false, restores };
        inner.batches.push_back(batch);
        inner.next_serial = inner.next_serial.saturating_add(1);
        inner.is_resend_due = true;
        self.changed.notify_one();
        Some(replies)
    }

    /// Forgets the removals of `items`, which [`Self::remove_withdrawn`] has carried out.
    pub fn forget_removals(&self, items: &[BoundItem]) {
        self.inner.lock().lost_bindings.failed_removals.forget(items);
    }
}
