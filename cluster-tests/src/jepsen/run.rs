//! The runner of all tests with real processes: it forms a cluster, runs clients against it, and
//! judges their history.
//!
//! Its caller decides what happens in between: `jepsen` injects random faults, and a scenario
//! follows a [`Plan`](super::Plan). Once the cluster has formed, the history is always checked. A
//! run that does not finish cleanly is rejected, never passed.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::time::Clock;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::conclusion::{Conclusion, Report};
use super::finals;
use super::janitor::KeyChecker;
use super::journal::Journal;
use super::load::{Load, LoadConfig};
use super::monitor::{self, FaultStatus};
use super::nemesis::{FaultEnv, await_writes};
use super::samples::{self, Samples};
use super::workload::Workload;
use crate::check::history::{Head, Line};
use crate::harness::failure::Outcome;
use crate::harness::process::Cluster;

/// How long the cluster may take to form, and to serve everywhere again once all faults are over.
pub(crate) const SETTLE_DEADLINE: Duration = Duration::from_secs(90);

/// What a run is called, how its cluster begins, and what its clients do.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    /// The families of faults, or the scenario.
    pub(crate) name: String,
    /// How many of the nodes vote once the cluster has formed.
    pub(crate) voters: usize,
    pub(crate) load: LoadConfig,
    pub(crate) rng_seed: u64,
    /// The folder for the history and its report. Without one, only a failed run keeps them.
    pub(crate) out: Option<PathBuf>,
    /// Whether to print a line every few seconds.
    pub(crate) shows_progress: bool,
}

/// A cluster with its clients at work.
pub(crate) struct Run {
    pub(crate) env: FaultEnv,
    pub(crate) checker: KeyChecker,
    /// How long the nodes took from their start until all were ready.
    pub(crate) ready_after: Duration,
    pub(super) load: Load,
    pub(super) status: FaultStatus,
    pub(super) conclusion: Conclusion,
    started: Instant,
    stop: Arc<AtomicBool>,
    monitor: JoinHandle<()>,
    sampler: JoinHandle<Samples>,
}

impl Run {
    /// Starts the nodes of `env`, waits until they have settled, and starts the clients.
    ///
    /// # Errors
    /// When the cluster does not form.
    pub(crate) async fn start(setup: Setup, mut env: FaultEnv) -> Outcome<Self> {
        let ready_after = form(&mut env, setup.voters).await.map_err(|failure| {
            let kept = env.cluster.keep().display();
            failure.during(format!("forming the cluster; logs are kept in {kept}"))
        })?;
        let conclusion = Conclusion::new(&setup, env.slots.len())?;
        let journal = Arc::new(Journal::new(setup.load.style));
        journal.recorder.to_file(&conclusion.history_file())?;
        journal.recorder.record(Line::Head(head(&setup, env.slots.len())));
        let checker = KeyChecker::new(&journal);
        let stop = Arc::default();
        let status = FaultStatus::default();
        let progress = setup.shows_progress.then(|| status.clone());
        let monitor = monitor::watch(&journal, &env.cluster, progress, &stop);
        let sampler = samples::start(&journal, &env.cluster, &env.slots, &stop);
        let slots = env.serving_slots();
        let load =
            Load::start(&setup.load, &slots, &checker, &env.cluster.endpoints(), &mut env.rng);
        let started = Instant::now();
        Ok(Self {
            env,
            checker,
            ready_after,
            load,
            status,
            conclusion,
            started,
            stop,
            monitor,
            sampler,
        })
    }

    pub(crate) const fn cluster(&mut self) -> &mut Cluster {
        &mut self.env.cluster
    }

    pub(crate) fn journal(&self) -> &Arc<Journal> {
        &self.checker.journal
    }

    /// Rejects the run if `outcome` is a failure.
    pub(super) fn require(&mut self, what: &str, outcome: Outcome) {
        self.conclusion.reasons.extend(outcome.err().map(|failure| format!("{what}: {failure}")));
    }

    /// Stops the clients, and then reads every key and channel at every node. Returns the samples
    /// of memory and disk.
    pub(super) async fn wind_down(&mut self) -> Samples {
        self.conclusion.elapsed = self.started.elapsed();
        self.status.set("the end");
        let stopped = self.load.stop_clients().await;
        self.require("the clients", stopped);
        let read = self.last_phase().await;
        self.require("the last phase", read);
        let stopped = self.load.stop_listening().await;
        self.require("the subscribers", stopped);
        self.stop.store(true, Ordering::Relaxed);
        let ended = (&mut self.monitor).await;
        self.require("the monitor", ended.map_err(Into::into));
        (&mut self.sampler).await.unwrap_or_else(|error| {
            self.require("the samples", Err(error.into()));
            Samples::new()
        })
    }

    async fn last_phase(&mut self) -> Outcome {
        await_writes(&mut self.env.cluster).await?;
        let endpoints = self.env.cluster.open();
        finals::read_all(self.journal(), &endpoints).await?;
        let pools: Vec<_> = self.load.pools(Workload::PubSub).cloned().collect();
        finals::publish_all(self.journal(), &endpoints, &pools).await
    }

    /// Checks the keys that are left, and reaches the verdict. Call after [`Run::wind_down`].
    pub(super) async fn conclude(mut self) -> Outcome<Report> {
        for key in self.journal().live_keys() {
            match Workload::from_key(&key) {
                Some(workload) => self.checker.check(workload, key).await,
                None => self.conclusion.reasons.push(format!("nobody knows the key {key}")),
            }
        }
        self.conclusion.reach(&self.checker, &mut self.env)
    }
}

/// Starts the nodes, and returns how long they took to become ready.
async fn form(env: &mut FaultEnv, voters: usize) -> Outcome<Duration> {
    let start = Instant::now();
    env.cluster.start_nodes(&env.slots.clone()).await?;
    let ready_after = start.elapsed();
    env.cluster.settle(voters, SETTLE_DEADLINE).await?;
    for slot in env.added.clone() {
        env.cluster.start_nodes(&[slot]).await?;
    }
    Ok(ready_after)
}

fn head(setup: &Setup, nodes: usize) -> Head {
    let names: Vec<&str> = setup.load.workloads.iter().map(|workload| workload.name()).collect();
    let started = Clock::system().now().as_millis() / 1000;
    Head {
        rng_seed: setup.rng_seed,
        nodes: u8::try_from(nodes).unwrap_or(u8::MAX),
        workload: names.join(","),
        faults: setup.name.clone(),
        started: format!("{started} s after 1970"),
    }
}
