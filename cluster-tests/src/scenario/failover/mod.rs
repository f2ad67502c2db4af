//! Measures the write outage on the other nodes when the leader is killed or isolated.
//!
//! An isolation passes only if every other node accepts writes before the cut is healed.

mod gap_stats;

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::sleep;

use self::gap_stats::GapStats;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures::{self, Rounds};
use crate::harness::network::{self, Network};
use crate::harness::process::Settings;
use crate::jepsen::{Plan, Run, SETTLE_DEADLINE, Style};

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
    /// Clients per node, each with up to 260 operations a second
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

/// The result of one round.
#[derive(Debug)]
pub struct Round {
    /// The longest gap between two acknowledged writes at a node that the fault did not hit.
    pub gap: Duration,
    /// How many operations have succeeded since the cluster formed.
    pub operations: u64,
}

impl Round {
    /// Measures the gap from `since` at all nodes but `victims`.
    pub(super) fn measure(run: &Run, since: u64, victims: &[usize]) -> Outcome<Self> {
        Ok(Self { gap: run.write_gap(since, victims)?, operations: run.journal().counts().ok })
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "write gap {}, {} operations", figures::text(self.gap), self.operations)
    }
}

/// Runs all rounds and prints the distribution of their write gaps.
///
/// # Errors
/// Fails if the plots cannot be written, or the cluster of the isolations does not pass.
pub async fn run(args: &FailoverArgs, mut network: Option<Network>) -> Outcome<ExitCode> {
    let times = [args.before, args.after].map(Duration::from_secs_f64);
    let (mut stats, mut failed) = (Vec::new(), 0);
    let mut record = |name: String, rounds: Rounds<Round>| {
        failed += rounds.failed;
        let gaps: Vec<Duration> = rounds.passed.iter().map(|round| round.gap).collect();
        stats.extend((!gaps.is_empty()).then(|| GapStats::new(name, gaps)));
    };
    for nodes in args.nodes.iter().copied() {
        for (hosts, config, count) in
            [("one host", "", args.kills), ("hosts of their own", SEPARATE_HOSTS, args.kills_apart)]
        {
            let name = format!("leader killed, {nodes} nodes on {hosts}");
            let round = async |_| kill(config, nodes, args.writers, times).await;
            let rounds = figures::rounds(&name, count, round).await;
            record(name, rounds);
        }
        if network.is_some() {
            let name = format!("leader cut off, {nodes} nodes");
            let config = SEPARATE_HOSTS.to_owned();
            let settings = Settings { network: network.take(), config, ..Settings::default() };
            let plan = Plan::new("failover", nodes, settings)?;
            let rounds =
                plan.with_clients(args.writers * nodes, Style::Patient).play(async |run| {
                    let round = async |_| isolate(run, args.isolated, times).await;
                    let rounds = figures::rounds(&name, args.isolations, round).await;
                    // The cluster of the next size uses the same network.
                    network = run.cluster().settings.network.take();
                    Ok(rounds)
                });
            let rounds = rounds.await?;
            record(name, rounds);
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
    kill("", 3, 2, [Duration::from_millis(500); 2]).await
}

async fn kill(
    config: &str,
    nodes: usize,
    writers: usize,
    [before, after]: [Duration; 2],
) -> Outcome<Round> {
    let settings = Settings { config: config.to_owned(), ..Settings::default() };
    let plan = Plan::new("failover", nodes, settings)?;
    let steps = async |run: &mut Run| {
        run.work_for(before).await?;
        let leader = run.cluster().leader().await?;
        let since = run.journal().now();
        run.disturb("leader killed", async |cluster| cluster.kill(leader).await).await?;
        run.work_for(after).await?;
        Round::measure(run, since, &[leader])
    };
    plan.with_clients(writers * nodes, Style::Patient).play(steps).await
}

async fn isolate(run: &mut Run, seconds: f64, [before, after]: [Duration; 2]) -> Outcome<Round> {
    run.work_for(before).await?;
    let slots = run.cluster().slots();
    let leader = run.cluster().leader().await?;
    let journal = run.journal().clone();
    let since = journal.now();
    let cut = run.disturb("leader cut off", async |cluster| {
        let network = cluster.network().ok_or_else(|| Failure::new("no network to cut"))?;
        network.cut(&network::isolate(leader, &slots))?;
        sleep(Duration::from_secs_f64(seconds)).await;
        let until = journal.now();
        network.cut(&BTreeSet::new()).map(|()| since.midpoint(until)..until)
    });
    let second_half = cut.await?;
    run.work_for(after).await?;
    run.cluster().settle(slots.len().min(3), SETTLE_DEADLINE).await?;
    for slot in slots.into_iter().filter(|slot| *slot != leader) {
        let has_written = journal.timings().has_written(slot, second_half.clone());
        ensure(has_written, || format!("n{slot} took no write in the second half of the cut"))?;
    }
    Round::measure(run, since, &[leader])
}
