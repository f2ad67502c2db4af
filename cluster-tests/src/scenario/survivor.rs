//! Kills or pauses enough processes on one host to lose the quorum. The rest must keep serving.
//!
//! The survivors start a new epoch, which a paused process adopts when it resumes.

use std::process::ExitCode;
use std::time::Duration;

use tokio::time::sleep;

use super::failover::Round;
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures;
use crate::harness::process::{Settings, Signal, status, wait_for};
use crate::jepsen::{Plan, Run, Style};

/// How long the clients work before and after a fault.
const LOAD_TIME: Duration = Duration::from_secs(1);
/// Writes acknowledged this shortly before three of five nodes die may exist only on those three.
const LOSS_WINDOW_NANOS: u64 = 200_000_000;
/// The session timeout. A pause lasts for three, and the other process must serve during the third.
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// Clients per node, each with up to 260 operations a second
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
        rounds.figure(&format!("write gap with {name}"), |round| Some(round.gap));
        failed += rounds.failed;
    }
    let stalls = async |number| stop(args.writers, number).await;
    figures::exit_code(
        failed + figures::rounds("one of two stopped", args.stalls, stalls).await.failed,
    )
}

async fn kill(nodes: usize, writers: usize, number: usize) -> Outcome<Round> {
    let config = if nodes == 5 { "[cluster]\nvoters_target = 5\n" } else { "" }.to_owned();
    let mut plan = Plan::new("survivor", nodes, Settings { config, ..Settings::default() })?;
    plan.setup.voters = nodes;
    let steps = async |run: &mut Run| {
        run.work_for(LOAD_TIME).await?;
        let first = run.cluster().leader().await? - 1 + number % 2;
        let victims: Vec<usize> =
            (0..nodes.div_ceil(2)).map(|at| (first + at) % nodes + 1).collect();
        let before = epoch(&run.cluster().open()).await?;
        let journal = run.journal().clone();
        let since = journal.now();
        let kill = run.disturb("majority killed", async |cluster| {
            cluster.kill_all(&victims).await.map(|()| journal.now())
        });
        let killed = kill.await?;
        if nodes == 5 {
            journal.allow_losses(since.saturating_sub(LOSS_WINDOW_NANOS)..killed);
        }
        run.work_for(LOAD_TIME).await?;
        let after = epoch(&run.cluster().open()).await?;
        ensure(after > before, || format!("epoch {before} became {after}"))?;
        Round::measure(run, since, &victims)
    };
    plan.with_clients(writers * nodes, Style::Patient).play(steps).await
}

async fn stop(writers: usize, number: usize) -> Outcome<Round> {
    let steps = async |run: &mut Run| {
        run.work_for(LOAD_TIME).await?;
        let victim = (run.cluster().leader().await? - 1 + number) % 2 + 1;
        let other = run.cluster().endpoint(3 - victim)?;
        let before = epoch(&run.cluster().open()).await?;
        let journal = run.journal().clone();
        let since = journal.now();
        let pause = run.disturb("one of two paused", async |cluster| {
            cluster.signal(victim, Signal::Stop)?;
            sleep(2 * SESSION_TIMEOUT).await;
            let alone_from = journal.now();
            sleep(SESSION_TIMEOUT).await;
            let during = epoch(std::slice::from_ref(&other)).await?;
            let alone = alone_from..journal.now();
            cluster.signal(victim, Signal::Cont).map(|()| (during, alone))
        });
        let (during, alone) = pause.await?;
        run.work_for(LOAD_TIME).await?;
        let text = || "no write was acknowledged while one of two was stopped".to_owned();
        ensure(journal.timings().has_written(other.slot, alone), text)?;
        let after = epoch(&run.cluster().open()).await?;
        let text =
            || format!("epoch {before} became {during} during the stop and {after} after it");
        ensure(during == before + 1 && after == during, text)?;
        Round::measure(run, since, &[victim])
    };
    let plan = Plan::new("survivor", 2, Settings::default())?;
    plan.with_clients(writers * 2, Style::Patient).play(steps).await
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
