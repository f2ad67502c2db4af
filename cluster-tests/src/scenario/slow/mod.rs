//! Measures how a subscriber that never reads affects throughput and memory, and checks its loss
//! notices.
//!
//! Each phase with the slow subscriber is compared with the phases before and after it, under the
//! same load in the same cluster.

mod in_process;
mod load;
mod subscriber;

use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use self::load::{Load, Memory};
use self::subscriber::{Eviction, SlowSubscriber};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::process::{Cluster, Node, Settings};
use crate::jepsen::Plan;

/// Fraction of the delivery rate that the other subscribers must keep.
const RATIO_MIN: f64 = 0.9;
/// Memory growth allowed for buffers and allocator overhead.
const MEMORY_SLACK: u64 = 48 << 20;
/// The slow subscriber's node, which also serves normal readers.
const SLOW_SLOT: usize = 2;
const CHANNEL: &[u8] = b"feed";

/// Command-line arguments.
#[derive(Debug, Clone, Args)]
pub struct SlowArgs {
    /// How many phases with a subscriber that reads nothing
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// How long a phase is: long enough for --hard to be exceeded
    #[arg(long, default_value_t = 4.0, value_name = "SECONDS")]
    time: f64,
    /// How many subscribers read
    #[arg(long, default_value_t = 8)]
    readers: usize,
    /// How many nodes
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Message size in bytes
    #[arg(long, default_value_t = 128)]
    size: usize,
    /// How many messages the publisher keeps in flight
    #[arg(long, default_value_t = 512)]
    window: usize,
    /// How many MiB of messages may wait for a subscriber; Redis' default
    #[arg(long, default_value_t = 32)]
    hard: u64,
    /// Fraction of their rate that other subscribers must keep; lower it for short, noisy phases
    #[arg(long, default_value_t = RATIO_MIN)]
    ratio_min: f64,
}

impl SlowArgs {
    fn time(&self) -> Duration {
        Duration::from_secs_f64(self.time)
    }

    /// Returns the allowed memory growth. The queue limit counts three times because a queued
    /// message takes more memory than its payload.
    const fn growth_max(&self) -> u64 {
        3 * (self.hard << 20) + MEMORY_SLACK
    }

    /// Runs one part on a cluster of its own, and returns the number of failures.
    async fn play(
        &self,
        name: &str,
        part: impl AsyncFnOnce(&Self, &Cluster) -> Outcome,
    ) -> Outcome<usize> {
        let config = format!("[resp]\noutput_pubsub_hard_max = \"{} MiB\"\n", self.hard);
        let plan = Plan::new("slow", self.nodes, Settings { config, ..Settings::default() })?;
        Ok(figures::failed(name, plan.play(async |run| part(self, run.cluster()).await).await))
    }
}

/// Runs all parts and prints their results.
///
/// # Errors
/// Fails if the harness itself fails.
pub async fn run(args: &SlowArgs) -> Outcome<ExitCode> {
    let mut failures = args.play("slow, policy disconnect", test_disconnect).await?;
    failures += args.play("slow, policy oldest", test_drop_oldest).await?;
    failures += args.play("slow, inside a program", in_process::run).await?;
    Ok(figures::exit_code(failures))
}

/// Delivery rates before, during and after a phase with a slow subscriber.
#[derive(Debug, Clone, Copy)]
struct Trial {
    before: f64,
    during: f64,
    after: f64,
}

impl Trial {
    fn ratio(self) -> f64 {
        self.during / f64::midpoint(self.before, self.after).max(1.0)
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { before, during, after } = self;
        write!(f, "{before:.0} deliveries a second before, {during:.0} with it, {after:.0} after")?;
        write!(f, ": ratio {:.3}", self.ratio())
    }
}

/// Prints the median and range of the ratios, and fails if the median is too low.
fn check_ratio(name: &str, trials: &[Trial], ratio_min: f64) -> Outcome {
    let mut ratios: Vec<f64> = trials.iter().map(|trial| trial.ratio()).collect();
    let mut rates: Vec<f64> = trials.iter().map(|trial| trial.before).collect();
    ratios.sort_by(f64::total_cmp);
    rates.sort_by(f64::total_cmp);
    let (Some(min), Some(max)) = (ratios.first(), ratios.last()) else {
        return Err(Failure::new("no phase was measured"));
    };
    let at = |index: usize| ratios.get(index).copied().unwrap_or_default();
    let median = f64::midpoint(at((ratios.len() - 1) / 2), at(ratios.len() / 2));
    let rate = rates.get(rates.len() / 2).copied().unwrap_or_default();
    figures::figure(format!(
        "slow, {name}: the others' deliveries with it as a ratio to without: median {median:.3}, from {min:.3} to \
         {max:.3}, of {} turns; without it {rate:.0} a second",
        ratios.len()
    ));
    if median < ratio_min {
        let text = format!("the others keep {median:.3} of their rate, less than {ratio_min}");
        return Err(Failure::new(text));
    }
    Ok(())
}

/// Prints a process's memory use, and fails if it grew by more than `growth_max`.
fn check_memory(name: &str, memory: Memory, growth_max: u64) -> Outcome {
    let Memory { before, peak, after } = memory;
    figures::figure(format!(
        "slow, {name}: resident memory of the process that it is connected to: {} MiB before, {} MiB at most, {} MiB after",
        before >> 20,
        peak >> 20,
        after >> 20
    ));
    let growth = peak.saturating_sub(before);
    if growth > growth_max {
        let (growth, limit) = (growth >> 20, growth_max >> 20);
        return Err(Failure::new(format!("it grew by {growth} MiB, more than {limit} MiB")));
    }
    Ok(())
}

/// Tests the default policy, which disconnects a slow subscriber. Each is then replaced.
async fn test_disconnect(args: &SlowArgs, cluster: &Cluster) -> Outcome {
    let name = "policy disconnect";
    let node = cluster.node(SLOW_SLOT)?;
    let load = Load::start(cluster, args).await?;
    load.warm_up(args.time()).await?;
    let watch = load::watch_memory(node.process.pid())?;
    let mut cuts: Vec<Eviction> = Vec::new();
    let mut trials = Vec::new();
    let mut before = load.rate(args.time()).await?;
    for number in 1..=args.rounds {
        let end = Instant::now() + args.time();
        let (rate, cut) =
            tokio::join!(load.rate(args.time()), subscriber::replace_until(node, end));
        let (during, new_cuts) = (rate?, cut?);
        let count = new_cuts.len();
        cuts.extend(new_cuts);
        // Let the node discard the last slow subscriber's backlog first.
        sleep(Duration::from_millis(200)).await;
        let after = load.rate(args.time()).await?;
        let trial = Trial { before, during, after };
        figures::note(format!("{name}, turn {number}: {trial}, {count} slow ones cut off"));
        trials.push(trial);
        before = after;
    }
    let memory = watch.finish().await?;
    load.finish(name).await?;
    check_disconnects(name, node, &cuts).await?;
    check_memory(name, memory, args.growth_max())?;
    check_ratio(name, &trials, args.ratio_min)
}

/// Prints the disconnects, and checks that the node logged and counted each.
async fn check_disconnects(name: &str, node: &Node, cuts: &[Eviction]) -> Outcome {
    figures::spread(
        &format!("slow, {name}: from SUBSCRIBE until it was cut off"),
        cuts.iter().map(|cut| cut.after).collect(),
    );
    let drained: Vec<u64> = cuts.iter().map(|cut| cut.drained).collect();
    if cuts.is_empty() {
        return Err(Failure::new("no slow one was cut off; give more --time or a larger --size"));
    }
    figures::figure(format!(
        "slow, {name}: {} were cut off, and then read between {} and {} messages that were on their way",
        cuts.len(),
        drained.iter().min().copied().unwrap_or_default(),
        drained.iter().max().copied().unwrap_or_default()
    ));
    let log = node.process.log();
    let lines: Vec<&str> = log.lines().filter(|line| subscriber::is_eviction_line(line)).collect();
    if let Some(line) = lines.first() {
        figures::note(format!("the log says: {line}"));
    }
    let counted = subscriber::eviction_count(node).await?;
    let text = counted.map_or_else(|| "none".into(), |count| count.to_string());
    figures::figure(format!(
        "slow, {name}: {} lines of the log tell of a cut, and INFO counts {text}",
        lines.len()
    ));
    let reported = counted.unwrap_or_default().min(lines.len() as u64);
    if reported < cuts.len() as u64 {
        let text = format!("{} were cut off, but log and counter tell of {reported}", cuts.len());
        return Err(Failure::new(text));
    }
    Ok(())
}

/// Tests the policy that drops the oldest messages and reports their number to the subscriber.
async fn test_drop_oldest(args: &SlowArgs, cluster: &Cluster) -> Outcome {
    let name = "policy oldest";
    let node = cluster.node(SLOW_SLOT)?;
    let load = Load::start(cluster, args).await?;
    load.warm_up(args.time()).await?;
    let watch = load::watch_memory(node.process.pid())?;
    let mut trials = Vec::new();
    let (mut received, mut lost) = (0, 0);
    let mut before = load.rate(args.time()).await?;
    for number in 1..=args.rounds {
        let sleeper = SlowSubscriber::start(node, true).await?;
        let during = load.rate(args.time()).await?;
        let report = sleeper.wake(load.sent()).await?;
        let after = load.rate(args.time()).await?;
        let trial = Trial { before, during, after };
        figures::note(format!("{name}, turn {number}: {trial}; awake, it {report}"));
        if let Some(text) = report.check.violations.first() {
            return Err(Failure::new(format!("turn {number}: {text}")));
        }
        received += report.check.received;
        lost += report.check.reported_lost;
        trials.push(trial);
        before = after;
    }
    let memory = watch.finish().await?;
    load.finish(name).await?;
    figures::figure(format!(
        "slow, {name}: when they read again, {received} messages came and {lost} were told as lost; each gap in the numbers \
         was told exactly"
    ));
    check_memory(name, memory, args.growth_max())?;
    check_ratio(name, &trials, args.ratio_min)?;
    if lost == 0 {
        return Err(Failure::new("nothing was dropped; give more --time or a larger --size"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_phase_is_compared_with_both_its_neighbours() {
        let trial = |during| Trial { before: 90.0, during, after: 110.0 };
        assert!((trial(95.0).ratio() - 0.95).abs() < 1e-9);
        assert!(check_ratio("", &[trial(95.0), trial(40.0), trial(91.0)], 0.9).is_ok());
        assert!(check_ratio("", &[trial(95.0), trial(89.0), trial(88.0)], 0.9).is_err());
        assert!(
            check_ratio("", &[trial(95.0), trial(80.0)], 0.9).is_err(),
            "of two it is between both"
        );
        assert!(check_ratio("", &[], 0.9).is_err());
    }

    #[test]
    fn memory_is_judged_by_its_peak() {
        let memory = |peak| Memory { before: 10, peak, after: 10 };
        assert!(check_memory("", memory(110), 100).is_ok());
        assert!(check_memory("", memory(111), 100).is_err());
    }
}
