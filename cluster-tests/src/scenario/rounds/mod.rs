//! Repeatedly subscribes on one node and immediately publishes on another. No message may be
//! missed.
//!
//! A run that should exercise pruning fails if no channel was pruned and grafted.

mod fleet_changes;
mod session;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use self::fleet_changes::FleetEvents;
use self::session::{Shape, Shared};
use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures;
use crate::harness::metrics::Counters;
use crate::harness::process::Settings;
use crate::jepsen::{Plan, Run};

/// How many clients per node make the background traffic.
const CHURNERS_PER_NODE: usize = 4;
/// Counts the channels that a node has pruned at a peer, and has grafted again.
const GRAFTS_METRIC: &str = "quorate_lane_grafts_total";

/// Command-line arguments.
#[derive(Debug, Clone, clap::Args)]
pub struct RoundsArgs {
    /// Number of rounds; with --fleet, rounds continue until a join and a kill have happened
    #[arg(long, default_value_t = 100_000)]
    rounds: u64,
    /// Number of nodes; approximate with --fleet
    #[arg(long)]
    nodes: Option<usize>,
    /// How many clients do rounds at the same time
    #[arg(long, default_value_t = 16)]
    workers: usize,
    /// Background subscribes (and unsubscribes) per second on busy channels; 0 for none
    #[arg(long, default_value_t = 0)]
    churn: usize,
    /// How many busy channels
    #[arg(long, default_value_t = 10_000)]
    channels: usize,
    /// Messages per second across the busy channels
    #[arg(long, default_value_t = 4_000)]
    publishes: usize,
    /// Let nodes join, leave and be killed meanwhile
    #[arg(long)]
    fleet: bool,
    /// Number of publisher and subscriber pairs that check message order
    #[arg(long, default_value_t = 4)]
    pairs: usize,
    /// `pubsub.prune_after` of the nodes
    #[arg(long)]
    prune_after: Option<u64>,
    /// Seed of the random number generator
    #[arg(long)]
    rng_seed: Option<u64>,
}

impl RoundsArgs {
    fn nodes(&self) -> usize {
        self.nodes.unwrap_or(if self.fleet { 5 } else { 3 })
    }

    /// Returns `true` if channels must get pruned and grafted.
    const fn expects_grafts(&self) -> bool {
        self.churn > 0 || self.fleet
    }

    /// Returns the shape of each client's sessions.
    fn shapes(&self) -> Vec<Shape> {
        let burst_max = if self.expects_grafts() { 14 } else { 0 };
        let worker = Shape { channels: None, burst_max, interval: Duration::ZERO };
        let pair = Shape { channels: Some(2), burst_max: 60, interval: Duration::from_millis(60) };
        let mut shapes = [vec![worker; self.workers], vec![pair; self.pairs]].concat();
        if self.churn > 0 {
            let count = self.nodes() * CHURNERS_PER_NODE;
            let churner = Shape {
                channels: Some(self.channels.div_ceil(count)),
                burst_max: 2 * self.publishes.div_ceil(self.churn),
                interval: Duration::from_secs_f64(count as f64 / self.churn as f64),
            };
            shapes.extend(vec![churner; count]);
        }
        shapes
    }

    fn config(&self) -> String {
        let mut config = String::new();
        if self.fleet {
            config += fleet_changes::CONFIG;
        }
        if let Some(count) = self.prune_after {
            config += &format!("[pubsub]\nprune_after = {count}\n");
        }
        config
    }
}

/// Runs all rounds and prints their results.
///
/// # Errors
/// Fails if a message was missed, or the run did not exercise what it should.
pub async fn run(args: &RoundsArgs) -> Outcome {
    let settings = Settings { config: args.config(), ..Settings::default() };
    let plan = Plan::new("rounds", args.nodes(), settings)?.with_seed(args.rng_seed);
    figures::note(format!("seed {}", plan.setup.rng_seed));
    plan.play(async |run| steps(args, run).await).await
}

async fn steps(args: &RoundsArgs, run: &mut Run) -> Outcome {
    let shared = Arc::new(Shared {
        checker: run.checker.clone(),
        endpoints: run.cluster().endpoints(),
        has_faults: args.fleet,
        is_over: AtomicBool::default(),
        rounds: AtomicU64::default(),
        losses: AtomicU64::default(),
    });
    let mut clients = JoinSet::new();
    for shape in args.shapes() {
        clients.spawn(session::run_client(Arc::clone(&shared), shape, run.env.rng.fork()));
    }
    let journal = &shared.checker.journal;
    let is_done =
        || shared.rounds.load(Ordering::Relaxed) >= args.rounds || !journal.errors().is_empty();
    let events = if args.fleet {
        let rng = run.env.rng.fork();
        fleet_changes::run(run.cluster(), args.nodes(), is_done, rng).await
    } else {
        while !is_done() {
            sleep(Duration::from_millis(50)).await;
        }
        Ok(FleetEvents::default())
    };
    shared.is_over.store(true, Ordering::Relaxed);
    clients.join_all().await;
    let FleetEvents { joins, leaves, kills } = events?;
    let [rounds, losses] = [&shared.rounds, &shared.losses].map(|it| it.load(Ordering::Relaxed));
    let grafts = Counters::read(&run.cluster().open()).await?.get(GRAFTS_METRIC).unwrap_or(0);
    figures::figure(format!(
        "rounds: {rounds} rounds, {} messages, {losses} loss notices, {grafts} grafts; \
         {joins} joins, {leaves} planned leaves, {kills} kills",
        journal.counts().ok
    ));
    ensure(args.fleet || losses == 0, || "messages were lost in a healthy cluster".to_owned())?;
    ensure(grafts > 0 || !args.expects_grafts(), || "nothing was pruned and grafted".to_owned())
}
