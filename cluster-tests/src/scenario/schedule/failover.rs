//! The leader is killed or cut off. How long do clients at the other nodes wait for a write?
//!
//! Invariant: an isolation passes only if every other node took writes before the cut was healed.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::spread::{self, Spread};
use super::{IDS, Round, SETTLE_DEADLINE, Timing, group, on_cluster, play, wrote};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures::{self, Rounds};
use crate::harness::load::Writers;
use crate::harness::network::{self, Network};
use crate::harness::process::{Group, Plan};

/// Each node counts as a host of its own and sees no other's lock, so a dead node is only silent.
const APART: &str = "[node]\nhost = \"host-{slot}\"\nlock_dir = \"{folder}/locks-{slot}\"\n";

/// The command line.
#[derive(Debug, Clone, clap::Args)]
pub struct Line {
    /// How many leaders to kill, each of a fresh cluster on one host, where the others see at once that its process is gone
    #[arg(long, visible_alias = "rounds", default_value_t = 20)]
    kills: usize,
    /// How many to kill where each node is on a host of its own, so that the others can only wait for it
    #[arg(long, default_value_t = 0)]
    kills_apart: usize,
    /// How many times to cut the leader off from all others, both ways
    #[arg(long, default_value_t = 0)]
    pub isolations: usize,
    /// For how long each time
    #[arg(long, default_value_t = 3.0, value_name = "SECONDS")]
    isolated: f64,
    /// How many nodes there are; several numbers repeat everything
    #[arg(long, value_delimiter = ',', default_value = "3")]
    nodes: Vec<usize>,
    /// Clients at each node, which write one after the other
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

/// Plays all rounds, and prints how their gaps are spread.
///
/// # Errors
/// When the plots cannot be written, or the nodes for the isolations do not start.
pub async fn run(line: &Line, mut network: Option<Network>) -> Outcome<ExitCode> {
    let timing = Timing::seconds(line.before, line.after);
    let (mut spreads, mut failed) = (Vec::new(), 0);
    let mut note = |name: String, rounds: Rounds<Round>| {
        failed += rounds.failed;
        let gaps: Vec<Duration> = rounds.passed.iter().filter_map(|round| round.gap).collect();
        spreads.extend((!gaps.is_empty()).then(|| Spread::new(name, gaps)));
    };
    for nodes in line.nodes.iter().copied() {
        for (hosts, config, count) in
            [("one host", "", line.kills), ("hosts of their own", APART, line.kills_apart)]
        {
            let name = format!("leader killed, {nodes} nodes on {hosts}");
            let round = async |_| kill(config, nodes, line.writers, timing).await;
            let rounds = figures::rounds(&name, count, round).await;
            note(name, rounds);
        }
        if network.is_some() {
            let name = format!("leader cut off, {nodes} nodes");
            let plan = Plan { network: network.take(), durable: false, config: APART.into() };
            let mut group = Group::new(plan)?;
            let rounds = on_cluster(&mut group, [nodes, nodes.min(3)], async |group| {
                let round = async |number| {
                    let outcome = isolate(group, line, number).await;
                    group.with_logs(outcome)
                };
                Ok(figures::rounds(&name, line.isolations, round).await)
            });
            let rounds = rounds.await?;
            note(name, rounds);
            network = group.into_network();
        }
    }
    spreads.iter().for_each(figures::figure);
    if let Some(folder) = &line.output {
        spread::write(folder, &spreads)?;
        figures::note(format!("plots are in {}", folder.display()));
    }
    Ok(figures::exit(failed))
}

/// Kills the leader of three nodes on one host, under a short load.
///
/// # Errors
/// When an acknowledged write is lost, or the others do not recover.
pub async fn kill_once() -> Outcome<Round> {
    kill("", 3, 2, Timing::seconds(0.5, 0.5)).await
}

async fn kill(config: &str, nodes: usize, writers: usize, timing: Timing) -> Outcome<Round> {
    on_cluster(&mut group(config)?, [nodes, nodes.min(3)], async |group| {
        let writers = Writers::at(&group.open(), writers, 0);
        let round = play(group, writers, timing, async |group| {
            let leader = group.leader().await?;
            group.kill(leader).await.map(|()| vec![leader])
        });
        let round = round.await?;
        round.gap().map(|_| round)
    })
    .await
}

async fn isolate(group: &mut Group, line: &Line, number: usize) -> Outcome<Round> {
    let (slots, length) = (group.slots(), Duration::from_secs_f64(line.isolated));
    let writers = Writers::at(&group.open(), line.writers, number * IDS);
    let mut second_half = Instant::now()..Instant::now();
    let round = play(group, writers, Timing::seconds(line.before, line.after), async |group| {
        let leader = group.leader().await?;
        let network = group.network().ok_or_else(|| Failure::new("no network to cut"))?;
        let begun = Instant::now();
        network.cut(&network::isolate(leader, &slots))?;
        sleep(length).await;
        second_half = begun + begun.elapsed() / 2..Instant::now();
        network.cut(&BTreeSet::new()).map(|()| vec![leader])
    });
    let round = round.await?;
    group.settle(slots.len().min(3), SETTLE_DEADLINE).await?;
    for slot in slots.iter().filter(|slot| !round.victims.contains(slot)) {
        let text = || format!("n{slot} took no write in the second half of the cut");
        ensure(wrote(&round, *slot, &second_half), text)?;
    }
    round.gap().map(|_| round)
}
