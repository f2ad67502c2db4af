//! Repeatedly subscribes on one node and immediately publishes on another. No message may be
//! missed.
//!
//! A run that should exercise pruning fails if no channel was pruned and grafted.

mod churn;
mod fleet_changes;
mod order;
mod run_state;
mod sequence;
mod tally;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::churn::{ChurnClient, ChurnStats};
use self::fleet_changes::FleetEvents;
use self::order::{OrderPair, OrderStats};
use self::run_state::RunState;
use self::tally::Tally;
use self::worker::{Worker, WorkerOptions};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::metrics::Counters;
use crate::harness::process::{Group, Plan};
use crate::harness::rng::Rng;

/// How long background traffic runs before the first round, so that channels get pruned.
const WARMUP: Duration = Duration::from_secs(3);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const LISTENERS_PER_NODE: usize = 4;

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

    /// Returns the name of this kind of run, for reports.
    fn name(&self) -> &'static str {
        match (self.fleet, self.churn > 0) {
            (false, false) => "rounds",
            (false, true) => "rounds under churn",
            (true, false) => "rounds in a fleet that comes and goes",
            (true, true) => "rounds under churn in a fleet that comes and goes",
        }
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
    let mut group = Group::new(Plan { config: args.config(), ..Plan::default() })?;
    let result = run_rounds(args, &mut group).await;
    group.with_logs(result)
}

#[derive(Default)]
struct RunStats {
    tally: Tally,
    churn: ChurnStats,
    order: OrderStats,
}

async fn run_rounds(args: &RoundsArgs, group: &mut Group) -> Outcome {
    let mut rng = Rng::new(args.rng_seed);
    figures::note(format!("seed {}", rng.rng_seed()));
    group.start(&(1..=args.nodes()).collect::<Vec<_>>()).await?;
    group.settle(args.nodes().min(3), SETTLE_TIMEOUT).await?;
    let state = Arc::new(RunState::new(args.rounds, args.channels, args.fleet));
    let before = Counters::read(&group.open()).await?;
    let mut tasks = spawn_background(args, group, &state, &mut rng);
    if args.churn > 0 {
        sleep(WARMUP).await;
    }
    let start = Instant::now();
    let mut rounds = JoinSet::new();
    for id in 0..args.workers {
        let options =
            WorkerOptions { is_mixed: args.churn > 0 || args.fleet, is_fleet: args.fleet };
        let worker = Worker {
            id,
            options,
            endpoints: group.endpoints(),
            state: Arc::clone(&state),
            rng: rng.fork(),
            subscribers: BTreeMap::new(),
            publishers: BTreeMap::new(),
            tally: Tally::default(),
        };
        rounds.spawn(worker.run());
    }
    let fleet_rng = rng.fork();
    let (totals, events) = tokio::join!(
        async {
            let mut totals = RunStats::default();
            while let Some(tally) = rounds.join_next().await {
                totals.tally.merge(
                    tally.map_err(|error| Failure::new(format!("a client broke: {error}")))?,
                );
            }
            let elapsed = start.elapsed();
            state.stop();
            while let Some(part) = tasks.join_next().await {
                match part.map_err(|error| Failure::new(format!("a client broke: {error}")))? {
                    TaskStats::Churn(stats) => totals.churn.merge(stats),
                    TaskStats::Order(stats) => totals.order.merge(stats),
                }
            }
            Ok::<_, Failure>((totals, elapsed))
        },
        async {
            if !args.fleet {
                return Ok(FleetEvents::default());
            }
            let events = fleet_changes::run(group, args.nodes(), &state, fleet_rng).await;
            // If the fleet driver fails, further rounds prove nothing.
            events.inspect_err(|_| state.stop())
        }
    );
    let (totals, elapsed) = totals?;
    let after = Counters::read(&group.open()).await?;
    let counters = CounterSpan { before, after };
    report_and_check(args, totals, &events?, &counters, elapsed)
}

enum TaskStats {
    Churn(ChurnStats),
    Order(OrderStats),
}

fn spawn_background(
    args: &RoundsArgs,
    group: &Group,
    state: &Arc<RunState>,
    rng: &mut Rng,
) -> JoinSet<TaskStats> {
    let mut tasks = JoinSet::new();
    for id in 0..args.pairs {
        let (endpoints, state, rng) = (group.endpoints(), Arc::clone(state), rng.fork());
        let pair = OrderPair { id, endpoints, state, rng };
        tasks.spawn(async { TaskStats::Order(pair.run().await) });
    }
    let mut new_client = |id: usize, client_count: usize, rate: usize| ChurnClient {
        id,
        endpoints: group.endpoints(),
        state: Arc::clone(state),
        rng: rng.fork(),
        #[expect(clippy::cast_precision_loss, reason = "some thousands")]
        rate: rate as f64 / client_count.max(1) as f64,
        client_count,
    };
    if args.churn > 0 {
        let (listeners, publishers) = (args.nodes() * LISTENERS_PER_NODE, args.nodes());
        for id in 0..listeners {
            let client = new_client(id, listeners, args.churn);
            tasks.spawn(async { TaskStats::Churn(client.listen().await) });
        }
        for id in 0..publishers {
            let client = new_client(id, publishers, args.publishes);
            tasks.spawn(async { TaskStats::Churn(client.publish().await) });
        }
    }
    tasks
}

/// The counters of the nodes at the beginning and at the end.
struct CounterSpan {
    before: Counters,
    after: Counters,
}

impl CounterSpan {
    fn delta(&self, name: &str) -> Option<u64> {
        self.after.since(&self.before, name)
    }
}

fn report_and_check(
    args: &RoundsArgs,
    mut totals: RunStats,
    events: &FleetEvents,
    counters: &CounterSpan,
    elapsed: Duration,
) -> Outcome {
    let name = args.name();
    totals.tally.print(name);
    let seconds = elapsed.as_secs_f64();
    let ChurnStats { subscribed, unsubscribed, published, received, losses, .. } = &totals.churn;
    if args.churn > 0 {
        figures::figure(format!(
            "{name}: beside them {subscribed} subscribes, {unsubscribed} unsubscribes and {published} messages within \
             {seconds:.1} s and {} s before, {received} heard in order, {losses} pushes of a loss",
            WARMUP.as_secs()
        ));
    }
    let OrderStats { runs, received, reported_missing, .. } = &totals.order;
    figures::figure(format!(
        "{name}: order over two channels of one publisher: {received} messages of {runs} pairs, {} out of order, twice or \
         missing, {reported_missing} missing and told",
        totals.order.violations.len()
    ));
    if args.fleet {
        let FleetEvents { joins, leaves, kills, gone } = events;
        let alive = totals.tally.lossy_publishers().difference(gone).count();
        figures::figure(format!(
            "{name}: {joins} joins, {leaves} planned leaves, {kills} kills; publishers that messages were missed and told of, though \
             nobody ended them: {alive}"
        ));
    }
    let pruned = check_prunes(args, counters);
    let violations = totals.order.violations.iter().chain(&totals.churn.violations);
    violations.clone().take(20).for_each(|text| figures::note(format!("broken: {text}")));
    let count = totals.tally.violations(args.fleet) + violations.count() as u64;
    if count > 0 {
        return Err(Failure::new(format!("{name}: {count} promises were broken")));
    }
    pruned
}

/// Prints the prune and graft counts. Fails if grafts were expected but none happened.
fn check_prunes(args: &RoundsArgs, counters: &CounterSpan) -> Outcome {
    let name = args.name();
    let suffix = if args.fleet { ", by the nodes that live at the end" } else { "" };
    let is_needed = args.churn > 0 || args.fleet;
    match (counters.after.get(PRUNES_METRIC), counters.delta(GRAFTS_METRIC)) {
        (Some(pruned), Some(grafts)) => {
            figures::figure(format!(
                "{name}: {grafts} grafts of channels that were pruned, and {pruned} are pruned at the end: at least {} \
                 prunes{suffix}",
                grafts + pruned
            ));
            if is_needed && grafts == 0 {
                return Err(Failure::new(format!("{name}: nothing was pruned and grafted again")));
            }
        }
        _ if is_needed => {
            return Err(Failure::new(format!(
                "{name}: the nodes do not tell their prunes and grafts"
            )));
        }
        _ => figures::skipped(format!("{name}: prunes, because the nodes do not count them")),
    }
    Ok(())
}

/// Metrics for the channels that a node has pruned at its peers, and has grafted again.
const PRUNES_METRIC: &str = "quorate_lane_prunes_made";
const GRAFTS_METRIC: &str = "quorate_lane_grafts_total";
