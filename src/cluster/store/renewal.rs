//! The leader's loop that renews the cluster's lease in the object store.
//!
//! A renewal is a conditional write of one object, the *head*, which also names the latest uploads.
//! The same loop begins to use a new store, releases the lease when the last node stops, and
//! retires a store that the cluster no longer uses.
//!
//! The leader renews with each upload. Without new entries, it renews every 2 s or once per upload
//! interval, whichever is longer, and every 5.5 s if it is the only replica. Before each renewal, a
//! majority confirms the leader, and the leader applies the log up to that point. So a leader
//! without a majority lets the lease expire.
//!
//! Invariant: a leader writes only over a head that no later leader has written, and only if no
//! other cluster has acquired the lease since its own did. After any failure it reads the head
//! again, and a read alone gives no right to serve.
//!
//! The one exception is a read that shows the very bytes of a write that is being repeated, which
//! proves that this write has landed.
//!
//! A node that lacks the store's setting uses the address in the state or in its journal, with its
//! own credentials. A new node with another secret or cluster name than the head's waits. With the
//! same secret and name, it counts as part of the same fleet, and waits while the head is being
//! renewed.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_base::time::{beat, timeouts};
use quorate_data::command::Level;
use quorate_disk::object_store::Error;
use quorate_raft::replica::record::Position;
use quorate_raft::replica::wire::{FailureKind, StoreFailure};
use tokio::time::{Instant, sleep};

use super::head::{Head, Hold, Run};
use super::leadership::{Leadership, no_majority};
use super::remote::{Found, Remote};
use super::shared::{FleetStore, NEWER_CHAIN};
use super::{LAPSE_TIME, PERMIT_LOW, PERMIT_TIME, upload};

/// How long a renewal that is due waits for the upload that would start it.
const UPLOAD_GRACE: Duration = timeouts::RETRY_INTERVAL;
/// How long the last node waits for a snapshot that only makes the next start quicker.
const SNAPSHOT_GRACE: Duration = timeouts::SILENCE_TIMEOUT;
const NO_SNAPSHOT_YET: &str = "its first snapshot is not stored yet";
const FOREIGN: &str = "its object `head` was written with another secret. Give each fleet its own prefix; if this one has, delete that object";

struct Renewal<'a> {
    leadership: &'a Leadership,
    /// The head as this leader has last written it, unless a request has failed since.
    known: Option<Found>,
    last_start: Duration,
    /// When the last renewal began that has raised the sequence number.
    counted_at: Duration,
    /// When the last node has logged the end of its service.
    closed: Option<Duration>,
    /// Whether the last step has failed because the chain is ahead of this leader's log.
    has_newer_chain: bool,
}

fn refusal<T>(why: &str) -> Result<T, Error> {
    Err(Error::Invalid(why.to_owned()))
}

/// Records why a step has failed. Only a refusal changes what is known about the head; a failed
/// request neither ends an attempt to attach nor disproves a newer chain.
fn report(store: &FleetStore, error: &Error) {
    if error.is_access_refused() {
        let mut notes = store.notes.lock();
        notes.is_key_refused_again = notes.key_refused_at.is_some();
        notes.key_refused_at.get_or_insert_with(Instant::now);
    }
    let is_refusal = matches!(error, Error::Invalid(_));
    if is_refusal {
        store.permit().set_attaching(false);
    }
    if is_refusal || store.failure_kind() != Some(FailureKind::NewerCopy) {
        store.set_failure(Some(error.into()));
    }
}

/// Returns when the work of `leadership` must begin again, because its chain is no longer the
/// head's.
pub(super) async fn run(leadership: &Leadership) {
    let store = &leadership.store;
    let mut renewal = Renewal {
        leadership,
        known: None,
        last_start: Duration::ZERO,
        counted_at: Duration::ZERO,
        closed: None,
        has_newer_chain: false,
    };
    loop {
        if store.requests.observers.has_live_leader() && renewal.is_due() {
            if let Ok(remote) = store.remote(&leadership.address) {
                remote.await_write_slot().await;
            }
            leadership.renewing_since.lock().get_or_insert(store.replica.clock.elapsed());
            match renewal.step().boxed().await {
                Ok(ControlFlow::Break(())) => return,
                Ok(ControlFlow::Continue(())) => {
                    store.permit().set_attaching(false);
                    *leadership.renewing_since.lock() = None;
                    store.set_failure(leadership.failure());
                }
                Err(error) => {
                    if std::mem::take(&mut renewal.has_newer_chain) {
                        store.permit().set_attaching(false);
                        store.set_failure(Some(StoreFailure::new(FailureKind::NewerCopy, &error)));
                    } else {
                        report(store, &error);
                    }
                    // The store may come back without some objects.
                    *leadership.passed.lock() = None;
                    sleep(timeouts::IDLE_INTERVAL).await;
                }
            }
        }
        tokio::select! {
            biased;
            () = leadership.wake_renewal.notified() => {}
            () = beat::next(timeouts::POLL_INTERVAL) => {}
        }
    }
}

impl Renewal<'_> {
    fn is_due(&self) -> bool {
        let store = &self.leadership.store;
        if store.notes.lock().is_flushed {
            return false;
        }
        let Some(head) = self.known.as_ref().and_then(Found::head) else { return true };
        let has_upload = self.leadership.uploaded.lock().as_ref().is_some_and(|it| {
            (&it.position, it.snapshot, it.complete_at)
                != (&head.chain.position, head.chain.snapshot, head.chain.complete_at)
        });
        let interval = self.leadership.renewal_interval() + UPLOAD_GRACE;
        has_upload
            || store.replica.clock.elapsed() >= self.last_start + interval
            || store.permit().is_shut() && self.closed.is_none()
            || self.is_flushed(head)
            || head.mark.is_some() && !store.may_mark(&head.chain)
            || store.kept_tickets() != head.ticket_list
            || !store.new_tickets().is_empty()
    }

    /// Renews the head, or deals with what the store has in its place.
    ///
    /// | finding | what the leader does |
    /// |---|---|
    /// | The head is older than one that the store has confirmed to this leader. | It continues the chain of that head, with its own tenure and higher sequence numbers, and stores a new snapshot. |
    /// | The head is gone or damaged. | If it has a permit, it writes the head anew, with a new snapshot. |
    /// | The head looks intact, but none of the leader's secrets opens it. | It leaves the head alone, and reports that. |
    /// | The head is another fleet's, even one from a later restore. | It stays detached, and reports that. |
    /// | The head is retired, and of this lineage. | A detached cluster may attach to it again. |
    ///
    /// When no replica has the setting any more, the leader marks the head as retired, and then
    /// detaches. The copy of a retired head is stale, so only `quorate restore` reads it.
    async fn step(&mut self) -> Result<ControlFlow<()>, Error> {
        let leadership = self.leadership;
        let store = &leadership.store;
        let remote = store.remote(&leadership.address)?;
        let found = match self.known.take() {
            Some(found) => found,
            None => store.look(&leadership.address).await?.found,
        };
        if let Found::Head(head, _) = &found {
            *leadership.found.lock() = Some(Arc::clone(head));
        }
        remote.check(store.replica.random_u64()).await?;
        let is_attached = store.permit().is_attached();
        // The last node must be able to mend the head after it has shut its permit.
        let may_mend = store.replica.excludes_others();
        match &found {
            Found::Head(head, _) if self.has_gone_back(head) => {
                let why = "it has gone back to an earlier state".to_owned();
                store.report_damage(why, head.chain.snapshot);
                return Ok(ControlFlow::Break(()));
            }
            Found::Head(head, _)
                if head.hold != Hold::Retired && head.covers(leadership.formation) =>
            {
                return self.renew(&remote, head, &found).await.map(ControlFlow::Continue);
            }
            Found::Head(head, _) if is_attached && head.covers(leadership.formation) => {
                leadership.edit(&|it| *it = None).await?;
                tracing::warn!(
                    store = leadership.address,
                    "no replica has this store in its settings, so the cluster goes on without it"
                );
                return Ok(ControlFlow::Break(()));
            }
            Found::Head(head, _) if head.tenure.lineage != leadership.formation.lineage => {
                self.await_abandoned(&remote, head, &found).await?;
            }
            Found::Head(head, _) if is_attached || head.hold != Hold::Retired => {
                return refusal("other nodes have taken its lease");
            }
            Found::Unreadable { is_foreign: true, .. } => return refusal(FOREIGN),
            Found::Unreadable { .. } if !may_mend => return refusal(Found::UNREADABLE),
            Found::Lost if !may_mend => return refusal(Found::LOST),
            Found::Absent if is_attached && !may_mend => {
                return refusal("its object `head` is missing");
            }
            Found::Absent | Found::Lost | Found::Unreadable { .. } if is_attached => {
                let why = "its object `head` is missing or damaged".to_owned();
                store.report_damage(why, leadership.stored_snapshot().unwrap_or(Run::new(0, 0)));
            }
            Found::Absent | Found::Lost | Found::Unreadable { .. } | Found::Head(..) => {
                self.check_attach()?
            }
        }
        store.permit().set_attaching(!is_attached);
        store.set_failure(Some(StoreFailure::new(FailureKind::NoSnapshot, NO_SNAPSHOT_YET)));
        if let Err(error) = self.create(&remote, &found).await {
            report(store, &error);
            sleep(timeouts::UPKEEP_INTERVAL).await;
        }
        Ok(ControlFlow::Break(()))
    }

    /// Returns `true` if `head` is older than one that the store has confirmed to this leader.
    fn has_gone_back(&self, head: &Head) -> bool {
        let written = self.leadership.written.borrow();
        head.covers(self.leadership.formation)
            && written.as_ref().is_some_and(|it| {
                (head.sequence, head.chain.position.index) < (it.sequence, it.chain.position.index)
            })
    }

    /// Succeeds if the head of another lineage may be replaced: its cluster has yielded to this one
    /// with all stored writes, and its lease has lapsed. A node that began empty behind a cut would
    /// otherwise keep its fleet out of the store.
    ///
    /// That takes 9 s without a renewal, and a running replica that has brought along and merged a
    /// state as new as that head's chain. Otherwise it counts as another fleet's head.
    async fn await_abandoned(
        &self,
        remote: &Remote,
        head: &Head,
        found: &Found,
    ) -> Result<(), Error> {
        let store = &self.leadership.store;
        if !store.permit().is_attached() && store.has_absorbed(&head.chain) {
            self.check_attach()?;
            sleep(LAPSE_TIME).await;
            if remote.read().await?.version() == found.version() {
                return Ok(());
            }
        }
        refusal("it has the state of another cluster; use another prefix, or empty this one")
    }

    /// Fails if the chain has entries that this leader lacks, as after a start from an old image of
    /// a disk. `base` must have been read before a majority confirmed `committed`.
    ///
    /// Before its first renewal, a leader compares a chain of its own formation with its log. If
    /// the chain is longer, or ends with an entry of another leader than the log has there, the
    /// disks have gone back to an earlier state. The process then never renews that head, and
    /// `quorate recover` refuses too.
    fn check_chain(&mut self, base: &Head, committed: u64) -> Result<(), Error> {
        let leadership = self.leadership;
        if leadership.written.borrow().is_some() {
            return Ok(());
        }
        let replica = &leadership.store.replica;
        let committed = committed.max(replica.state.applied_index());
        let in_log = replica.log.id_at(base.chain.position.index).map(Position::at);
        let id = Some((base.tenure, base.chain.snapshot));
        let mut notes = leadership.store.notes.lock();
        // The log grows even without a permit, which could hide the difference later.
        if notes.newer_chain == id
            || base.chain.is_ahead_of(leadership.formation, committed, in_log.as_ref())
        {
            notes.newer_chain = id;
            self.has_newer_chain = true;
            return refusal(NEWER_CHAIN);
        }
        Ok(())
    }

    /// Fails unless a running fleet may begin to use the store: all replicas must have its address.
    ///
    /// The leader then stores a snapshot, creates the head, renews it, and logs the attachment.
    /// Until then it reports a problem. A cluster that begins with `bootstrap_expect` attaches in
    /// this way too.
    fn check_attach(&self) -> Result<(), Error> {
        let store = &self.leadership.store;
        if store.replica.state.level() < Level::MINIMUM {
            Err(Error::Failed("the feature level has not risen yet".to_owned()))
        } else if !store.do_all_replicas(&|setting| setting == Some(&self.leadership.address)) {
            // No refusal: a new leader may just not have heard from them.
            Err(Error::Failed("not all replicas have this setting yet".to_owned()))
        } else {
            Ok(())
        }
    }

    /// Stores a snapshot, and a head that names only that. The next renewal attaches the cluster.
    async fn create(&self, remote: &Remote, found: &Found) -> Result<(), Error> {
        let chain = upload::snapshot(self.leadership, remote, remote.next_sequence(found)).await?;
        let mut head = Head::first(chain);
        if let Some(lost) = self.leadership.written.borrow().as_ref() {
            head.owners.clone_from(&lost.owners);
        }
        if let Some(attachment) = self.leadership.store.permit().attachment() {
            head.tenure = attachment.tenure;
            head.acquisitions = attachment.acquisitions;
        }
        remote.archive_replaced(found, &head.chain).await?;
        self.leadership.confirm().await?;
        remote.write(&head, found).await.map(drop)
    }

    /// Voids all permits through the log, so that whoever continues this state needs the store.
    async fn close(&mut self) -> Result<(), Error> {
        let replica = &self.leadership.store.replica;
        let id = replica.random_u64();
        self.leadership.edit(&|it| it.iter_mut().for_each(|it| it.permit_id = id)).await?;
        *self.leadership.closed_at.lock() = Some(replica.state.applied_index());
        self.closed = Some(replica.clock.elapsed());
        self.leadership.wake_upload.notify_one();
        Ok(())
    }

    /// Returns `true` if the last node may stop, because the chain of `head` restores its state.
    fn is_flushed(&self, head: &Head) -> bool {
        let Self { leadership, closed, .. } = self;
        let chain = &head.chain;
        let is_early =
            |at: Duration| leadership.store.replica.clock.elapsed() < at + SNAPSHOT_GRACE;
        let awaits_snapshot =
            chain.replays_slowly() && chain.is_small() && closed.is_some_and(is_early);
        leadership.has_last_write(chain)
            && *leadership.passed.lock() == Some(chain.snapshot)
            && !awaits_snapshot
    }

    /// Returns the head to write, and whether the last node may stop once it is confirmed.
    fn next_head(&self, base: &Head) -> (Head, bool) {
        let leadership = self.leadership;
        let store = &leadership.store;
        // A store that has gone back must not take the numbers or the tenure with it.
        let sequence = store.notes.lock().sequence;
        let mut head = Head {
            sequence: base.sequence.max(sequence).saturating_add(1),
            history: store.replica.links.history(),
            leader: Some((leadership.vote.leader_id.term, store.replica.node)),
            hold: Hold::Held,
            ticket_list: store.kept_tickets(),
            owners: Some(store.service().next_owners(base.owners.as_ref(), store.names_hosts())),
            is_unused: store.is_unused(),
            mark: None,
            ..base.clone()
        };
        if let Some(ours) = store.permit().attachment().filter(|it| it.tenure.succeeds(base.tenure))
        {
            (head.tenure, head.acquisitions) = (ours.tenure, ours.acquisitions);
        }
        if let Some(chain) = leadership.uploaded.lock().clone() {
            if chain.snapshot != base.chain.snapshot {
                head.previous = Some(base.chain.clone().without_inline());
            }
            head.chain = chain;
        }
        if head.chain.history.is_provisional() {
            // The seeds may have confirmed the cluster since the snapshot.
            head.chain.history.origin = head.history.origin;
        }
        let is_flushed = self.is_flushed(&head);
        if store.permit().attachment().is_none_or(|it| it.tenure != base.tenure) {
            head.ticket_list.clear();
        } else if is_flushed && store.replica.voters() == [store.replica.node].into() {
            // Another voter could lead, and use its permit before it has applied the closing entry.
            head.hold = Hold::Released;
        } else if store.do_all_replicas(&|setting| setting != Some(&leadership.address)) {
            head.hold = Hold::Retired;
        }
        if self.is_extra(base, &head) {
            head.sequence = base.sequence;
        }
        (head, is_flushed)
    }

    /// Returns `true` if `head` only adds entries for a caller, between two regular renewals. It then
    /// keeps the sequence number, by which a leader tells the age of a successor's notice.
    fn is_extra(&self, base: &Head, head: &Head) -> bool {
        let store = &self.leadership.store;
        let is_wanted = store.demand.lock().is_pending();
        is_wanted
            && self.last_start < self.counted_at + store.options().upload_interval()
            && self
                .leadership
                .written
                .borrow()
                .as_ref()
                .is_some_and(|it| it.sequence == base.sequence)
            && (head.hold, head.chain.snapshot, &head.ticket_list)
                == (base.hold, base.chain.snapshot, &base.ticket_list)
    }

    async fn renew(&mut self, remote: &Remote, base: &Head, found: &Found) -> Result<(), Error> {
        let leadership = self.leadership;
        let store = &leadership.store;
        let replica = &store.replica;
        if store.permit().is_shut() && self.closed.is_none() {
            self.close().await?;
        }
        self.last_start = replica.clock.elapsed();
        let committed = leadership.confirm().await?;
        self.check_chain(base, committed)?;
        let (mut head, is_flushed) = self.next_head(base);
        if head.hold == Hold::Held {
            head.mark = store.mark_for_head(&leadership.address, &head.chain).await;
        }
        let head = Arc::new(head);
        if head.history.formation != leadership.formation {
            return Err(no_majority());
        }
        if (base.history.formation.epoch, base.leader) > (leadership.formation.epoch, head.leader) {
            return refusal("a later leader has written to it");
        }
        let attachment = store.permit().attachment().filter(|it| it.tenure == head.tenure);
        let version = remote.write(&head, found).await?;
        tracing::trace!(index = head.chain.position.index, hold = ?head.hold, "renewed the store's head");
        store.record_mark(&head);
        leadership.written.send_replace(Some(Arc::clone(&head)));
        store.record_renewal(&head, is_flushed);
        store.meet_demand(&head);
        if head.sequence != base.sequence {
            self.counted_at = self.last_start;
        }
        let id = attachment.as_ref().map_or_else(|| replica.random_u64(), |it| it.permit_id);
        let end = self.last_start + PERMIT_TIME;
        let left = end.saturating_sub(replica.clock.elapsed());
        *leadership.renewed_until.lock() = end;
        if head.hold != Hold::Held || self.closed.is_some() {
            self.known = (head.hold == Hold::Held).then_some(Found::Head(head, version));
            return Ok(());
        }
        // A late reply must not undo a revocation.
        if attachment.is_none() || !left.is_zero() || !store.permit().is_revoked() {
            store.permit().grant(id, end);
        }
        if attachment.is_none() {
            leadership.edit(&|it| *it = Some(head.attachment(&leadership.address, id))).await?;
            tracing::info!(store = leadership.address, "the cluster holds the store's lease");
        }
        // No head is on its way now, so a ticket that this one lacks cannot take the store.
        let added = if left > PERMIT_LOW { store.new_tickets() } else { Vec::new() };
        leadership
            .edit(&|attachment| {
                if let Some(attachment) = attachment {
                    attachment.ticket_list.retain(|it| head.ticket_list.contains(it));
                    attachment.ticket_list.extend(&added);
                }
            })
            .await?;
        self.known = Some(Found::Head(head, version));
        Ok(())
    }
}
