//! The state that this node's tasks for the object store share, such as the last read of the lease
//! and recent failures. Also describes the store's problems for operators.
//!
//! # Problems of a running cluster
//!
//! The cluster keeps serving through all of these, unless `outage.rs` says that it must stop.
//! `src/cluster/recovery/machine/decision/store.rs` has the reasons for which a node waits.
//!
//! | the problem says | meaning and remedy |
//! |---|---|
//! | `is behind` | Requests fail, or uploads are over 3 s late. The copy catches up by itself once access is restored. |
//! | `is not in use` | Nothing is stored yet. The message names the cause. |
//! | `cannot be restored until a new snapshot is stored`, and later `had lost data` | An object was missing or damaged, and the leader replaces the copy. The operator should find what has changed it, such as a lifecycle rule. |
//! | `this node cannot use the store` | This machine's credentials, endpoint or mount are wrong. A new node is not ready, and a running one could not take over after a failure. |
//! | `two sides have served` | Another container took the lease while this one reached neither it nor the store. This one's later writes are saved in a file, which ends with the container. |
//! | `was written with another secret` | Another fleet uses this prefix, and this one stores nothing. If there is no other fleet, the operator deletes the object `head`. |
//! | `it has the state of another cluster` | The operator must use another prefix, or empty this one, before the fleet stops. New nodes would otherwise continue from that other state. |
//!
//! After a start that may have lost writes, the node that continued logs the time up to which its
//! copy was complete, and lists that as a problem for an hour.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::ordered::OrdMap;
use quorate_base::time::{Timestamp, timeouts};
use quorate_disk::locks::KernelLocks;
use quorate_disk::object_store::{Counters, Error};
use quorate_raft::replica::serving_permit::ServingPermit;
use quorate_raft::replica::shared::Replica;
use quorate_raft::replica::wire::{PermitRequest, StoreFailure, StoreState, Stored};
use quorate_raft::requests::shared::Requests;
use tokio::sync::watch;
use tokio::time::Instant;

use super::LAPSE_TIME;
use super::activity::{Activity, QUIET_TIME};
use super::addresses::Addresses;
use super::audit::Damage;
use super::hand_over::Stance;
use super::head::{Head, Run};
use super::lone_holder::LoneHolder;
use super::options::StoreOptions;
use super::outage::OutagePromises;
use super::owners::Service;
use super::recovery_edits::RecoveryEdits;
use super::remote::{Found, Remote, StoreAccess};
use super::request::Waiting;
use super::upload_on_demand::UploadDemand;
use crate::voters::shared::Voters;

/// A stored copy that is this much older than the time between renewals is reported as a problem.
const DELAY_MAX: Duration = timeouts::RESPONSE_TIMEOUT.saturating_mul(3);
/// How long damage or an overlap is still reported after its end.
const DAMAGE_RETENTION: Duration = Duration::from_secs(600);
const OVERLAP: &str = "it is likely that two sides have served: another node took the store's lease while this one could reach neither that node nor the store. The fleet lacks this node's writes of that time";
/// Why a leader whose disk has gone back does not use the store.
pub(crate) const NEWER_CHAIN: &str = "it has later writes than the data folders; to continue from it, stop all nodes and move their data folders away";

/// The last read of the head.
#[derive(Clone, Debug)]
pub(crate) struct HeadRead {
    pub(crate) found: Found,
    read_at: Instant,
    /// The duration of the quickest read of this version.
    latency: Duration,
    /// For how long the store has shown this version while it was answering.
    pub(crate) unchanged_for: Duration,
    /// Whether the lease of this version is free because its only holder has ended.
    pub(crate) has_holder_ended: bool,
}

impl HeadRead {
    /// Describes a read that took `latency`, after the read `last`.
    ///
    /// The time of failed attempts does not count. The store may have failed for the holder of the
    /// lease too, which should renew before another node takes over.
    fn after(last: Option<Self>, found: Found, latency: Duration) -> Self {
        let read_at = Instant::now();
        let Some(last) = last.filter(|it| it.found.version() == found.version()) else {
            let unchanged_for = Duration::ZERO;
            return Self { found, read_at, latency, unchanged_for, has_holder_ended: false };
        };
        let latency = latency.min(last.latency);
        let passed = (read_at - last.read_at).min(timeouts::RESPONSE_TIMEOUT + latency * 2);
        Self { found, read_at, latency, unchanged_for: last.unchanged_for + passed, ..last }
    }

    /// Returns when to begin a read that ends as the lease lapses, unless it has lapsed.
    pub(crate) fn last_read_at(&self) -> Option<Instant> {
        let left = LAPSE_TIME.checked_sub(self.unchanged_for).filter(|it| !it.is_zero())?;
        Some(self.read_at + left.saturating_sub(self.latency))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Notes {
    /// `None` if the last read failed, or if this node has no reason to read.
    pub(crate) head_read: Option<HeadRead>,
    /// The read before the present failures.
    interrupted: Option<HeadRead>,
    /// The leader's verdict on the store; see `state.rs`.
    pub(super) state: StoreState,
    pub(super) failing_since: Option<Instant>,
    /// Why this node could not create the head.
    pub(crate) bootstrap_failure: Option<StoreFailure>,
    /// Why this voter could not take over from its leader.
    pub(super) access_failure: Option<String>,
    /// Why this newcomer is not ready.
    pub(super) admission_failure: Option<String>,
    /// When the store first refused this leader's key, since its last renewal.
    pub(super) key_refused_at: Option<Instant>,
    /// A single refusal may be part of an outage.
    pub(super) is_key_refused_again: bool,
    /// Whether this leader has served on outage promises after its lease could lapse, and not
    /// renewed since.
    pub(super) has_outlasted_lease: bool,
    /// When it then found that another tenure had begun.
    overlap_at: Option<Instant>,
    pub(super) damage: Option<Damage>,
    /// The formation that this node has begun from a copy, and the entries after that copy.
    pub(crate) recovery_edits: Option<(FormationId, RecoveryEdits)>,
    /// Up to when the state is complete that this node has restored from a store.
    pub(crate) restored_up_to: Option<Timestamp>,
    /// The sequence number of this node's last renewal.
    pub(super) sequence: u64,
    /// Since when the copy has been too old.
    old_since: Option<Instant>,
    /// Since when the leader has had no permit.
    pub(super) halted_since: Option<Instant>,
    /// On the leader, each replica's last request.
    pub(super) members: OrdMap<NodeId, (PermitRequest, Instant)>,
    /// The nodes on the ticket list that other machines have proven dead.
    pub(super) dead: BTreeSet<NodeId>,
    /// The address in a journal that this node was about to continue from.
    pub(super) journal_address: Option<String>,
    /// On a light node, the address of the store that its gateway uses.
    pub(super) gateways_address: Option<String>,
    pub(super) has_heard_gateway: bool,
    /// On a light node, the voters of which its gateway has said that they are spread over machines.
    pub(super) spread_voters: Option<Vec<BTreeSet<NodeId>>>,
    /// The tenure and snapshot of a chain that was found to be ahead of this node's log.
    pub(super) newer_chain: Option<(FormationId, Run)>,
    /// The formation and index of the state that this node has brought along from another cluster.
    pub(crate) yielded: Option<(FormationId, u64)>,
    /// The same until that state is merged. Its stored copy must not be replaced before.
    pub(crate) merging: Option<(FormationId, u64)>,
    /// Whether an operator has declared that no other side serves.
    pub(crate) is_forced: bool,
    /// Whether the last node has stored its last write.
    pub(super) is_flushed: bool,
    /// The addresses that the holder of the lease has listed.
    pub(crate) addresses: Addresses,
    /// Whether the owners let this node take the lease, or else why not. `None` until that is known.
    pub(crate) entitlement: Option<Result<(), String>>,
    /// Whether this process is a stranger to the store. `None` until that is known.
    pub(crate) is_stranger: Option<bool>,
    pub(super) waiting: Waiting,
    /// Whether this node's last attempt to load the stored copy has failed.
    pub(crate) has_load_failed: bool,
    /// The sequence number of the head when this node last asked for it, or was asked.
    pub(super) rival_at: Option<u64>,
    /// The hosts that held the head when this node last asked for it.
    pub(super) predecessors: Vec<String>,
    /// On the leader, whether a node outside its network waits for the lease.
    pub(super) has_successor: bool,
    /// The host of the last node that has asked for the lease in vain, why, and since when.
    pub(super) refusal: Option<(String, &'static str, Instant)>,
    /// Whether a hand-over has ended, so that the leader's work must begin again.
    pub(super) is_resume_due: bool,
}

pub(crate) struct FleetStore {
    pub(crate) replica: Arc<Replica>,
    pub(super) requests: Arc<Requests>,
    pub(super) voters: Arc<Voters>,
    /// The means to open a store, and the store of this node's setting.
    access: OnceLock<(StoreAccess, Option<Arc<Remote>>)>,
    /// The store that the state names, if it is not that of the setting.
    inherited: Mutex<Option<Arc<Remote>>>,
    pub(super) outage_promises: Mutex<OutagePromises>,
    pub(super) lone_holder: Mutex<LoneHolder>,
    pub(super) locks: Arc<Mutex<KernelLocks>>,
    pub(crate) notes: Mutex<Notes>,
    pub(crate) stance: watch::Sender<Stance>,
    /// Whether the program is ready for a hand-over. `None` if it needs no time for that.
    pub(crate) is_prepared: watch::Sender<Option<bool>>,
    pub(crate) activity: Mutex<Activity>,
    /// Locked before `notes`.
    pub(super) demand: Mutex<UploadDemand>,
    pub(super) demand_changed: watch::Sender<()>,
    /// When a light node has last fetched the state. Locked while it does.
    pub(super) gateway_asked_at: tokio::sync::Mutex<Option<Instant>>,
}

impl FleetStore {
    pub(crate) fn new(voters: Arc<Voters>) -> Self {
        Self {
            replica: Arc::clone(&voters.replica),
            requests: Arc::clone(&voters.requests),
            voters,
            access: OnceLock::new(),
            inherited: Mutex::default(),
            outage_promises: Mutex::default(),
            lone_holder: Mutex::default(),
            locks: Arc::default(),
            notes: Mutex::default(),
            stance: watch::Sender::default(),
            is_prepared: watch::Sender::default(),
            activity: Mutex::default(),
            demand: Mutex::default(),
            demand_changed: watch::Sender::default(),
            gateway_asked_at: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn configure(&self, access: StoreAccess, remote: Option<Arc<Remote>>) {
        if self.access.get_or_init(|| (access, remote)).1.is_some() {
            self.permit().is_store_known.send_replace(true);
        }
    }

    /// Begins to watch the store that a journal names, in place of that of the setting.
    pub(crate) fn use_journal_address(&self, address: &str) {
        let mut notes = self.notes.lock();
        notes.journal_address = Some(address.to_owned());
        notes.head_read = None;
        self.permit().is_store_known.send_replace(true);
    }

    pub(crate) fn is_configured(&self) -> bool {
        self.access.get().is_some()
    }

    /// Returns `true` if this node asks for a lease whose holder it cannot reach.
    pub(crate) fn asks_for_lease(&self) -> bool {
        self.options().instance.is_some()
    }

    /// Returns `true` if the nodes find each other through the store.
    pub(crate) fn shares_addresses(&self) -> bool {
        self.options().shares_addresses
    }

    pub(super) fn options(&self) -> StoreOptions {
        self.access.get().map(|it| it.0.options).unwrap_or_default()
    }

    pub(crate) fn service(&self) -> Service {
        self.access.get().map(|it| it.0.service.clone()).unwrap_or_default()
    }

    /// Returns `true` if the URL names other machines than this one.
    pub(crate) fn names_hosts(&self) -> bool {
        !self.options().names_no_hosts
    }

    /// Returns the usual time between two renewals without new entries.
    pub(super) fn idle_interval(&self) -> Duration {
        self.options().renewal_interval(self.replica.state.replicas().borrow().len())
    }

    pub(crate) fn permit(&self) -> &ServingPermit {
        &self.replica.state.permit
    }

    /// Returns the store of this node's own setting.
    pub(crate) fn setting(&self) -> Option<&Arc<Remote>> {
        self.access.get()?.1.as_ref()
    }

    /// Returns the address of the store that this node uses, if any. The state's comes first.
    pub(crate) fn address(&self) -> Option<String> {
        let attached = self.permit().attachment().map(|it| it.address.clone());
        attached
            .or_else(|| self.notes.lock().journal_address.clone())
            .or_else(|| self.setting().map(|it| it.address.clone()))
    }

    pub(crate) fn remote(&self, address: &str) -> Result<Arc<Remote>, Error> {
        let mut inherited = self.inherited.lock();
        if let Some(remote) =
            inherited.iter().chain(self.setting()).find(|it| it.address == address)
        {
            return Ok(Arc::clone(remote));
        }
        let unset = || Error::Failed("this node has no secret for it".to_owned());
        let remote = self.access.get().ok_or_else(unset)?.0.open(address)?;
        Ok(Arc::clone(inherited.insert(remote)))
    }

    /// Reads the head and records the result. Revokes the permit if another tenure has begun.
    pub(crate) async fn look(&self, address: &str) -> Result<HeadRead, Error> {
        let formation = self.replica.links.formation();
        let started = Instant::now();
        let found = async { self.remote(address)?.read().await }.await;
        let found = found.inspect_err(|_| {
            let mut notes = self.notes.lock();
            notes.interrupted = notes.head_read.take().or(notes.interrupted.take());
        })?;
        let latency = started.elapsed();
        let has_holder_ended = match found.head() {
            Some(head) => self.has_holder_ended(address, head).await,
            None => false,
        };
        if self.address().as_deref() != Some(address) {
            // This node has changed its store during the read, so the head says nothing about it.
            return Ok(HeadRead::after(None, found, latency));
        }
        if found.head().is_some_and(|it| !it.covers(formation))
            && self.replica.links.is_formation(formation)
        {
            let has_outlasted = std::mem::take(&mut self.notes.lock().has_outlasted_lease);
            if has_outlasted {
                tracing::error!(store = address, "{OVERLAP}");
                self.notes.lock().overlap_at = Some(Instant::now());
            }
            self.permit().revoke();
        }
        let mut notes = self.notes.lock();
        // After an outage the wait begins again, since the holder may need seconds to notice its end.
        let is_recent = |it: &HeadRead| it.read_at.elapsed() < timeouts::SILENCE_TIMEOUT;
        let interrupted = notes.interrupted.take().filter(is_recent);
        let last = notes.head_read.take().or(interrupted);
        let head_read = notes.head_read.insert(HeadRead::after(last, found, latency));
        if has_holder_ended && !std::mem::replace(&mut head_read.has_holder_ended, true) {
            tracing::info!(store = address, "the holder of the store's lease has ended");
        }
        Ok(head_read.clone())
    }

    /// Records a head that the store has confirmed to this leader.
    pub(super) fn record_renewal(&self, head: &Head, is_flushed: bool) {
        let mut notes = self.notes.lock();
        notes.sequence = head.sequence;
        let is_damaged = notes.damage.as_ref().is_some_and(|it| it.snapshot == head.chain.snapshot);
        notes.state.stored = if is_damaged { Stored::Unconfirmed } else { head.stored() };
        notes.state.complete_at = Some(head.chain.complete_at);
        notes.is_flushed = is_flushed;
        notes.has_outlasted_lease = false;
        notes.key_refused_at = None;
        notes.state.ignores_refused_key = false;
        if let Some(damage) = notes.damage.as_mut().filter(|it| it.snapshot != head.chain.snapshot)
        {
            damage.mended_at.get_or_insert_with(Instant::now);
        }
    }

    /// Returns the age of the stored copy, if this node is a replica that has heard of one.
    pub(crate) fn copy_age(&self) -> Option<Duration> {
        let complete_at =
            self.notes.lock().state.complete_at.filter(|_| self.permit().is_attached());
        complete_at.map(|at| self.replica.clock.now().since(at))
    }

    /// Returns `true` if the leader's renewals are overdue, or it has made none.
    pub(crate) fn is_copy_old(&self) -> bool {
        self.copy_age().is_none_or(|age| age >= self.idle_interval() + DELAY_MAX)
    }

    /// Returns the store that this node has opened last.
    pub(super) fn opened(&self) -> Option<Arc<Remote>> {
        self.inherited.lock().clone().or_else(|| self.setting().cloned())
    }

    pub(crate) fn counters(&self) -> Counters {
        self.opened().map(|it| it.bucket.counters()).unwrap_or_default()
    }

    /// Describes the most pressing problem of the store.
    pub(crate) fn problem(&self) -> Option<String> {
        let address = self.address()?;
        if !self.replica.state.is_following() {
            self.replica.light_leader()?;
            let behind =
                || Some(format!("the store {address} is behind: {}", self.lasting_failure()?));
            return self.check_problem(&address).or_else(behind);
        }
        let upload = self.upload_problem(&address).filter(|_| self.stance() == Stance::Serving);
        let overlap_at = self.notes.lock().overlap_at.filter(|at| at.elapsed() < DAMAGE_RETENTION);
        let overlap = overlap_at.map(|_| OVERLAP.to_owned());
        overlap
            .or(upload)
            .or_else(|| self.check_problem(&address))
            .or_else(|| self.rival_problem(&address))
    }

    /// Describes another instance that has asked for the lease in vain.
    fn rival_problem(&self, address: &str) -> Option<String> {
        let refusal = self.notes.lock().refusal.clone();
        // While a platform switches, players arrive at both.
        let (host, why, _) = refusal.filter(|(.., since)| since.elapsed() >= QUIET_TIME)?;
        Some(format!(
            "an instance on {} uses the store {address} too, and no packet passes between the two. It does not get the lease, because {why}. Run only one instance, or give them a private network",
            host.escape_debug()
        ))
    }

    /// Describes what the checks of `access.rs` and `audit.rs` have found.
    fn check_problem(&self, address: &str) -> Option<String> {
        let is_leader = self.replica.is_leader();
        let notes = self.notes.lock();
        if let Some(why) = &notes.admission_failure {
            return Some(format!(
                "this node cannot use the store {address}, so it is not ready, and the running nodes should stay: {why}. Correct its key, endpoint or mount"
            ));
        }
        if let Some(why) = &notes.access_failure {
            return Some(format!(
                "this node cannot use the store {address}, so it could not take over after a failure: {why}"
            ));
        }
        let Damage { why, mended_at, .. } = notes.damage.as_ref()?;
        match mended_at {
            None => is_leader.then(|| {
                format!(
                    "the store {address} cannot be restored until a new snapshot is stored: {why}"
                )
            }),
            Some(at) => (at.elapsed() < DAMAGE_RETENTION).then(|| {
                format!("the store {address} had lost data, and has the whole state again: {why}")
            }),
        }
    }

    fn lasting_failure(&self) -> Option<String> {
        self.notes.lock().failing_since.filter(|it| it.elapsed() >= timeouts::CALL_TIMEOUT)?;
        self.failure()
    }

    /// Describes a lasting failure, an old copy, or a setting that is not in effect.
    fn upload_problem(&self, address: &str) -> Option<String> {
        let failure = self.lasting_failure();
        if let Some(why) = failure.as_ref().filter(|_| self.locked_out_for().is_some()) {
            return Some(format!(
                "this node has stopped serving, because it cannot use the store {address}: {why}. Deploy with a valid key"
            ));
        }
        let Some(age) = self.copy_age() else {
            return failure.map(|why| format!("the store {address} is not in use: {why}"));
        };
        let is_old = self.is_copy_old() && self.requests.observers.has_live_leader();
        let is_leader = self.replica.is_leader();
        // After a start, the copy is as old as the stop was long, until the first upload.
        let old_since = &mut self.notes.lock().old_since;
        *old_since = is_old.then(|| old_since.unwrap_or_else(Instant::now));
        let has_lasted = old_since.is_some_and(|it| it.elapsed() >= timeouts::CALL_TIMEOUT);
        let doubt = if is_leader { "" } else { ", or this machine's clock is ahead" };
        let why =
            failure.or_else(|| has_lasted.then(|| format!("uploads are slow or fail{doubt}")))?;
        // Each change of the text is gossiped, so it counts whole minutes.
        Some(format!(
            "the store {address} is behind: {why}. If all machines fail now, up to {} min of writes are lost",
            age.as_secs() / 60 + 1
        ))
    }

    /// Returns why a cluster with a leader does not serve. Always `None` without a store.
    pub(crate) fn halt_reason(&self) -> Option<String> {
        let attachment = self.permit().attachment()?;
        if self.stance() == Stance::Aside {
            return Some("this node has handed the store's lease to a successor".to_owned());
        }
        self.notes.lock().halted_since.filter(|it| it.elapsed() >= timeouts::RESPONSE_TIMEOUT)?;
        let remedy = match self.locked_out_for() {
            Some(_) => "Deploy with a valid key, which continues from the stored copy",
            None => "Mend the store",
        };
        Some(format!(
            "the lease in the store {} cannot be renewed ({}), and other nodes may have taken it. {remedy}; if no other side of the fleet runs, run `quorate recover`",
            attachment.address,
            self.failure().as_deref().unwrap_or("no answer yet")
        ))
    }
}
