//! Starts and stops the clients and subscribers of a run.
//!
//! Once the clients are stopped, none of their operations is in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::client_pool::ClientPool;
use super::janitor::{self, KeyChecker};
use super::subscribers;
use super::workload::Workload;
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::rng::Rng;

/// Clients per pool, which bounds the concurrency on a key.
const CLIENTS_PER_POOL: usize = 8;
/// Client pools per workload, each with its own keys. Enough to reach the rate at 100 ms latency.
const POOLS: usize = 3;
/// The send rate as a percentage of the target rate, to make up for time lost to faults.
const RATE_PERCENT: u32 = 130;
/// Maximum number of retired keys queued for the janitor.
const RETIRED_MAX: usize = 4096;

/// The running clients, subscribers and janitor.
pub(super) struct Load {
    pools: Vec<(Workload, Arc<ClientPool>)>,
    stop: Arc<AtomicBool>,
    stop_listening: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
    subscribers: Vec<JoinHandle<()>>,
    janitor: JoinHandle<()>,
}

#[derive(Debug, Clone)]
pub(super) struct LoadConfig<'a> {
    pub(super) workloads: &'a [Workload],
    /// Operations a second.
    pub(super) rate: u32,
    pub(super) slots: &'a [usize],
}

impl Load {
    pub(super) fn start(
        config: &LoadConfig<'_>,
        checker: &KeyChecker,
        endpoints: &watch::Receiver<Vec<Endpoint>>,
        rng: &mut Rng,
    ) -> Self {
        let (stop, stop_listening) = (Arc::default(), Arc::default());
        let (retired_tx, retired) = mpsc::channel(RETIRED_MAX);
        let janitor = janitor::run(
            checker.clone(),
            retired,
            endpoints.clone(),
            rng.fork(),
            Arc::clone(&stop),
        );
        let mut load = Self {
            pools: Vec::new(),
            clients: Vec::new(),
            subscribers: Vec::new(),
            janitor: tokio::spawn(janitor),
            stop,
            stop_listening,
        };
        let count = config.workloads.len() * POOLS * CLIENTS_PER_POOL;
        let interval = Duration::from_secs(100) * u32::try_from(count).unwrap_or(u32::MAX)
            / config.rate.max(1)
            / RATE_PERCENT;
        for workload in config.workloads {
            for _ in 0..POOLS {
                let pool = ClientPool::new(*workload, &checker.journal, retired_tx.clone());
                for _ in 0..CLIENTS_PER_POOL {
                    let home = load.clients.len() % config.slots.len().max(1);
                    let home = config.slots.get(home).copied().unwrap_or(1);
                    let client_rng = rng.fork();
                    load.clients.push(pool.spawn_client(
                        home,
                        endpoints.clone(),
                        interval,
                        &load.stop,
                        client_rng,
                    ));
                }
                load.pools.push((*workload, pool));
            }
        }
        let channels: Vec<_> = load.pools(Workload::PubSub).map(|pool| pool.keys()).collect();
        for slot in config.slots.iter().filter(|_| !channels.is_empty()) {
            let (endpoints, channels) = (endpoints.clone(), channels.clone());
            let stop = &load.stop_listening;
            load.subscribers.push(subscribers::start(
                *slot,
                &checker.journal,
                endpoints,
                channels,
                stop,
            ));
        }
        load
    }

    /// Stops the clients and waits for their last operations. Subscribers keep running.
    ///
    /// # Errors
    /// When a task panicked.
    pub(super) async fn stop_clients(&mut self) -> Outcome {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.await.map_err(|error| Failure::new(format!("a client broke: {error}")))?;
        }
        let result = (&mut self.janitor).await;
        result.map_err(|error| Failure::new(format!("the janitor broke: {error}")))
    }

    pub(super) fn pools(&self, workload: Workload) -> impl Iterator<Item = &Arc<ClientPool>> {
        let matching = self.pools.iter().filter(move |(other, _)| *other == workload);
        matching.map(|(_, pool)| pool)
    }

    /// Stops the subscribers.
    ///
    /// # Errors
    /// When a task panicked.
    pub(super) async fn stop_listening(self) -> Outcome {
        self.stop_listening.store(true, Ordering::Relaxed);
        for subscriber in self.subscribers {
            let ended = subscriber.await;
            ended.map_err(|error| Failure::new(format!("a subscriber broke: {error}")))?;
        }
        Ok(())
    }
}
