//! This node's unanswered requests to the replicated state.
//!
//! Holds the pending batches and the blocked clients. The pending serials are consecutive and end
//! before `next_serial`.
//!
//! A reply never crosses the network. Every replica applies every entry anyway, so this node
//! produces the replies of its own callers when it applies their entry. A reply then cannot reach
//! another caller, and a later read here sees the write. The price is that a follower must hear of
//! the commit before it can reply.

mod direct;
mod removals;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId, SessionId, WaitId};
use quorate_base::ordered::OrdMap;
use quorate_data::command::{Reply, Request};
use quorate_data::keyspace::{Event, Excerpt, Outcome};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use super::batch::{ForwardedBatch, PendingBatch, ReplyReceiver, ReplySender, Submission, combine};
use super::clients::Clients;
use super::lost_bindings::{BoundItem, LostBindings, Renewal};
use super::notices::{Notice, NoticeSender};
use super::progress::WriteIndex;
use super::receipts::Receipts;
use crate::error::Error;

#[derive(Debug)]
struct Inner {
    node: NodeId,
    session: Option<SessionId>,
    /// The session that the leader has opened, before this node has applied it.
    announced: Option<SessionId>,
    nonce: u64,
    next_serial: u64,
    batches: VecDeque<PendingBatch>,
    /// The stream to the leader, while callers may use it themselves; see `direct.rs`.
    direct: Option<mpsc::Sender<ForwardedBatch>>,
    /// Whether the writer has submissions that may wait for the end of a batch.
    has_backlog: bool,
    /// The last batch that was known to be committed before it was applied.
    committed: Option<(SessionId, u64)>,
    /// When a batch last had several callers, or was added before an earlier one had ended.
    overlapped_at: Option<Instant>,
    /// Reply senders of the clients blocked on a list.
    blocked: OrdMap<WaitId, ReplySender>,
    /// The matching receivers, until the callers take them.
    receivers: OrdMap<WaitId, ReplyReceiver>,
    /// The session has ended or was never known; a new one is needed.
    is_session_lost: bool,
    /// A snapshot lacks the session. In another formation, its id may belong to another node.
    is_id_stale: bool,
    /// A batch was applied out of order, so all batches must be resent.
    is_resend_due: bool,
    /// The node is stopping and needs no new session.
    is_retired: bool,
    lost_bindings: LostBindings,
    clients: Clients,
    receipts: Receipts,
    /// Maximum size of a batch that restores bound state.
    restore_bytes_max: usize,
    notices: NoticeSender,
}

/// The requests in flight. The writer adds them, and the apply task completes them.
#[derive(Debug)]
pub struct PendingWrites {
    inner: Mutex<Inner>,
    next_number: AtomicU64,
    /// Wakes the writer.
    pub(crate) changed: Notify,
    /// The index of this node's last write.
    pub written: WriteIndex,
    /// Delivery outcomes of blocking pops.
    pub receipts: Receipts,
}

fn restore_batch((request, restores): (Request, Vec<BoundItem>)) -> PendingBatch {
    let requests = [request].into();
    let shares = Vec::new();
    PendingBatch { requests, shares, is_sent: false, may_be_logged: false, restores }
}

impl Inner {
    fn first_serial(&self) -> u64 {
        self.next_serial.saturating_sub(self.batches.len() as u64)
    }

    fn position_of(&self, serial: u64) -> Option<usize> {
        usize::try_from(serial.checked_sub(self.first_serial())?).ok()
    }

    fn is_first(&self, session: SessionId, serial: u64) -> bool {
        self.session == Some(session) && self.first_serial() == serial
    }

    fn add(&mut self, session: SessionId, submissions: Vec<Submission>) -> ForwardedBatch {
        debug_assert!(self.first_serial() > 0, "each pending batch must have its own serial");
        if submissions.len() > 1 || !self.batches.is_empty() {
            self.overlapped_at = Some(Instant::now());
        }
        let (requests, shares) = combine(submissions);
        self.batches.push_back(PendingBatch {
            requests: Arc::clone(&requests),
            shares,
            is_sent: true,
            may_be_logged: false,
            restores: Vec::new(),
        });
        let serial = self.next_serial;
        self.next_serial = self.next_serial.saturating_add(1);
        // Lets the state drop the stored replies of all earlier serials.
        let acknowledged = self.first_serial().saturating_sub(1);
        ForwardedBatch { session, serial, acknowledged, requests }
    }

    /// Starts a session. Batches that restore bound state go before those left from the last one.
    fn begin(&mut self, session: SessionId) {
        self.session = Some(session);
        self.lost_bindings.session_opened(session);
        let plan =
            self.lost_bindings.plan(|client| self.clients.is_bound(client), self.restore_bytes_max);
        for batch in plan.into_iter().rev().map(restore_batch) {
            self.batches.push_front(batch);
        }
        self.notify_renewal();
        self.next_serial = (self.batches.len() as u64).saturating_add(1);
        self.is_resend_due = !self.batches.is_empty();
    }

    fn notify_renewal(&mut self) {
        let renewal = self.session.and_then(|new| Some((new, self.lost_bindings.take_renewal()?)));
        if let Some((new, Renewal { old, restored, lost })) = renewal {
            tracing::info!(%old, %new, restored, lost = lost.len(), "put back what was bound");
            self.notices.put(Notice::SessionRenewed { old, new, restored, lost });
        }
    }

    /// Records and reports the bound state that an entry has removed.
    fn record_lost_bindings(&mut self, outcome: &mut Outcome) {
        let ended = match &outcome.event {
            Event::Expired { session, node } => Some((*session, *node)),
            Event::Opened { replaced, node, .. } => replaced.map(|session| (session, *node)),
            Event::Replied { session, serial, .. } => {
                self.lost_bindings.batch_applied(*session, *serial);
                None
            }
            Event::Stale { .. } | Event::Gap { .. } | Event::NoSession { .. } | Event::Nothing => {
                None
            }
        };
        if let Some((session, _)) = ended {
            self.lost_bindings.session_ended(session, &outcome.taken);
        }
        if !outcome.taken.is_empty() {
            let is_own = ended.is_some_and(|(_, node)| node == self.node);
            self.notices.put(Notice::Taken {
                ended,
                is_own,
                taken: std::mem::take(&mut outcome.taken),
            });
        }
    }

    /// Removes the first batch and sends each caller its replies.
    fn complete_first(&mut self, replies: &[Reply]) {
        let Some(batch) = self.batches.pop_front() else {
            return;
        };
        self.record_applied(&batch, replies);
        if !batch.restores.is_empty() {
            self.lost_bindings.record_replies(batch.restores, replies);
            return self.notify_renewal();
        }
        let mut rest = replies;
        for mut share in batch.shares {
            let (head, others) = rest.split_at(share.count.min(rest.len()));
            rest = others;
            let wait =
                if let Some(Reply::Blocked(wait)) = head.last() { Some(*wait) } else { None };
            if let Some(wait) = wait {
                let (sender, receiver) = oneshot::channel();
                self.blocked.insert(wait, sender);
                self.receivers.insert(wait, receiver);
            }
            // If the caller is gone, abandon its wait so that another client gets the element.
            let is_gone = !share.reply(head);
            if let Some(wait) = wait.filter(|_| is_gone) {
                self.blocked.remove(&wait);
                self.receivers.remove(&wait);
                self.receipts.abandon(wait);
            }
        }
    }

    fn fail_first(&mut self, error: &Error) {
        if self.batches.front().is_some_and(|batch| !batch.restores.is_empty()) {
            // The restore was applied, but its replies are no longer known.
            return self.complete_first(&[]);
        }
        if let Some(mut batch) = self.batches.pop_front() {
            self.record_applied(&batch, &[]);
            batch.fail(error);
        }
    }
}

impl PendingWrites {
    pub fn new(
        node: NodeId,
        clients: Clients,
        restore_bytes_max: usize,
        notices: NoticeSender,
    ) -> Self {
        let receipts = Receipts::default();
        let inner = Inner {
            node,
            session: None,
            announced: None,
            nonce: 0,
            next_serial: 0,
            batches: VecDeque::new(),
            direct: None,
            has_backlog: false,
            committed: None,
            overlapped_at: None,
            blocked: OrdMap::new(),
            receivers: OrdMap::new(),
            is_session_lost: false,
            is_id_stale: false,
            is_resend_due: false,
            is_retired: false,
            lost_bindings: LostBindings::default(),
            clients,
            receipts: receipts.clone(),
            restore_bytes_max,
            notices,
        };
        Self {
            inner: Mutex::new(inner),
            next_number: AtomicU64::new(1),
            changed: Notify::new(),
            written: WriteIndex::default(),
            receipts,
        }
    }

    /// Drops the current session and expects the next to open with `nonce`.
    ///
    /// Batches that may be in a log fail with `Unknown`, as serials deduplicate only within a
    /// session. Other batches move to the next session. Blocked clients must resubmit.
    pub fn begin_session(&self, nonce: u64) {
        let mut inner = self.inner.lock();
        inner.nonce = nonce;
        let first = inner.first_serial();
        let lost = inner.session.take();
        if let Some(session) = lost {
            inner.lost_bindings.session_lost(session);
            if !inner.is_retired {
                inner.notices.put(Notice::SessionLost { session });
            }
        }
        inner.announced = None;
        inner.is_session_lost = false;
        inner.is_id_stale = false;
        let batches = std::mem::take(&mut inner.batches);
        for (mut batch, serial) in batches.into_iter().zip(first..) {
            if !batch.restores.is_empty() {
                let items = std::mem::take(&mut batch.restores);
                match lost.filter(|_| batch.may_have_effect()) {
                    Some(session) => inner.lost_bindings.add_unconfirmed(session, serial, items),
                    None => inner.lost_bindings.requeue(items),
                }
            } else if batch.may_have_effect() || batch.removes_withdrawn() {
                removals::record(&mut inner.lost_bindings.failed_removals, &batch, None);
                batch.fail(&Error::Unknown);
            } else {
                inner.batches.push_back(batch);
            }
        }
        for done in std::mem::take(&mut inner.blocked).into_values() {
            let _gone = done.send(Err(Error::SessionLost));
        }
    }

    /// Fails every waiting caller, after the writer has stopped. Only the writer enforces their
    /// deadlines, so they would otherwise wait for ever.
    pub fn fail_all(&self) {
        let mut inner = self.inner.lock();
        inner.direct = None;
        for batch in &mut inner.batches {
            batch.fail(&Error::Unknown);
        }
        for done in std::mem::take(&mut inner.blocked).into_values() {
            let _gone = done.send(Err(Error::Unknown));
        }
    }

    /// Returns the requests that `event` answers, as submitted: with scripts, not their effects.
    pub(crate) fn sent(&self, event: &Event) -> Option<Arc<[Request]>> {
        let Event::Replied { session, serial, .. } = event else { return None };
        let inner = self.inner.lock();
        let position = inner.position_of(*serial).filter(|_| inner.session == Some(*session))?;
        Some(Arc::clone(&inner.batches.get(position)?.requests))
    }

    /// Returns the nonce that identifies the current or requested session.
    pub(crate) fn nonce(&self) -> u64 {
        self.inner.lock().nonce
    }

    pub(crate) fn node(&self) -> NodeId {
        self.inner.lock().node
    }

    pub fn session(&self) -> Option<SessionId> {
        let inner = self.inner.lock();
        inner.session.filter(|_| !inner.is_id_stale)
    }

    /// Records the session that the leader reports as opened, unless `nonce` is outdated.
    pub fn announce_session(&self, nonce: u64, session: SessionId) {
        let mut inner = self.inner.lock();
        if inner.nonce == nonce {
            inner.announced = Some(session);
        }
    }

    pub fn forget_announced(&self) {
        self.inner.lock().announced = None;
    }

    /// The session that must be kept alive, applied here or not.
    pub fn known_session(&self) -> Option<SessionId> {
        let inner = self.inner.lock();
        inner.session.or(inner.announced).filter(|_| !inner.is_id_stale)
    }

    pub fn take_receiver(&self, wait: WaitId) -> Option<ReplyReceiver> {
        self.inner.lock().receivers.remove(&wait)
    }

    pub fn len(&self) -> usize {
        self.inner.lock().batches.len()
    }

    /// Returns the number of batches that still wait for their commit.
    pub(crate) fn uncommitted_len(&self) -> usize {
        let inner = self.inner.lock();
        let is_first = |(session, serial)| inner.is_first(session, serial);
        inner.batches.len().saturating_sub(inner.committed.is_some_and(is_first).into())
    }

    /// Notes that a batch is about to be applied. Returns `true` if that wakes the writer, whose
    /// backlog has waited for it.
    pub(crate) fn note_commit(&self, session: SessionId, serial: u64) -> bool {
        let mut inner = self.inner.lock();
        let is_awaited = inner.has_backlog && inner.is_first(session, serial);
        if is_awaited {
            inner.committed = Some((session, serial));
            drop(inner);
            self.changed.notify_one();
        }
        is_awaited
    }

    /// Sets whether the end of a batch wakes the writer. It must look at the batches afterwards.
    pub(crate) fn set_backlog(&self, has_backlog: bool) {
        self.inner.lock().has_backlog = has_backlog;
    }

    pub(crate) fn is_idle(&self) -> bool {
        let inner = self.inner.lock();
        inner.session.is_some() && inner.batches.is_empty() && !inner.is_session_lost
    }

    /// Completes the requests that entry `index` has answered. Must be called in log order.
    pub(crate) fn settle(&self, index: u64, mut outcome: Outcome) {
        let mut inner = self.inner.lock();
        let current = inner.session;
        inner.record_lost_bindings(&mut outcome);
        if inner.is_id_stale {
            return;
        }
        let changed = match outcome.event {
            Event::Opened { session, nonce, .. } if nonce == inner.nonce && current.is_none() => {
                inner.begin(session);
                true
            }
            // Another process of this node has replaced the session.
            Event::Opened { replaced, .. } if current.is_some() && replaced == current => {
                inner.is_session_lost = true;
                true
            }
            Event::Replied { session, serial, replies } if current == Some(session) => {
                // A resent batch can be logged twice. Its first copy has already completed it.
                if inner.position_of(serial) == Some(0) {
                    self.written.set(index);
                    inner.complete_first(&replies);
                }
                inner.has_backlog
            }
            Event::Stale { session, serial } if current == Some(session) => {
                if inner.position_of(serial) == Some(0) {
                    inner.fail_first(&Error::Unknown);
                }
                true
            }
            Event::Gap { session, .. } if current == Some(session) => {
                inner.is_resend_due = true;
                true
            }
            Event::NoSession { session, .. } | Event::Expired { session, .. }
                if current == Some(session) =>
            {
                inner.is_session_lost = true;
                true
            }
            Event::Opened { .. }
            | Event::Replied { .. }
            | Event::Stale { .. }
            | Event::Gap { .. }
            | Event::NoSession { .. }
            | Event::Expired { .. }
            | Event::Nothing => false,
        };
        for (wait, reply) in outcome.served {
            if let Some(done) = inner.blocked.remove(&wait) {
                self.written.set(index);
                let _gone = done.send(Ok(vec![reply]));
            }
        }
        drop(inner);
        if changed {
            self.changed.notify_one();
        }
    }

    /// Completes the requests that a snapshot at `index` covers, using the replies stored in it.
    ///
    /// This node never applies the skipped entries, so [`Self::settle`] cannot answer their
    /// callers. `before` and `now` are the state of its session on either side of the gap. A
    /// request whose reply is no longer stored fails with `Unknown`.
    pub(crate) fn settle_snapshot(&self, index: u64, before: &Excerpt, now: &Excerpt) {
        let mut inner = self.inner.lock();
        if !inner.batches.is_empty() || !inner.blocked.is_empty() {
            // The exact indexes of these writes are unknown, so use the upper bound.
            self.written.set(index);
        }
        inner.lost_bindings.apply_snapshot(before, now);
        // Compare the nonce too: another formation may have reused the session id.
        let open = now.session.as_ref().filter(|(_, it)| it.is_opened_by(inner.nonce));
        if let Some((id, _)) = open.filter(|_| inner.session.is_none()) {
            inner.begin(*id);
        }
        let Some(current) = inner.session else { return };
        let session = open.filter(|(id, _)| *id == current).map(|(_, session)| session);
        inner.is_id_stale = session.is_none();
        // After a recovery that has lost acknowledged batches, no later one could be applied.
        match session.filter(|it| it.last_serial().saturating_add(1) >= inner.first_serial()) {
            None => inner.is_session_lost = true,
            Some(session) => {
                while !inner.batches.is_empty() && inner.first_serial() <= session.last_serial() {
                    match session.replies_to(inner.first_serial()).cloned() {
                        Some(replies) => inner.complete_first(&replies),
                        None => inner.fail_first(&Error::Unknown),
                    }
                }
            }
        }
        let lost = |wait: &WaitId| !now.waits.contains(wait);
        let lost: Vec<_> = inner.blocked.keys().filter(|wait| lost(wait)).copied().collect();
        for wait in lost {
            if let Some(done) = inner.blocked.remove(&wait) {
                let served = session.and_then(|session| session.served(wait)).cloned();
                let _gone = done.send(served.map(|reply| vec![reply]).ok_or(Error::Unknown));
            }
        }
        drop(inner);
        self.changed.notify_one();
    }

    /// Combines submissions into a pending batch and returns it. Requires an open session.
    pub(crate) fn add(&self, submissions: Vec<Submission>) -> Option<ForwardedBatch> {
        let mut inner = self.inner.lock();
        let session = inner.session?;
        Some(inner.add(session, submissions))
    }

    /// Marks all pending batches as sent, and returns them in order.
    pub(crate) fn resend_all(&self) -> Vec<ForwardedBatch> {
        let mut inner = self.inner.lock();
        let Some(session) = inner.session.filter(|_| !inner.is_id_stale) else {
            return Vec::new();
        };
        let first = inner.first_serial();
        inner.is_resend_due = false;
        let outgoing = inner.batches.iter_mut().zip(first..).map(|(batch, serial)| {
            // The leader may refuse this copy and still have the previous one in its log.
            batch.may_be_logged |= batch.is_sent;
            batch.is_sent = true;
            ForwardedBatch {
                session,
                serial,
                acknowledged: first.saturating_sub(1),
                requests: Arc::clone(&batch.requests),
            }
        });
        outgoing.collect()
    }

    /// Handles the end of the leader stream. Batches sent on it may be in the log, except from
    /// `refused_from` on: those were refused, or have no effect because an earlier one is missing.
    pub(crate) fn stream_closed(&self, refused_from: Option<u64>) {
        let mut inner = self.inner.lock();
        let first = inner.first_serial();
        for (batch, serial) in inner.batches.iter_mut().zip(first..) {
            let is_refused = refused_from.is_some_and(|from| serial >= from);
            batch.may_be_logged |= batch.is_sent && !is_refused;
            batch.is_sent = false;
        }
    }

    /// Fails callers whose deadline has passed. If their batch cannot be in any log, also removes
    /// their requests, so that these never take effect. Other batches must be resent unchanged.
    pub(crate) fn expire(&self, now: Instant) {
        let inner = &mut *self.inner.lock();
        let is_late = |batch: &&mut PendingBatch| batch.shares.iter().any(|it| it.is_void(now));
        for batch in inner.batches.iter_mut().filter(is_late) {
            if batch.may_have_effect() {
                let late = batch.shares.iter_mut().filter(|share| share.deadline <= now);
                for done in late.filter_map(|share| share.done.take()) {
                    // The caller may have been cancelled.
                    let _gone = done.send(Err(Error::Unknown));
                }
            } else {
                removals::record(&mut inner.lost_bindings.failed_removals, batch, Some(now));
                batch.remove_expired(now);
            }
        }
    }

    /// Forgets what holds only within one formation.
    pub(crate) fn leave_formation(&self) {
        self.written.set(0);
        let mut inner = self.inner.lock();
        inner.announced = None;
        inner.lost_bindings.has_left_formation = true;
    }

    /// Records what this node owned in `formation`, which it leaves for another branch.
    pub fn branch_off(&self, formation: FormationId, excerpt: &Excerpt) {
        self.inner.lock().lost_bindings.inheritance.branch_off(formation, excerpt);
    }

    /// Records that this node enters `formation` from another branch.
    pub fn return_to(&self, formation: FormationId) {
        self.inner.lock().lost_bindings.inheritance.return_to(formation);
    }

    pub(crate) fn unproven_sessions(&self) -> Vec<SessionId> {
        self.inner.lock().lost_bindings.unproven()
    }

    /// Records the fingerprints of the values that a lost session owned at its end.
    pub(crate) fn prove_owned(&self, session: SessionId, owned: Vec<u64>) {
        self.inner.lock().lost_bindings.prove(session, owned);
    }

    pub(crate) fn take_resend(&self) -> bool {
        std::mem::take(&mut self.inner.lock().is_resend_due)
    }

    /// Marks `session` as lost, because the leader does not know it.
    pub(crate) fn lose_session(&self, session: SessionId) {
        let mut inner = self.inner.lock();
        inner.is_session_lost |= inner.session.or(inner.announced) == Some(session);
        drop(inner);
        self.changed.notify_one();
    }

    /// Drops the session, withholding the node's bound state until [`Self::show_bound`]. Returns
    /// `false` if that state is already hidden or there is no session.
    pub fn hide_bound(&self) -> bool {
        let mut inner = self.inner.lock();
        if inner.session.is_none() || std::mem::replace(&mut inner.lost_bindings.is_hidden, true) {
            return false;
        }
        inner.is_session_lost = true;
        self.changed.notify_one();
        true
    }

    /// Restores the hidden state. Returns `false` if it was not hidden.
    pub fn show_bound(&self) -> bool {
        let inner = &mut *self.inner.lock();
        let was_hidden = std::mem::take(&mut inner.lost_bindings.is_hidden);
        if was_hidden {
            inner.mark_end_of_hiding();
        }
        // Without a live session, the next one restores the state when it opens.
        if was_hidden && inner.session.is_some() && !inner.is_session_lost {
            inner.drop_hidden_under_removal();
            let plan = inner.lost_bindings.plan_hidden(inner.restore_bytes_max);
            inner.next_serial = inner.next_serial.saturating_add(plan.len() as u64);
            inner.batches.extend(plan.into_iter().map(restore_batch));
            inner.is_resend_due = true;
            inner.notify_renewal();
            self.changed.notify_one();
        }
        was_hidden
    }

    /// Returns `true` if the session must be dropped. A node that shuts down ends its session on
    /// purpose, and keeps the id unless that is stale.
    pub(crate) fn is_session_lost(&self) -> bool {
        let inner = self.inner.lock();
        inner.is_id_stale || (inner.is_session_lost && !inner.is_retired)
    }

    /// Stops opening new sessions, because the node is shutting down.
    pub fn retire(&self) {
        self.inner.lock().is_retired = true;
    }

    pub fn is_retired(&self) -> bool {
        self.inner.lock().is_retired
    }
}

#[cfg(test)]
mod tests;
