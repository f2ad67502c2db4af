//! Measures the write outage on the other nodes when the leader is killed or isolated.
//!
//! An isolation passes only if every other node accepts writes before the cut is healed.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::gap_stats::{self, GapStats};
use super::{
    IDS_PER_ROUND, Round, SETTLE_TIMEOUT, Timing, acked_during, group, on_cluster, run_round,
};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures::{self, Rounds};
use crate::harness::load::Writers;
use crate::harness::network::{self, Network};
use crate::harness::process::{Group, Plan};

/// Hides the nodes' lock files from each other, so that only timeouts reveal a dead node.
const SEPARATE_HOSTS: &str =
    "[node]\nhost = \"host-{slot}\"\nlock_dir = \"{folder}/locks-{slot}\"\n";

/// Command-line arguments.
#[derive(Debug, Clone, clap::Args)]
pub struct FailoverArgs {
    /// Leader kills on a single host, where a death is detected at once; each uses a new cluster
    #[arg(long, visible_alias = "rounds", default_value_t = 20)]
    kills: usize,
    /// Leader kills on separate hosts, where a death is detected only by timeout
    #[arg(long, default_value_t = 0)]
    kills_apart: usize,
    /// How many times to cut the leader off from all others, both ways
    #[arg(long, default_value_t = 0)]
    pub isolations: usize,
    /// How long each isolation lasts
    #[arg(long, default_value_t = 3.0, value_name = "SECONDS")]
    isolated: f64,
    /// Cluster sizes; all rounds are repeated for each
    #[arg(long, value_delimiter = ',', default_value = "3")]
    nodes: Vec<usize>,
    /// Clients per node, each with one write in flight
    #[arg(long, default_value_t = 4)]
    writers: usize,
    /// How long the load goes on before the fault
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS")]
    before: f64,
    /// How long the load goes on after all others accept writes again
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS")]
    after: f64,
    /// The folder for plots and the gap of every round
    #[arg(short, long, value_name = "FOLDER")]
    output: Option<PathBuf>,
}

/// Runs all rounds and prints the distribution of their write gaps.
///
/// # Errors
/// Fails if the plots cannot be written or the cluster for the isolations does not start.
pub async fn run(args: &FailoverArgs, mut network: Option<Network>) -> Outcome<ExitCode> {
    let timing = Timing::seconds(args.before, args.after);
    let (mut stats, mut failed) = (Vec::new(), 0);
    let mut record = |name: String, rounds: Rounds<Round>| {
        failed += rounds.failed;
        let gaps: Vec<Duration> = rounds.passed.iter().filter_map(|round| round.gap).collect();
        stats.extend((!gaps.is_empty()).then(|| GapStats::new(name, gaps)));
    };
    for nodes in args.nodes.iter().copied() {
        for (hosts, config, count) in
            [("one host", "", args.kills), ("hosts of their own", SEPARATE_HOSTS, args.kills_apart)]
        {
            let name = format!("leader killed, {nodes} nodes on {hosts}");
            let round = async |_| kill(config, nodes, args.writers, timing).await;
            let rounds = figures::rounds(&name, count, round).await;
            record(name, rounds);
        }
        if network.is_some() {
            let name = format!("leader cut off, {nodes} nodes");
            let plan =
                Plan { network: network.take(), durable: false, config: SEPARATE_HOSTS.into() };
            let mut group = Group::new(plan)?;
            let rounds = on_cluster(&mut group, [nodes, nodes.min(3)], async |group| {
                let round = async |number| {
                    let outcome = isolate(group, args, number).await;
                    group.with_logs(outcome)
                };
                Ok(figures::rounds(&name, args.isolations, round).await)
            });
            let rounds = rounds.await?;
            record(name, rounds);
            network = group.into_network();
        }
    }
    stats.iter().for_each(figures::figure);
    if let Some(folder) = &args.output {
        gap_stats::write(folder, &stats)?;
        figures::note(format!("plots are in {}", folder.display()));
    }
    Ok(figures::exit_code(failed))
}

/// Kills the leader of three nodes on one host, under a short load.
///
/// # Errors
/// Fails if an acknowledged write is lost or the other nodes do not recover.
pub async fn kill_once() -> Outcome<Round> {
    kill("", 3, 2, Timing::seconds(0.5, 0.5)).await
}

async fn kill(config: &str, nodes: usize, writers: usize, timing: Timing) -> Outcome<Round> {
    on_cluster(&mut group(config)?, [nodes, nodes.min(3)], async |group| {
        let writers = Writers::at(&group.open(), writers, 0);
        let round = run_round(group, writers, timing, async |group| {
            let leader = group.leader().await?;
            group.kill(leader).await.map(|()| vec![leader])
        });
        let round = round.await?;
        round.gap().map(|_| round)
    })
    .await
}

async fn isolate(group: &mut Group, args: &FailoverArgs, number: usize) -> Outcome<Round> {
    let (slots, length) = (group.slots(), Duration::from_secs_f64(args.isolated));
    let writers = Writers::at(&group.open(), args.writers, number * IDS_PER_ROUND);
    let mut second_half = Instant::now()..Instant::now();
    let round =
        run_round(group, writers, Timing::seconds(args.before, args.after), async |group| {
            let leader = group.leader().await?;
            let network = group.network().ok_or_else(|| Failure::new("no network to cut"))?;
            let start = Instant::now();
            network.cut(&network::isolate(leader, &slots))?;
            sleep(length).await;
            second_half = start + start.elapsed() / 2..Instant::now();
            network.cut(&BTreeSet::new()).map(|()| vec![leader])
        });
    let round = round.await?;
    group.settle(slots.len().min(3), SETTLE_TIMEOUT).await?;
    for slot in slots.iter().filter(|slot| !round.victims.contains(slot)) {
        let text = || format!("n{slot} took no write in the second half of the cut");
        ensure(acked_during(&round, *slot, &second_half), text)?;
    }
    round.gap().map(|_| round)
}
