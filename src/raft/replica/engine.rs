//! Configures and starts the `openraft` engine.
//!
//! Only the owner of the [`EngineKey`] can replace the engine. The engine never takes snapshots or
//! purges the log by itself; see `observers/compaction.rs`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use parking_lot::RwLock;
use quorate_base::ids::NodeId;
use tokio::sync::{MutexGuard, watch};
use tokio::time::Instant;

use super::elections::{self, Hold};
use super::lease::Lease;
use super::links::Links;
use super::log::LogStore;
use super::machine::{ApplyGate, StateMachine};
use super::network::Network;
use super::raft::Types;
use super::shared::Replica;
use super::snapshots::Snapshots;
use super::state::State;
use super::test_hook::Seen;
use crate::config::{Config, Timing};
use crate::error::Error;

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Running, with a number that identifies this engine instance.
    Running(u64),
    Restarting,
    /// The engine could not be restarted.
    Failed(String),
}

/// State that outlives engine restarts.
#[derive(Debug)]
pub struct Engines {
    /// The timing that the current engine was started with.
    timing: parking_lot::Mutex<Timing>,
    started_at: parking_lot::Mutex<Instant>,
    lease: Arc<Lease>,
    phase: watch::Sender<Phase>,
    /// Guards the current engine's access to the state.
    pub gate: parking_lot::Mutex<ApplyGate>,
    /// Held while the engine is replaced.
    restart_lock: tokio::sync::Mutex<()>,
}

impl Engines {
    pub fn new(timing: Timing, lease: Arc<Lease>) -> Self {
        Self {
            timing: parking_lot::Mutex::new(timing),
            started_at: parking_lot::Mutex::new(Instant::now()),
            lease,
            phase: watch::Sender::new(Phase::Running(0)),
            gate: parking_lot::Mutex::default(),
            restart_lock: tokio::sync::Mutex::default(),
        }
    }

    pub fn timing(&self) -> Timing {
        *self.timing.lock()
    }

    pub(crate) fn age(&self) -> Duration {
        self.started_at.lock().elapsed()
    }

    pub fn phase(&self) -> Phase {
        self.phase.borrow().clone()
    }

    pub fn watch_phase(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Waits until no engine is being replaced, and keeps it so while the guard exists.
    pub async fn hold(&self) -> MutexGuard<'_, ()> {
        self.restart_lock.lock().await
    }

    /// Starts a node's first engine, and returns it with the only key that can replace it.
    pub async fn start_first(
        &self,
        node: NodeId,
        links: &Arc<Links>,
        log: &LogStore,
        snapshots: &Snapshots,
        state: &Arc<State>,
    ) -> Result<(Engine, EngineKey), Error> {
        let slot = Arc::new(RwLock::new(self.start(node, links, log, snapshots, state).await?));
        Ok((Engine(Arc::clone(&slot)), EngineKey { slot, number: 0 }))
    }

    /// Starts an engine on the existing log and state, with the current timing.
    ///
    /// Returns once the engine's metrics describe that log.
    fn start<'a>(
        &'a self,
        node: NodeId,
        links: &'a Arc<Links>,
        log: &'a LogStore,
        snapshots: &'a Snapshots,
        state: &'a Arc<State>,
    ) -> BoxFuture<'a, Result<Raft, Error>> {
        Box::pin(async move {
            let timing = state.timing();
            let settings = Arc::new(settings(&links.config, &timing)?);
            *self.timing.lock() = timing;
            let gate = ApplyGate::default();
            *self.gate.lock() = gate.clone();
            let machine = StateMachine::new(Arc::clone(state), gate, snapshots.clone());
            let lease = Arc::clone(&self.lease);
            let network = Network { links: Arc::clone(links), state: Arc::clone(state), lease };
            let started = async {
                let raft = Raft::new(node, settings, network, log.clone(), machine).await?;
                ignore_leader_contacts(&raft.server_metrics());
                // Until the engine's task has run, its metrics show no vote and no members.
                raft.with_raft_state(|_| ()).await.map(|()| raft).map_err(RaftError::Fatal)
            };
            let raft = links.transport.task_owner().quiet.around(started.boxed()).await;
            *self.started_at.lock() = Instant::now();
            let raft = raft.map_err(|error| {
                disk_error(log, snapshots).unwrap_or_else(|| Error::Fatal(error.to_string()))
            })?;
            // A sole voter would elect itself before the caller could prevent it.
            elections::hold(&raft, Hold::Start, true);
            let started = raft.clone();
            links.transport.task("first election").spawn(async move {
                tokio::time::sleep(timing.heartbeat * 2 / 5).await;
                elections::hold(&started, Hold::Start, false);
            });
            Ok(raft)
        })
    }
}

/// A node's current engine.
pub struct Engine(Arc<RwLock<Raft>>);

impl Engine {
    pub(super) fn get(&self) -> Raft {
        self.0.read().clone()
    }
}

/// The right to replace an [`Engine`]. It cannot be cloned.
pub struct EngineKey {
    slot: Arc<RwLock<Raft>>,
    /// The number of the current engine.
    number: u64,
}

/// A node between two engines.
pub struct Stopped<'a> {
    key: &'a mut EngineKey,
    replica: &'a Replica,
    _guard: MutexGuard<'a, ()>,
    /// The last term of the old engine.
    pub term: u64,
}

impl EngineKey {
    /// Stops the engine, and fences it off from the state. Fails if the node has failed.
    pub async fn stop<'a>(&'a mut self, replica: &'a Replica) -> Result<Stopped<'a>, Error> {
        let engines = &replica.engines;
        let guard = engines.hold().await;
        if let Phase::Failed(reason) = engines.phase() {
            return Err(Error::Fatal(reason));
        }
        // Set first, so that `tasks::failed` does not mistake the shutdown for a crash.
        engines.phase.send_replace(Phase::Restarting);
        let raft = replica.raft();
        replica.stop_engine().await;
        // The apply task can outlive the shutdown.
        engines.gate.lock().close();
        replica.state.test_hook.report(|| Seen::EngineStopped);
        let term = raft.metrics().borrow_watched().current_term;
        Ok(Stopped { key: self, replica, _guard: guard, term })
    }
}

impl Stopped<'_> {
    /// Starts the next engine, unless `changed` is an error. An error leaves the node without an
    /// engine, so it is final.
    pub async fn restart(self, changed: Result<bool, Error>) -> Result<bool, Error> {
        let Replica { engines, node, links, log, snapshots, state, .. } = self.replica;
        let fail =
            |error: &Error| drop(engines.phase.send_replace(Phase::Failed(error.to_string())));
        let is_changed = changed.inspect_err(fail)?;
        let raft = engines.start(*node, links, log, snapshots, state).await.inspect_err(fail)?;
        *self.key.slot.write() = raft;
        self.key.number = self.key.number.saturating_add(1);
        engines.phase.send_replace(Phase::Running(self.key.number));
        state.pending.changed.notify_one();
        Ok(is_changed)
    }
}

impl Replica {
    /// Stops this node for good, and reports `reason` to its program.
    pub async fn fail(&self, reason: String) {
        let _guard = self.engines.hold().await;
        self.engines.phase.send_replace(Phase::Failed(reason));
        // The embedding program may keep running, and must get no further write acknowledged.
        self.stop_engine().await;
    }

    /// Stops the current engine, and waits for its end.
    pub async fn stop_engine(&self) {
        let raft = self.raft();
        let quiet = &self.links.transport.task_owner().quiet;
        if let Err(error) = quiet.around(raft.shutdown().boxed()).await {
            tracing::warn!(%error, "the engine did not stop cleanly");
        }
    }
}

/// Watches an engine's vote, role, leader and membership. It closes when the engine stops.
pub(crate) type RoleChanges = WatchReceiverOf<Types, RaftServerMetrics<Types>>;

/// Keeps [`RoleChanges`] from also reporting each message from the leader, which would wake several
/// tasks for every entry and heartbeat.
fn ignore_leader_contacts(changes: &RoleChanges) {
    let mut seen: Option<RaftServerMetrics<Types>> = None;
    changes.filter_changes(Box::new(move |now| {
        if let Some(seen) = &mut seen {
            seen.last_leader_contact = now.last_leader_contact;
            if seen == now {
                return false;
            }
        }
        seen = Some(now.clone());
        true
    }));
}

pub fn disk_error(log: &LogStore, snapshots: &Snapshots) -> Option<Error> {
    log.failure().or_else(|| snapshots.failure()).map(|error| Error::Disk(error.to_string()))
}

fn settings(config: &Config, timing: &Timing) -> Result<openraft::Config, Error> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let engine = openraft::Config {
        cluster_name: "quorate".to_owned(),
        heartbeat_interval: millis(timing.heartbeat),
        heartbeat_min_interval: Some(millis(timing.heartbeat / 2)),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        install_snapshot_timeout: millis(config.snapshot_idle_timeout.saturating_mul(6)),
        max_payload_entries: 1024,
        max_append_entries: Some(4096),
        snapshot_policy: openraft::SnapshotPolicy::Never,
        replication_lag_threshold: u64::MAX,
        // Purged by size, see `compaction`.
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1024,
        // See `elections.rs`.
        enable_elect: false,
        enable_pre_vote: Some(true),
        // See `observers/idle_timer.rs`.
        quorum_loss_probe_interval: None,
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        // Retry quickly at first: an unreachable peer may be back at once, or never.
        backoff: Some("10ms 20ms 40ms..200ms".to_owned()),
        ..openraft::Config::default()
    };
    engine.validate().map_err(|error| Error::Fatal(error.to_string()))
}
