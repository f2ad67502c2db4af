//! Runs a planned course of events in place of random faults.
//!
//! A scenario describes its cluster and clients in a [`Plan`], and its steps as a function of the
//! [`Run`]. It passes only if its steps succeed, no node panics, and the checkers accept the history.

use std::time::Duration;

use tokio::time::sleep;

use super::load::{LoadConfig, Style};
use super::nemesis::{Abilities, FaultEnv, await_writes};
use super::run::{Run, SETTLE_DEADLINE, Setup};
use super::verdict::RunStatus;
use super::workload::Workload;
use crate::check::history::{FaultOutcome, Line, Nanos};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::process::{Cluster, Settings, wait_for};
use crate::harness::rng::Rng;

/// Operations a second of each client. Twelve clients resolve an outage to about 2 ms.
const CLIENT_RATE: u32 = 200;

/// The cluster and the clients of a scenario.
pub(crate) struct Plan {
    /// The cluster, whose nodes have not started yet.
    pub(crate) cluster: Cluster,
    pub(crate) setup: Setup,
    nodes: usize,
}

impl Plan {
    /// Plans a cluster of `nodes`, of which up to three vote, without clients.
    pub(crate) fn new(name: &str, nodes: usize, settings: Settings) -> Outcome<Self> {
        let setup = Setup {
            name: name.to_owned(),
            voters: nodes.min(3),
            load: LoadConfig { workloads: Vec::new(), clients: 0, rate: 0, style: Style::Patient },
            rng_seed: Rng::new(None).rng_seed(),
            out: None,
            shows_progress: false,
        };
        Ok(Self { cluster: Cluster::new(settings)?, setup, nodes })
    }

    /// Adds `count` clients, which are spread over the nodes. They use registers, counters and
    /// lists, so that the checkers notice any write that is lost or applied twice.
    pub(crate) fn with_clients(mut self, count: usize, style: Style) -> Self {
        let workloads = vec![Workload::Register, Workload::Counter, Workload::List];
        let rate = CLIENT_RATE.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX));
        self.setup.load = LoadConfig { workloads, clients: count, rate, style };
        self
    }

    /// Repeats the random choices of an earlier run, if there is a seed.
    pub(crate) fn with_seed(mut self, rng_seed: Option<u64>) -> Self {
        self.setup.rng_seed = rng_seed.unwrap_or(self.setup.rng_seed);
        self
    }

    /// Forms the cluster, starts the clients, takes the steps, and checks the history.
    ///
    /// # Errors
    /// When the run does not pass. The failure names the folders of its report and its logs.
    pub(crate) async fn play<T>(
        self,
        steps: impl AsyncFnOnce(&mut Run) -> Outcome<T>,
    ) -> Outcome<T> {
        let rng = Rng::new(Some(self.setup.rng_seed));
        let env = FaultEnv::new(self.cluster, self.nodes, rng, Abilities::default());
        let mut run = Box::pin(Run::start(self.setup, env)).await?;
        let result = Box::pin(steps(&mut run)).await;
        run.require("the scenario", result.as_ref().map(drop).map_err(Failure::clone));
        Box::pin(run.wind_down()).await;
        let report = run.conclude().await?;
        ensure(report.end == RunStatus::Valid, || report.lines.join("\n"))?;
        result
    }
}

impl Run {
    /// Waits until every node has acknowledged a client's write from now on, and then lets the
    /// clients work for `time`.
    pub(crate) async fn work_for(&self, time: Duration) -> Outcome {
        let since = self.journal().now();
        for slot in self.env.cluster.slots() {
            wait_for(&format!("a client's write at n{slot}"), SETTLE_DEADLINE, || async {
                let has_written = self.journal().timings().has_written(slot, since..Nanos::MAX);
                ensure(has_written, || "none was acknowledged".to_owned())
            })
            .await?;
        }
        sleep(time).await;
        Ok(())
    }

    /// Waits until `count` more operations have succeeded.
    pub(crate) async fn await_operations(&self, count: u64) -> Outcome {
        let goal = self.journal().counts().ok + count;
        wait_for("operations", SETTLE_DEADLINE, || async {
            let done = self.journal().counts().ok;
            ensure(done >= goal, || format!("{done} of {goal} have succeeded"))
        })
        .await
    }

    /// Records `act` as a fault, and waits until every running node accepts writes again.
    pub(crate) async fn disturb<T>(
        &mut self,
        name: &str,
        act: impl AsyncFnOnce(&mut Cluster) -> Outcome<T>,
    ) -> Outcome<T> {
        let at = self.journal().now();
        let fault = |until| Line::Fault {
            at,
            until,
            family: name.to_owned(),
            text: String::new(),
            outcome: FaultOutcome::Installed,
        };
        self.journal().record_global(fault(None));
        let result = act(self.cluster()).await.map_err(|failure| failure.during(name))?;
        await_writes(self.cluster()).await.map_err(|failure| failure.during(name))?;
        self.journal().record_global(fault(Some(self.journal().now())));
        Ok(result)
    }

    /// Returns the longest time between two acknowledged writes of one node, from the last write
    /// before `since`. Nodes in `except` do not count.
    pub(crate) fn write_gap(&self, since: Nanos, except: &[usize]) -> Outcome<Duration> {
        let timings = self.journal().timings();
        let slots = self.env.cluster.slots().into_iter().filter(|slot| !except.contains(slot));
        let gaps: Option<Vec<_>> = slots.map(|slot| timings.write_gap(Some(slot), since)).collect();
        let longest = gaps.and_then(|gaps| gaps.into_iter().max());
        longest.ok_or_else(|| Failure::new("a node acknowledged no write around the fault"))
    }

    /// Waits for the operations in flight, and holds the clients until the result is dropped.
    pub(crate) async fn pause_clients(&self) -> impl Send + use<> {
        self.load.pause().await
    }
}
