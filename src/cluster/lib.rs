//! Keeps a Raft cluster alive as its nodes come and go.
//!
//! This code chooses the voters, keeps a copy of the state in an object store, recovers from the
//! loss of a majority, and serves *light nodes*, which have no copy of the state.
//!
//! [`Consensus`] is the node's handle on this folder and on `raft`. Each submodule of the two has a
//! `shared.rs` with the state of its tasks. That struct has a named field for each lower layer, as in
//! `shared.replica.log`, so a task reaches everything under it and nothing above.
//!
//! | folder | owns |
//! |---|---|
//! | `voters` | who votes: the leader's task that changes it, and leaving on purpose |
//! | `voters/plan` | who should vote: a pure plan from what the leader sees, with its reason |
//! | `store` | the fleet's copy in a store, and the lease there |
//! | `recovery` | bootstrap, and recovery when a leader or the majority dies |
//! | `light` | both ends of a feed; promotion and demotion; which role a new node takes |
//!
//! | where is | place |
//! |---|---|
//! | what a node answers to another one | `src/cluster/serve.rs` |
//! | a light node | the design: `src/cluster/light/mod.rs`; who is one: `src/cluster/voters/copies.rs`; its start: `src/node/fleet/lookup.rs`; its reads: `src/node/calls/queries.rs`; its replies: `src/raft/replica/feeds.rs`, `src/raft/replica/mirror.rs` |
//! | a store | who may serve: `src/raft/replica/serving_permit.rs`; who continues: `src/cluster/recovery/machine/decision/store.rs`, `src/cluster/recovery/machine/acquisition.rs`; the setting: `src/node/lifetime/store.rs` |
//! | what happens when two clusters meet | who yields: `src/cluster/recovery/machine/decision/mod.rs`, `src/raft/replica/history.rs`; how: `src/cluster/recovery/machine/moves.rs`; the merge: `src/node/fleet/merge.rs`; what is safe to carry over: `src/data/keyspace/snapshot/merge.rs` |
//! | a backup | `src/cluster/backup.rs`, `src/disk/log/file.rs`, `src/admin/backup.rs` |

#![expect(
    missing_docs,
    unnameable_types,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "most items are public only for the layers above"
)]

mod backup;
mod cache;
mod calls;
mod claims;
mod durability;
mod features;
mod fleet;
mod hide_bound;
mod light;
mod local_reads;
mod recovery;
mod removals;
mod roles;
mod serve;
mod status;
mod store;
mod store_status;
mod tasks;
#[cfg(test)]
mod tests;
mod users;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId, Placement, SessionId};
use quorate_base::time::{Clock, Timestamp};
use quorate_disk::locks::Host;
use quorate_net::transport::{Inbound, Transport};
pub use quorate_raft::config::{Config, Timing, Voting};
pub use quorate_raft::error::Error;
pub use quorate_raft::observers::lag::Lag;
use quorate_raft::observers::shared::Observers;
pub use quorate_raft::replica::budget::Budget;
use quorate_raft::replica::cluster_time::ClusterTime;
pub use quorate_raft::replica::copy::CopyGuard;
pub use quorate_raft::replica::copy::CopyMode;
use quorate_raft::replica::copy::CopyState;
use quorate_raft::replica::engine::{EngineKey, Engines};
pub use quorate_raft::replica::history::{History, Origin};
pub use quorate_raft::replica::known_users::KnownUsers;
use quorate_raft::replica::lease::Lease;
use quorate_raft::replica::links::Links;
pub use quorate_raft::replica::long_entry::LONG_EFFORT;
pub use quorate_raft::replica::peers::{NodeTraits, with_hysteresis};
pub use quorate_raft::replica::record::{ALL_LOST, Completeness, Kind, Position, Record, newest};
pub use quorate_raft::replica::recorder::Recorder;
use quorate_raft::replica::restart::{PROMISE_MAX, VoteGate};
use quorate_raft::replica::role::RoleEvent;
pub use quorate_raft::replica::roster::{SessionPeer, SessionPeers};
use quorate_raft::replica::settings::AdoptedSettings;
pub use quorate_raft::replica::settings::{FleetPolicy, LocalSettings, handshake_settings};
use quorate_raft::replica::shared::Replica;
use quorate_raft::replica::state::State;
pub use quorate_raft::replica::state::Vacancies;
pub use quorate_raft::replica::store::Store;
pub use quorate_raft::replica::test_hook;
use quorate_raft::replica::unreadable::DecodeFailure;
use quorate_raft::replica::uplink::Uplink;
pub use quorate_raft::replica::wire::{Advice, Directions};
use quorate_raft::replica::yield_promise::YieldPromise;
use quorate_raft::requests::departed::Departed;
pub use quorate_raft::requests::departed::SessionTimeout;
use quorate_raft::requests::features::Features;
use quorate_raft::requests::index_queue::ReadIndexQueue;
use quorate_raft::requests::session_clocks::SessionClocks;
use quorate_raft::requests::shared::Requests;
use quorate_raft::requests::speculative::Sequencer;
pub use quorate_raft::requests::speculative::Settings as ScriptSettings;
pub use quorate_raft::session::batch::Sequence;
use quorate_raft::session::batch::Submission;
pub use quorate_raft::session::clients::{BOUND_MAX, Client, Clients};
pub use quorate_raft::session::followers::{ChangeQueue, EntryChanges};
pub use quorate_raft::session::lost_bindings::BoundItem;
use quorate_raft::session::notices;
pub use quorate_raft::session::notices::Notice;
pub use quorate_raft::session::notifications::{Announcement, Notifications};
use quorate_raft::session::pending::PendingWrites;
pub use quorate_raft::session::progress::Progress;
pub use quorate_raft::session::readers::StreamWait;
pub use quorate_raft::session::receipts::Receipt;
#[cfg(feature = "testing")]
pub use quorate_raft::session::receipts::Receipts;
pub use quorate_raft::session::removals::{Filter, Target};
pub use quorate_raft::session::tracking::{Inbox, Invalidations, Tracker, Trackers};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use self::backup::{Backup, BackupError};
pub use self::durability::DurableError;
pub use self::fleet::probe;
use self::light::shared::Light;
pub use self::recovery::formation::Expect;
pub use self::recovery::machine::decision::decide_alone;
pub use self::recovery::machine::facts::Candidate;
pub use self::recovery::machine::facts::{Arrival, DiscoveryState, DnsView, SeedView, Seniority};
pub use self::recovery::manual_recovery::{KeptState, RecoveryMode, RecoveryReport};
pub use self::recovery::manual_recovery::{Recovered, Refusal};
pub use self::recovery::merges::DivergedState;
use self::recovery::shared::Recovery;
use self::recovery::{driver, formation, manual_recovery};
pub use self::status::{Role, Status};
pub use self::store::activity::ServerState;
pub use self::store::hand_over::Stance;
pub use self::store::head::Hold;
pub use self::store::options::{Instance, StoreOptions};
pub use self::store::owners::{OWNER_VARIABLE, Service, ServiceKind};
pub use self::store::remote::{Remote, StoreAccess};
pub use self::store_status::StoreStatus;
use self::tasks::Inboxes;
use self::voters::leave;
use self::voters::shared::Voters;
pub use self::voters::tracker::LastDecision;
pub use self::voters::tracker::Turnover;

/// Delay before the cluster automatically moves to a feature level that all members support.
pub const LEVEL_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// The inputs of [`Consensus::start`].
#[derive(Debug)]
pub struct Parts {
    /// This node's settings.
    pub config: Config,
    /// The node's log, snapshots and id.
    pub store: Store,
    /// This node's address and location.
    pub placement: Placement,
    /// The transport to other nodes.
    pub transport: Transport,
    /// Maximum size of one submission in bytes. Must fit into a transport frame.
    pub submission_max: usize,
    /// The wall clock.
    pub clock: Clock,
    /// Seed for the random number generator.
    pub rng_seed: [u8; 32],
    /// The lock files that show which processes on this host are alive.
    pub host: Host,
    /// A test hook that receives consensus events. `None` in production.
    pub witness: Option<Arc<dyn test_hook::TestHook>>,
}

/// Consensus on this node. Cheap to clone.
#[derive(Clone)]
pub struct Consensus {
    shared: Arc<Recovery>,
    submissions: mpsc::Sender<Submission>,
    light: Arc<Light>,
    durable_requests: Arc<durability::DurableRequests>,
    /// Background tasks, aborted on `stop` or when the last clone is dropped.
    tasks: Arc<Mutex<JoinSet<()>>>,
    /// Name of the first task that ended. No task should end while the node runs.
    ended: watch::Sender<Option<&'static str>>,
    notices: Arc<Mutex<Option<mpsc::Receiver<Notice>>>>,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").field("node", &self.shared.replica.node).finish_non_exhaustive()
    }
}

/// Returns the initial settings, and a gate that honours the previous process's lease promises.
fn restore_settings(
    log: &quorate_raft::replica::log::LogStore,
    local: &LocalSettings,
) -> (AdoptedSettings, VoteGate) {
    let configured = AdoptedSettings::new(local.configured);
    match (log.is_used(), log.settings().filter(AdoptedSettings::is_valid)) {
        (false, _) => (configured, VoteGate::new(Duration::ZERO)),
        (true, Some(stored)) => (stored, VoteGate::new(PROMISE_MAX)),
        // A data folder of release 0.2.0, whose promises lasted for the configured `election_max`.
        (true, None) => (
            configured,
            VoteGate::new(Timing::from_settings(&local.configured).election_max.max(PROMISE_MAX)),
        ),
    }
}

impl Consensus {
    /// Starts consensus without joining a cluster. Continue with [`Consensus::form_alone`] or
    /// [`Consensus::step_towards_cluster`].
    ///
    /// # Errors
    /// [`Error::Fatal`] when the engine refuses the configuration.
    pub fn start(parts: Parts, local: LocalSettings) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let Parts { config, store, placement, transport, clock, .. } = parts;
            let Store { node, log, snapshots } = store;
            if let Some(witness) = parts.witness {
                let stored = snapshots.newest().and_then(|(meta, _)| meta.last_log_id);
                log.attach_test_hook(witness, node, stored);
            }
            let clients = Clients::default();
            let (outbox, notices) = notices::channel();
            let pending = PendingWrites::new(node, clients.clone(), parts.submission_max, outbox);
            let time = ClusterTime::new(clock.clone(), log.last_index());
            let (followed, gate) = restore_settings(&log, &local);
            let state = Arc::new(State::new(followed, pending, log.test_hook(), time));
            let links = Arc::new(Links::new(transport, config.clone(), parts.host, log.clone()));
            let lease = Arc::new(Lease::default());
            let engines =
                Engines::new(Timing::from_settings(&followed.in_effect), Arc::clone(&lease));
            let (engine, key) = engines.start_first(node, &links, &log, &snapshots, &state).await?;
            let copy = CopyState::new(local.policy.copy == CopyMode::Always || log.is_durable());
            let replica = Replica {
                config,
                local,
                node,
                placement,
                clock,
                links,
                log,
                snapshots,
                engine,
                engines,
                state,
                copy,
                uplink: Uplink::default(),
                yield_promise: YieldPromise::default(),
                lease,
                gate,
                decode_failure: DecodeFailure::default(),
                formation_lock: tokio::sync::RwLock::default(),
                rng: Mutex::new(StdRng::from_seed(parts.rng_seed)),
            };
            replica.publish_settings();
            // A sole voter has promised no lease to another node, so it may elect itself at once.
            if replica.voters().iter().any(|voter| *voter != node) {
                replica.gate.delay_elections(replica.raft(), replica.links.transport.task_owner());
            }
            Ok(Self::spawn(Arc::new(replica), key, clients, notices, parts.submission_max))
        })
    }

    /// Builds the higher layers on `replica`, and starts their tasks.
    fn spawn(
        replica: Arc<Replica>,
        key: EngineKey,
        clients: Clients,
        notices: mpsc::Receiver<Notice>,
        submission_max: usize,
    ) -> Self {
        let (submissions, queue) = mpsc::channel(replica.config.queue_max.max(1));
        let (reads, inbox) = mpsc::channel(replica.config.queue_max.max(1));
        let (read_indexes, waiters) = ReadIndexQueue::new();
        let requests = Requests {
            observers: Arc::new(Observers::new(Arc::clone(&replica))),
            features: Features::new(&replica),
            replica,
            session_clocks: SessionClocks::default(),
            departed: Departed::default(),
            clients,
            read_indexes,
            order: Sequencer::default(),
            evictions: Mutex::default(),
            unreadable_batch: Mutex::default(),
            last_renewal: Mutex::new(Instant::now()),
            submission_max,
        };
        let (driver, recovery) = driver::Handle::new(key);
        let shared = Arc::new(Recovery::new(Arc::new(Voters::new(Arc::new(requests))), driver));
        let light = Arc::new(Light::new(Arc::clone(&shared), reads));
        // A node that may be light asks for its role before it joins gossip.
        light::roles::stand_by(&light);
        let ended = watch::Sender::new(None);
        let inboxes = Inboxes { submissions: queue, reads: inbox, read_indexes: waiters, recovery };
        let tasks = tasks::start(&light, &submissions, inboxes, &ended);
        let tasks = Arc::new(Mutex::new(tasks));
        let notices = Arc::new(Mutex::new(Some(notices)));
        Self { shared, submissions, light, durable_requests: Arc::default(), tasks, ended, notices }
    }

    /// Serves a stream that a peer has opened for consensus, until it ends.
    pub async fn serve(&self, inbound: Inbound) {
        serve::serve(Arc::clone(&self.light), inbound).await;
    }

    /// Sets the addresses that nodes advertise. They override those in the Raft membership.
    pub fn set_addresses(&self, addresses: BTreeMap<NodeId, SocketAddr>) {
        self.shared.replica.links.set_addresses(addresses);
    }

    /// Forms a single-node cluster, unless this node has resumed an existing cluster.
    ///
    /// # Errors
    /// [`Error::Fatal`] when the engine refuses.
    pub async fn form_alone(&self) -> Result<(), Error> {
        formation::form_alone(&self.shared, Origin::Established).await
    }

    /// Tries to join the cluster of `others`, or to bootstrap one once `expect` is met.
    ///
    /// Call this every few hundred milliseconds. A node that is already in a cluster only checks
    /// whether it must yield to another.
    pub async fn step_towards_cluster(&self, others: &[Candidate], expect: Option<Expect>) {
        let current = self.shared.replica.links.formation();
        let arriving = others.iter().filter(|other| other.formation.is_none_or(|id| id == current));
        let can_upgrade = self.level() < self.shared.replica.local.supported;
        let arriving = arriving.filter(|_| can_upgrade).map(|it| (it.node, it.placement.clone()));
        self.shared.requests.features.set_arriving(arriving.collect());
        formation::see(&self.shared, others).await;
        formation::step(&self.shared, others, expect).await;
    }

    /// Returns this node's estimate of the cluster time, for unconfirmed reads.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.shared.replica.state.time.now()
    }

    /// Returns the revision of this node's state; see [`quorate_data::command::Watched`].
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.shared.replica.state.with(quorate_data::keyspace::Keyspace::revision)
    }

    /// Sets the limits for scripts that run while this node leads.
    pub fn set_script_settings(&self, settings: ScriptSettings) {
        self.shared.requests.order.set_script_settings(settings);
    }

    /// Kills the Lua script running on the leader. Returns `true` if there was one.
    pub async fn kill_script(&self) -> bool {
        self.shared.requests.kill_script().await
    }

    /// Returns a handle that tracks how much of the log this node has applied.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let state = &self.shared.replica.state;
        Progress::new(state.applied(), state.pending.written.clone(), state.interest.clone())
    }

    /// The live sessions, as this node has applied them.
    #[must_use]
    pub fn sessions(&self) -> watch::Receiver<SessionPeers> {
        self.shared.replica.state.sessions()
    }

    /// Watches the dead processes of this host whose sessions are still open.
    #[must_use]
    pub fn dead(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.shared.dead.subscribe()
    }

    /// This node's session, once it is open.
    #[must_use]
    pub fn session(&self) -> Option<SessionId> {
        self.shared.replica.state.pending.session()
    }

    /// Returns `true` once this node ends its session in order to leave. It opens no other.
    pub fn is_retired(&self) -> bool {
        self.shared.replica.state.pending.is_retired()
    }

    /// Stops opening sessions, as the first step of a leave does.
    #[cfg(any(test, feature = "testing"))]
    pub fn retire(&self) {
        self.shared.replica.state.pending.retire();
    }

    /// The clients of this node.
    #[must_use]
    pub fn clients(&self) -> &Clients {
        &self.shared.requests.clients
    }

    /// Takes the receiver of [`Notice`]s. Later calls return a closed channel.
    #[must_use]
    pub fn notices(&self) -> mpsc::Receiver<Notice> {
        self.notices.lock().take().unwrap_or_else(|| mpsc::channel(1).1)
    }

    /// The keyspace notifications of the entries that this node applies.
    #[must_use]
    pub fn notifications(&self) -> &Arc<Notifications> {
        &self.shared.replica.state.notifications
    }

    /// Returns this node's formation, or `None` if it is in no cluster.
    #[must_use]
    pub fn formation(&self) -> Option<FormationId> {
        let mirrored = self.shared.replica.with_mirror(|it| it.history.formation);
        mirrored.filter(|it| it.is_some()).or_else(|| self.formation_of_copy())
    }

    /// Transfers this node's leadership and vote to other nodes, while it keeps serving.
    ///
    /// Waits without a limit while a node that stays can take over. Without a leader or such a
    /// node, it returns after 1.5 s plus 25 round trips to the farthest node.
    ///
    /// # Cancel safety
    /// Cancel safe. A transfer that has started continues.
    pub async fn hand_over(&self) {
        leave::hand_over(&self.shared.voters).await;
    }

    /// The first part of [`Self::hand_over`]: waits until this node's vote and copy are not needed.
    pub async fn resign(&self) {
        leave::resign(&self.shared.voters).await;
        if self.await_acquisition().await {
            leave::resign(&self.shared.voters).await;
        }
    }

    /// Sets the draining nodes, which are chosen as voters only as a last resort.
    pub fn set_draining(&self, nodes: &[NodeId]) {
        self.shared.voters.tracker.set_draining(nodes);
    }

    /// Returns the draining nodes whose votes stay where they are, while this node leads.
    pub fn kept_drainers(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.shared.voters.tracker.kept_drainers.subscribe()
    }

    /// Sets the nodes that a leaving node waits for, and those that it need not wait for.
    pub fn set_turnover(&self, turnover: Turnover) {
        self.shared.voters.tracker.lock().gossip = turnover;
    }

    /// Returns the sessions that this node has ended for their silence, for other nodes' [`Turnover`].
    pub fn timed_out_sessions(&self) -> Vec<SessionTimeout> {
        let listed = self.shared.voters.tracker.lock().gossip.listed.clone();
        self.shared.requests.departed.timeouts(&listed)
    }

    /// Waits until the other nodes on this host have exited, or until `timeout` elapses.
    ///
    /// Also waits until they have lost their votes and sessions, and this node has a leader. This
    /// node then has every write that they acknowledged, and can safely stop last.
    pub async fn outlast(&self, timeout: Duration) {
        leave::wait_until_last(&self.shared.voters, timeout).await;
    }

    /// Calls [`Self::hand_over`], then ends the session.
    pub async fn leave(&self) {
        if self.shared.store.stance() == Stance::Aside && !self.shared.replica.is_member() {
            // Its session has ended with the hand-over, and it reaches no node to tell.
            return self.shared.replica.state.pending.retire();
        }
        leave::leave(&self.shared.voters).await;
        Box::pin(self.shared.store.leave()).await;
    }

    /// Restarts the cluster from this node's state, as the only voter of the next epoch.
    ///
    /// Use this only if the majority is gone for good. Acknowledged writes that have not reached
    /// this node are lost.
    ///
    /// # Errors
    /// [`Refusal::Led`] if this node or a reachable peer has a leader with a quorum.
    pub async fn recover(&self) -> Result<Recovered, Refusal> {
        self.recover_with(RecoveryMode::Execute).await.map(Recovered::from)
    }

    /// Like [`Self::recover`], and describes the state that the cluster continues from.
    pub fn recover_with(
        &self,
        mode: RecoveryMode,
    ) -> BoxFuture<'_, Result<RecoveryReport, Refusal>> {
        Box::pin(async move {
            if let Some(leader) = self.shared.replica.light_leader() {
                return Err(Refusal::Led { leader: format!("node {leader}") });
            }
            if self.is_light() {
                light::roles::prepare_recovery(&self.light).await.map_err(Error::Fatal)?;
            }
            // Spawned, so that a caller that gives up cannot cancel the recovery halfway.
            let shared = Arc::clone(&self.shared);
            let task = shared
                .replica
                .task("manual recovery")
                .spawn(async move { manual_recovery::recover(&shared, mode, true).await });
            task.await.map_err(|error| Error::Fatal(error.to_string()))?
        })
    }

    /// Waits until consensus fails and returns the cause. The node must then stop.
    pub async fn failed(&self) -> Error {
        tasks::failed(&self.shared, &self.ended).await
    }

    /// Stops as a crash would, although the process may keep running. Pending calls fail.
    ///
    /// The released lock proves to the other processes that this node is dead and its journal is
    /// final. So it is released last, when nothing can apply an entry or start an engine.
    pub fn abort(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let replica = &self.shared.replica;
            self.stop_tasks().await;
            replica.state.pending.fail_all();
            replica.fail("this node has failed".to_owned()).await;
            replica.engines.gate.lock().close();
            self.release_host(false);
        })
    }

    /// Releases this process's lock, once its engine has stopped.
    ///
    /// The other nodes of this machine then elect a leader without waiting for a lease. Reads under
    /// a lease need no engine, so they would be stale if the lease did not end first.
    fn release_host(&self, is_leave_confirmed: bool) {
        let replica = &self.shared.replica;
        replica.lease.renounce(replica.log.vote());
        replica.links.host.release(is_leave_confirmed);
    }

    /// Ends the tasks, and the streams to the gateway, to light nodes and to the listeners of
    /// notifications.
    async fn stop_tasks(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        self.shared.replica.uplink.stop();
        self.shared.replica.state.role.apply(RoleEvent::CopyNotNeeded);
        self.shared.replica.state.feeds.close_all();
        self.shared.replica.state.notifications.close();
    }

    /// Stops the engine. Pending calls fail.
    pub async fn stop(&self) {
        self.stop_tasks().await;
        self.shared.replica.stop_engine().await;
        self.shared.replica.state.pending.fail_all();
        // This node may be a voter without knowing it yet. Unless the leader has released it, leave
        // proof of its death, or the other voters could wait for it forever.
        let is_alone = !self.is_light()
            && self.shared.replica.voters().iter().all(|voter| *voter == self.shared.replica.node);
        self.release_host(is_alone || self.shared.voters.is_leave_confirmed());
    }

    /// Closes the journal and the data folder of a node that has stopped, so that another node of
    /// this process can use the folder while handles of this one remain.
    pub fn close_files(&self) {
        let replica = &self.shared.replica;
        replica.state.record(|recorder| recorder.close_files());
        replica.log.close();
        replica.snapshots.close();
        self.shared.store.release_locks();
    }
}
