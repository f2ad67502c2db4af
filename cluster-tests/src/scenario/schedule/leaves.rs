//! Measures the write outage on the other nodes when the leader leaves gracefully.
//!
//! On the remaining nodes, no write may fail and no connection may close.

use std::time::Duration;

use super::{IDS_PER_ROUND, SETTLE_TIMEOUT, Timing, group, on_cluster, run_round};
use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures::{self, quantile};
use crate::harness::load::Writers;

/// Command-line arguments.
#[derive(Debug, Clone, clap::Args)]
pub struct LeavesArgs {
    /// How many leaders leave, one after the other; a new node takes the place of each
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// How many nodes there are before each leave
    #[arg(long, default_value_t = 4)]
    nodes: usize,
    /// Clients per node, each with one write in flight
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
    on_cluster(&mut group("")?, [args.nodes, voters], async |group| {
        for number in 1..=args.rounds {
            let (leader, mut others) = (group.leader().await?, group.open());
            others.retain(|endpoint| endpoint.slot != leader);
            let writers = Writers::at(&others, args.writers, number * IDS_PER_ROUND);
            let round =
                run_round(group, writers, Timing::seconds(args.load, args.load), async |group| {
                    durations.extend(group.leave(&[leader]).await?);
                    Ok(vec![leader])
                });
            let round = round.await?;
            round.check_no_errors()?;
            let is_connected = round.records.iter().all(|record| record.disconnects == 0);
            ensure(is_connected, || "a node that stays closed a connection".to_owned())?;
            gaps.push(round.gap()?);
            figures::note(format!("leader leaves, round {number}: {round}"));
            group.start(&[leader]).await?;
            group.settle(voters, SETTLE_TIMEOUT).await?;
        }
        Ok(())
    })
    .await?;
    gaps.sort_unstable();
    let median = quantile(&gaps, 0.5).unwrap_or_default();
    figures::spread(&format!("write gap when the leader of {} nodes leaves", args.nodes), gaps);
    figures::spread("time of a leave", durations);
    let limit = args.median_max.map_or(Duration::MAX, Duration::from_millis);
    ensure(median <= limit, || format!("the median gap of {median:?} exceeds {limit:?}"))
}
