//! Measures the write outage on the other nodes when the leader leaves gracefully.
//!
//! On the remaining nodes, no write may fail and no connection may close.

use std::time::Duration;

use super::failover::Round;
use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures::{self, quantile};
use crate::harness::process::Settings;
use crate::jepsen::{Plan, SETTLE_DEADLINE, Style};

/// Command-line arguments.
#[derive(Debug, Clone, clap::Args)]
pub struct LeavesArgs {
    /// How many leaders leave, one after the other; a new node takes the place of each
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// How many nodes there are before each leave
    #[arg(long, default_value_t = 4)]
    nodes: usize,
    /// Clients per node, each with up to 260 operations a second
    #[arg(long, default_value_t = 4)]
    writers: usize,
    /// How long the load goes on before and after each leave
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS")]
    load: f64,
    /// The median gap above which the run fails
    #[arg(long, value_name = "MILLISECONDS")]
    median_max: Option<u64>,
}

/// Runs all rounds on one cluster.
///
/// # Errors
/// Fails if a write is lost or rejected, or the median gap exceeds the limit.
pub async fn run(args: &LeavesArgs) -> Outcome {
    let (mut gaps, mut durations, voters) = (Vec::new(), Vec::new(), args.nodes.min(3));
    let load = Duration::from_secs_f64(args.load);
    let plan = Plan::new("leaves", args.nodes, Settings::default())?;
    let rounds = plan.with_clients(args.writers * args.nodes, Style::Strict).play(async |run| {
        for number in 1..=args.rounds {
            run.work_for(load).await?;
            let leader = run.cluster().leader().await?;
            let since = run.journal().now();
            let leave = run.disturb("leader leaves", async |it| it.leave(&[leader]).await);
            durations.push(leave.await?);
            run.work_for(load).await?;
            let failing = run.journal().timings().failing_slots(since).find(|it| *it != leader);
            ensure(failing.is_none(), || "a node that stays closed a connection".to_owned())?;
            let round = Round::measure(run, since, &[leader])?;
            figures::note(format!("leader leaves, round {number}: {round}"));
            gaps.push(round.gap);
            run.cluster().start_nodes(&[leader]).await?;
            run.cluster().settle(voters, SETTLE_DEADLINE).await?;
        }
        Ok(())
    });
    rounds.await?;
    gaps.sort_unstable();
    let median = quantile(&gaps, 0.5).unwrap_or_default();
    figures::spread(&format!("write gap when the leader of {} nodes leaves", args.nodes), gaps);
    figures::spread("time of a leave", durations);
    let limit = args.median_max.map_or(Duration::MAX, Duration::from_millis);
    ensure(median <= limit, || format!("the median gap of {median:?} exceeds {limit:?}"))
}
