//! Tracks until when this node may serve under its cluster's lease in the object store. Until that
//! time, its *permit*, no other side of a partition can serve.
//!
//! `cluster/store` obtains permits. Times are those of `Clock::elapsed`, which counts a suspend.
//! Without a store, the check of a permit is one atomic load.
//!
//! The leader of an attached cluster accepts a batch of writes or confirms a read only while it has
//! a permit for the attachment's permit id. That check only reads a clock. A call that has passed
//! it may be answered later, like any call with a slow reply. The leader's own entries, such as
//! changes of sessions, of voters and of the ticket list, need no permit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_data::command::entry::Attachment;
use tokio::sync::watch;

use super::shared::Replica;

#[derive(Debug, Default)]
struct Inner {
    attachment: Option<Arc<Attachment>>,
    /// The permit id of the last grant, and its end.
    granted: Option<(u64, Duration)>,
    /// The permit id under which this node has seen another tenure begin.
    revoked: Option<u64>,
    /// Until when no other node may get the permit; see `cluster/store/lone_holder.rs`.
    kept_until: Duration,
    /// Until when no other node may get a copy of the state, for the same reason.
    copy_kept_until: Duration,
    is_shut: bool,
    is_paused: bool,
}

impl Inner {
    const fn is_closed(&self) -> bool {
        self.is_shut || self.is_paused
    }

    fn id(&self) -> Option<u64> {
        self.attachment.as_ref().map(|it| it.permit_id)
    }

    fn end(&self) -> Option<Duration> {
        let (id, end) = self.granted?;
        (self.id() == Some(id) && self.revoked != Some(id)).then_some(end)
    }
}

#[derive(Debug, Default)]
pub struct ServingPermit {
    is_attached: AtomicBool,
    /// Whether the leader is uploading the snapshot with which the cluster begins to use a store.
    is_attaching: AtomicBool,
    inner: Mutex<Inner>,
    /// Becomes `true` when this node first hears of a store. The store's tasks sleep until then.
    pub is_store_known: watch::Sender<bool>,
    /// On the leader, the index after which the store still needs the log.
    pub stored_index: Mutex<Option<u64>>,
    /// The nanoseconds that this node has spent on applying entries while it was attached.
    apply_nanos: AtomicU64,
}

impl ServingPermit {
    /// Records the attachment of the applied state, so that checks need not lock the keyspace.
    pub(super) fn follow(&self, attachment: Option<&Arc<Attachment>>) {
        if attachment.is_some() || self.is_attached() {
            self.inner.lock().attachment = attachment.cloned();
            self.is_attached.store(attachment.is_some(), Ordering::SeqCst);
            self.is_store_known.send_replace(true);
        }
    }

    pub fn is_attached(&self) -> bool {
        self.is_attached.load(Ordering::SeqCst)
    }

    pub fn set_attaching(&self, is_attaching: bool) {
        self.is_attaching.store(is_attaching, Ordering::SeqCst);
    }

    pub fn is_attaching(&self) -> bool {
        self.is_attaching.load(Ordering::SeqCst) && !self.is_attached()
    }

    /// Returns `true` if a stop of the whole cluster should leave its state in a store.
    pub fn is_attached_or_attaching(&self) -> bool {
        self.is_attaching() || self.is_attached()
    }

    pub fn attachment(&self) -> Option<Arc<Attachment>> {
        self.inner.lock().attachment.clone()
    }

    /// Grants a permit on the word of the store or the operator. `id` may not be applied yet.
    pub fn grant(&self, id: u64, end: Duration) {
        let mut inner = self.inner.lock();
        inner.granted = inner.granted.filter(|it| it.0 == id).max(Some((id, end)));
        inner.revoked.take_if(|it| *it == id);
    }

    /// Grants a permit on the word of other nodes, if `id` is the current one.
    pub fn extend(&self, id: u64, end: Duration) {
        let mut inner = self.inner.lock();
        if inner.id() == Some(id) {
            inner.granted = inner.granted.filter(|it| it.0 == id).max(Some((id, end)));
        }
    }

    /// Lets the permit end no later than `end`.
    pub fn shorten(&self, end: Duration) {
        if let Some((_, granted)) = &mut self.inner.lock().granted {
            *granted = end.min(*granted);
        }
    }

    /// Keeps the permit on this node until `end`, and the state until `copy_end`.
    pub fn keep_until(&self, end: Duration, copy_end: Duration) {
        let mut inner = self.inner.lock();
        (inner.kept_until, inner.copy_kept_until) = (end, copy_end);
    }

    /// Counts the time for applying an entry, which a start from the store would spend again.
    pub(super) fn add_apply_time(&self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or_default();
        self.apply_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    pub fn apply_time(&self) -> Duration {
        Duration::from_nanos(self.apply_nanos.load(Ordering::Relaxed))
    }

    /// Returns `true` if this node has had a permit for its state, even one that has run out.
    pub fn was_granted(&self) -> bool {
        self.inner.lock().end().is_some()
    }

    /// Voids the permit, because another tenure has begun.
    pub fn revoke(&self) {
        let mut inner = self.inner.lock();
        inner.revoked = inner.id();
    }

    pub fn is_revoked(&self) -> bool {
        let inner = self.inner.lock();
        inner.revoked.is_some() && inner.revoked == inner.id()
    }

    /// Ends service for good, because this is the last node and it stops.
    pub fn shut(&self) {
        self.inner.lock().is_shut = true;
    }

    /// Like [`Self::shut`], but only for the time of a hand-over. After that, only a renewal gives a
    /// permit, because the successor may have taken the head.
    pub fn set_paused(&self, is_paused: bool) {
        let mut inner = self.inner.lock();
        (inner.is_paused, inner.granted) = (is_paused, None);
    }

    pub fn is_shut(&self) -> bool {
        self.inner.lock().is_closed()
    }
}

impl Replica {
    /// Returns `true` if the cluster has no store, or this node has a permit.
    pub fn may_serve(&self) -> bool {
        !self.state.permit.is_attached() || !self.permit_left().is_zero()
    }

    pub fn permit_left(&self) -> Duration {
        let inner = self.state.permit.inner.lock();
        let end = inner.end().filter(|_| !inner.is_closed());
        end.unwrap_or_default().saturating_sub(self.clock.elapsed())
    }

    /// Returns `true` while this node may give no other a permit or a vote.
    pub fn keeps_permit(&self) -> bool {
        self.state.permit.inner.lock().kept_until > self.clock.elapsed()
    }

    /// Returns `true` while this node may give no other a copy of the state.
    pub(crate) fn keeps_copy(&self) -> bool {
        self.state.permit.inner.lock().copy_kept_until > self.clock.elapsed()
    }

    /// Returns `true` if no other side can serve yet, even if this node has ended its own service.
    pub fn excludes_others(&self) -> bool {
        let inner = self.state.permit.inner.lock();
        !inner.is_paused && inner.end().is_some_and(|end| end > self.clock.elapsed())
    }
}
