//! Kills or pauses enough processes on one host to lose the quorum. The rest must keep serving.
//!
//! The survivors start a new epoch, which a paused process adopts when it resumes.

use std::process::ExitCode;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Round, Timing, acked_during, group, on_cluster, run_round};
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures;
use crate::harness::load::Writers;
use crate::harness::process::{Group, Signal, status, wait_for};

/// Writes acknowledged this shortly before three of five nodes die may exist only on those three.
const LOSS_WINDOW: Duration = Duration::from_millis(200);
/// The length of a pause, and when the other process must accept writes (two session timeouts).
const STALL_TIMES: [Duration; 2] = [Duration::from_secs(6), Duration::from_secs(4)];

/// Command-line arguments.
#[derive(Debug, clap::Args)]
pub struct SurvivorArgs {
    /// How many times one of two processes is killed, the leader and the follower in turn
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// How many times three of five are killed
    #[arg(long, default_value_t = 4)]
    fives: usize,
    /// How many times one of two is stopped and continued
    #[arg(long, default_value_t = 2)]
    stalls: usize,
    /// Clients per node, each with one write in flight
    #[arg(long, default_value_t = 4)]
    writers: usize,
}

/// Runs all rounds. Every second round targets the leader.
pub async fn run(args: &SurvivorArgs) -> ExitCode {
    let mut failed = 0;
    for (name, nodes, count) in
        [("one of two killed", 2, args.rounds), ("three of five killed", 5, args.fives)]
    {
        let rounds =
            figures::rounds(name, count, async |at| kill(nodes, args.writers, at).await).await;
        rounds.figure(&format!("write gap with {name}"), |round| round.gap);
        failed += rounds.failed;
    }
    let stalls = async |number| stop(args.writers, number).await;
    figures::exit_code(
        failed + figures::rounds("one of two stopped", args.stalls, stalls).await.failed,
    )
}

async fn kill(nodes: usize, writers: usize, number: usize) -> Outcome<Round> {
    let config = if nodes == 5 { "[cluster]\nvoters_target = 5\n" } else { "" };
    on_cluster(&mut group(config)?, [nodes, nodes], async |group| {
        let first = group.leader().await? - 1 + number % 2;
        let victims: Vec<usize> =
            (0..nodes.div_ceil(2)).map(|at| (first + at) % nodes + 1).collect();
        let before = epoch(&group.open()).await?;
        let writers = Writers::at(&group.open(), writers, 0);
        let loss_window = (nodes == 5).then_some(LOSS_WINDOW);
        let timing = Timing { loss_window, ..Timing::seconds(1.0, 1.0) };
        let kill =
            async |group: &mut Group| group.kill_all(&victims).await.map(|()| victims.clone());
        let round = run_round(group, writers, timing, kill).await?;
        let after = epoch(&group.open()).await?;
        ensure(after > before, || format!("epoch {before} became {after}")).map(|()| round)
    })
    .await
}

async fn stop(writers: usize, number: usize) -> Outcome<Round> {
    on_cluster(&mut group("")?, [2, 2], async |group| {
        let victim = (group.leader().await? - 1 + number) % 2 + 1;
        let mut other = group.open();
        other.retain(|endpoint| endpoint.slot != victim);
        let before = epoch(&group.open()).await?;
        let writers = Writers::at(&group.open(), writers, 0);
        let (mut during, mut alone) = (0, Instant::now()..Instant::now());
        let round = run_round(group, writers, Timing::seconds(1.0, 1.0), async |group| {
            group.signal(victim, Signal::Stop)?;
            let stopped = Instant::now();
            sleep(STALL_TIMES[0]).await;
            during = epoch(&other).await?;
            alone = stopped + STALL_TIMES[1]..Instant::now();
            group.signal(victim, Signal::Cont).map(|()| vec![victim])
        });
        let round = round.await?;
        let text = || "no write was acknowledged while one of two was stopped".to_owned();
        ensure(acked_during(&round, 3 - victim, &alone), text)?;
        let after = epoch(&group.open()).await?;
        let text =
            || format!("epoch {before} became {during} during the stop and {after} after it");
        ensure(during == before + 1 && after == during, text).map(|()| round)
    })
    .await
}

/// Waits until the nodes agree on their epoch and formation, and returns the epoch.
async fn epoch(endpoints: &[Endpoint]) -> Outcome<u64> {
    wait_for("one epoch", Duration::from_secs(10), || async {
        let mut reports = Vec::new();
        for endpoint in endpoints {
            let cluster = &status(endpoint.http).await?["cluster"];
            reports.push((cluster["epoch"].as_u64(), cluster["formation"].clone()));
        }
        reports.dedup();
        match &reports[..] {
            [(Some(epoch), _)] => Ok(*epoch),
            _ => Err(Failure::new(format!("the nodes report {reports:?}"))),
        }
    })
    .await
}
