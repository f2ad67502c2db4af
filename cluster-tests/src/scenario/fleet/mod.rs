//! A fleet grows and shrinks while processes are killed at random.
//!
//! Invariant: two kills are at least `kill_every` apart, and none leaves fewer than two nodes.

mod voters;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::voters::VoterShortage;
use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures::{self, text};
use crate::harness::process::{Cluster, Settings};
use crate::harness::rng::Rng;
use crate::jepsen::{Plan, Style};

/// Command-line arguments.
#[derive(Debug, Clone, clap::Args)]
pub struct FleetArgs {
    /// The sequence of fleet sizes
    #[arg(long, value_delimiter = ',', default_value = "1,3,7,20,5,1")]
    sizes: Vec<usize>,
    /// How long to stay at each size
    #[arg(long, default_value_t = 40.0, value_name = "SECONDS")]
    hold: f64,
    /// Minimum time between kills; each killed process is replaced
    #[arg(long, default_value_t = 15.0, value_name = "SECONDS")]
    kill_every: f64,
    /// How many nodes may be asked to leave, or started, at once
    #[arg(long, default_value_t = 3)]
    at_once: usize,
    /// How many clients write
    #[arg(long, default_value_t = 8)]
    writers: usize,
    /// Seed of the random number generator
    #[arg(long)]
    rng_seed: Option<u64>,
    /// Longest allowed time without exactly three live voters: `voter_replace_after` plus slack
    #[arg(long, default_value_t = 15.0, value_name = "SECONDS")]
    voters_late: f64,
    /// How long one client may be without an acknowledged write
    #[arg(long, default_value_t = 5.0, value_name = "SECONDS")]
    gap_max: f64,
}

/// Takes the fleet through its sizes, and prints the timeline.
///
/// # Errors
/// Fails if a write is lost, a client waits too long, or voters are missing for too long.
pub async fn run(args: &FleetArgs) -> Outcome {
    let plan = Plan::new("fleet", 1, Settings::default())?.with_seed(args.rng_seed);
    figures::note(format!("seed {}", plan.setup.rng_seed));
    let steps = plan.with_clients(args.writers, Style::Patient).play(async |run| {
        run.work_for(Duration::ZERO).await?;
        let since = run.journal().now();
        let start = Instant::now();
        let next_kill = start + Duration::from_secs_f64(args.kill_every);
        let mut fleet = Fleet { args, rng: run.env.rng.fork(), start, next_kill };
        let endpoints = run.cluster().endpoints();
        let mut shortage = VoterShortage::default();
        tokio::select! {
            sized = run.disturb("resizing", async |it| fleet.run_sizes(it).await) => sized?,
            never = shortage.watch(&endpoints) => match never {},
        }
        run.await_operations(100).await?;
        let (wait, shortage) = (run.journal().timings().longest_wait(since), shortage.longest);
        let operations = run.journal().counts().ok;
        figures::figure(format!("fleet {:?}: {operations} operations", args.sizes));
        figures::figure(format!("longest wait of a client: {}", text(wait)));
        figures::figure(format!("longest time without three live voters: {}", text(shortage)));
        let limit = Duration::from_secs_f64(args.gap_max);
        ensure(wait <= limit, || format!("a client waited {wait:?}; the limit is {limit:?}"))?;
        let limit = Duration::from_secs_f64(args.voters_late);
        ensure(shortage <= limit, || {
            format!("{shortage:?} without three voters; the limit is {limit:?}")
        })
    });
    steps.await
}

struct Fleet<'a> {
    args: &'a FleetArgs,
    rng: Rng,
    start: Instant,
    next_kill: Instant,
}

impl Fleet<'_> {
    async fn run_sizes(&mut self, cluster: &mut Cluster) -> Outcome {
        for size in self.args.sizes.iter().copied() {
            self.resize(cluster, size).await?;
            let until = Instant::now() + Duration::from_secs_f64(self.args.hold);
            while Instant::now() < until {
                sleep(Duration::from_millis(100)).await;
                cluster.ensure_running()?;
                self.resize(cluster, size).await?;
            }
            cluster.settle(size.min(3), Duration::from_secs_f64(self.args.voters_late)).await?;
        }
        Ok(())
    }

    /// Starts or stops processes until `size` are running, and kills one whenever a kill is due.
    async fn resize(&mut self, cluster: &mut Cluster, size: usize) -> Outcome {
        loop {
            self.kill_if_due(cluster).await?;
            let live = cluster.slots();
            let count = live.len().abs_diff(size).min(self.args.at_once);
            if count == 0 {
                return Ok(());
            } else if live.len() < size {
                let slots = cluster.new_slots(count);
                cluster.start_nodes(&slots).await?;
                self.log_event(cluster, &format!("started {slots:?}"));
            } else {
                let mut slots = BTreeSet::new();
                while slots.len() < count {
                    slots.extend(self.rng.pick(&live));
                }
                let slots = Vec::from_iter(slots);
                cluster.leave(&slots).await?;
                self.log_event(cluster, &format!("{slots:?} left"));
            }
        }
    }

    async fn kill_if_due(&mut self, cluster: &mut Cluster) -> Outcome {
        let live = cluster.slots();
        if Instant::now() < self.next_kill || live.len() < 3 {
            return Ok(());
        }
        // Aim half the kills at the leader, which a uniform choice among twenty would rarely hit.
        let leader = cluster.view().await.leader().map(|leader| leader.slot);
        let victim = leader.filter(|_| self.rng.below(2) == 0);
        let Some(victim) = victim.or_else(|| self.rng.pick(&live)) else { return Ok(()) };
        cluster.kill(victim).await?;
        let every = Duration::from_secs_f64(self.args.kill_every);
        self.next_kill = Instant::now() + self.rng.between(every, every + every / 3);
        let role = if leader == Some(victim) { ", the leader" } else { "" };
        self.log_event(cluster, &format!("killed n{victim}{role}"));
        Ok(())
    }

    fn log_event(&self, cluster: &Cluster, event: &str) {
        let (seconds, live) = (self.start.elapsed().as_secs_f64(), cluster.slots().len());
        figures::note(format!("{seconds:7.1} s  {live:2} live  {event}"));
    }
}
