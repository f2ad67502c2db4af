//! Starts and stops the clients and subscribers of a run.
//!
//! Once the clients are stopped, none of their operations is in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedRwLockWriteGuard, mpsc, watch};
use tokio::task::JoinHandle;

use super::client_pool::{ClientPool, Clients};
use super::janitor::{self, KeyChecker};
use super::subscribers;
use super::workload::Workload;
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::Outcome;
use crate::harness::rng::Rng;

/// Clients per pool, which bounds the concurrency on a key.
const CLIENTS_PER_POOL: usize = 8;
/// Restless clients per workload. Enough to reach the rate at 100 ms latency.
const RESTLESS_CLIENTS: usize = 24;
/// The send rate as a percentage of the target rate, to make up for time lost to faults.
const RATE_PERCENT: u32 = 130;
/// Maximum number of retired keys queued for the janitor.
const RETIRED_MAX: usize = 4096;

/// How clients react to a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// They give up after a few seconds, and move to another node after an error.
    Restless,
    /// They wait for each reply, and stay at their node for as long as it runs.
    Patient,
    /// Like `Patient`, for planned changes: any error rejects the run, and a command whose
    /// connection ends without a reply must have had no effect.
    Strict,
}

/// What the clients of a run do.
#[derive(Debug, Clone)]
pub(crate) struct LoadConfig {
    pub(super) workloads: Vec<Workload>,
    /// The number of clients, which is rounded up so that each workload has the same.
    pub(super) clients: usize,
    /// Operations a second.
    pub(super) rate: u32,
    pub(super) style: Style,
}

impl LoadConfig {
    /// Describes the load of a run with random faults.
    pub(super) fn restless(workloads: &[Workload], rate: u32) -> Self {
        let clients = on_redis_port(workloads).count() * RESTLESS_CLIENTS;
        Self { workloads: workloads.to_vec(), clients, rate, style: Style::Restless }
    }
}

fn on_redis_port(workloads: &[Workload]) -> impl Iterator<Item = &Workload> {
    workloads.iter().filter(|workload| **workload != Workload::Colyseus)
}

/// The running clients, subscribers and janitor.
pub(super) struct Load {
    pools: Vec<(Workload, Arc<ClientPool>)>,
    shared: Arc<Clients>,
    stop_listening: Arc<AtomicBool>,
    /// The clients, and last the janitor.
    clients: Vec<JoinHandle<()>>,
    subscribers: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the clients, whose home nodes are spread over `slots`.
    pub(super) fn start(
        config: &LoadConfig,
        slots: &[usize],
        checker: &KeyChecker,
        endpoints: &watch::Receiver<Vec<Endpoint>>,
        rng: &mut Rng,
    ) -> Self {
        let workloads = on_redis_port(&config.workloads).count();
        let per_workload = config.clients.div_ceil(workloads.max(1));
        let count = u32::try_from(per_workload * workloads).unwrap_or(u32::MAX);
        let shared = Arc::new(Clients {
            style: config.style,
            endpoints: endpoints.clone(),
            interval: Duration::from_secs(100) * count / config.rate.max(1) / RATE_PERCENT,
            stop: Arc::default(),
            gate: Arc::default(),
        });
        let (retired_tx, retired) = mpsc::channel(RETIRED_MAX);
        let mut pools = Vec::new();
        let mut clients = Vec::new();
        let mut homes = slots.iter().copied().cycle();
        for workload in on_redis_port(&config.workloads) {
            for first in (0..per_workload).step_by(CLIENTS_PER_POOL) {
                let pool = ClientPool::new(*workload, &checker.journal, retired_tx.clone());
                for home in homes.by_ref().take(CLIENTS_PER_POOL.min(per_workload - first)) {
                    clients.push(pool.spawn_client(home, &shared, rng.fork()));
                }
                pools.push((*workload, pool));
            }
        }
        let stop = Arc::clone(&shared.stop);
        let janitor = janitor::run(checker.clone(), retired, endpoints.clone(), rng.fork(), stop);
        clients.push(tokio::spawn(janitor));
        let mut load = Self {
            pools,
            shared,
            stop_listening: Arc::default(),
            clients,
            subscribers: Vec::new(),
        };
        let channels: Vec<_> = load.pools(Workload::PubSub).map(|pool| pool.keys()).collect();
        for slot in slots.iter().filter(|_| !channels.is_empty()) {
            load.subscribers.push(subscribers::start(
                *slot,
                &checker.journal,
                endpoints.clone(),
                channels.clone(),
                &load.stop_listening,
            ));
        }
        load
    }

    /// Waits for the operations in flight, and holds the clients until the guard is dropped.
    pub(super) async fn pause(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.shared.gate).write_owned().await
    }

    /// Stops the clients and waits for their last operations. Subscribers keep running.
    ///
    /// # Errors
    /// When a task panicked.
    pub(super) async fn stop_clients(&mut self) -> Outcome {
        self.shared.stop.store(true, Ordering::Relaxed);
        join_all(&mut self.clients).await
    }

    pub(super) fn pools(&self, workload: Workload) -> impl Iterator<Item = &Arc<ClientPool>> {
        let matching = self.pools.iter().filter(move |(other, _)| *other == workload);
        matching.map(|(_, pool)| pool)
    }

    /// Stops the subscribers.
    ///
    /// # Errors
    /// When a task panicked.
    pub(super) async fn stop_listening(&mut self) -> Outcome {
        self.stop_listening.store(true, Ordering::Relaxed);
        join_all(&mut self.subscribers).await
    }
}

async fn join_all(tasks: &mut Vec<JoinHandle<()>>) -> Outcome {
    for task in tasks.drain(..) {
        task.await?;
    }
    Ok(())
}
