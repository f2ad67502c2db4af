//! Checks that acknowledged writes survive crashes, and that corrupt data is never served.
//!
//! A restarted node keeps its ID and serves every acknowledged write. A node that cannot recover
//! reports why and exits with code 1.

mod damage;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use self::damage::{Damage, KINDS};
use crate::harness::disks;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures;
use crate::harness::process::{Cluster, Settings, wait_for};
use crate::harness::reply::Reply;
use crate::jepsen::nemesis::write_until_exit;
use crate::jepsen::{Plan, Run, Style};

/// Timeout for a node to become ready or to exit with an error.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Snapshots every 64 KiB of log, so that kills and damage also hit snapshots.
const CONFIG: &str = "[consensus]\nsnapshot_log_bytes = \"64 KiB\"\n";
const SLOTS: [usize; 3] = [1, 2, 3];
/// How many elements a node alone appends before its snapshots, and again after them.
const APPENDS: usize = 100;

/// Command-line arguments.
#[derive(Debug, Args)]
pub struct DurableArgs {
    /// How many times all nodes are killed at once
    #[arg(long, default_value_t = 50)]
    rounds: usize,
    /// How many kinds of damage to try on each file, with three nodes and with one
    #[arg(long, default_value_t = 8)]
    damages: usize,
    /// How many times a disk is full
    #[arg(long, default_value_t = 1)]
    full: usize,
    /// How many times the power is cut; needs root and loop devices
    #[arg(long, default_value_t = 5)]
    power: usize,
    /// Clients per node, each with up to 260 operations a second
    #[arg(long, default_value_t = 4)]
    writers: usize,
}

/// Runs all parts and prints their results.
///
/// # Errors
/// Fails if the harness itself fails.
pub async fn run(args: &DurableArgs) -> Outcome<ExitCode> {
    let mut failures = 0;
    if args.rounds > 0 {
        let name = "all killed";
        failures += figures::failed(name, kill_rounds(args, name, args.rounds, None).await);
    }
    if args.damages > 0 {
        failures += figures::failed("damage to one of three", damage_one_of_three(args).await);
        failures += figures::failed("damage to a node alone", damage_a_node_alone(args).await);
    }
    failures +=
        figures::rounds("disk full", args.full, async |_| full_disk(args).await).await.failed;
    if args.power > 0 {
        match disks::Image::create(1024 * 1024 * 1024).await {
            Ok(image) => {
                let name = "power cut";
                let rounds = kill_rounds(args, name, args.power, Some(&image)).await;
                failures += figures::failed(name, rounds);
            }
            Err(reason) => figures::skipped(format!(
                "power cuts, because no file system can be made: {reason}"
            )),
        }
    }
    Ok(figures::exit_code(failures))
}

fn plan(nodes: usize, writers: usize) -> Outcome<Plan> {
    let settings = Settings { durable: true, config: CONFIG.to_owned(), ..Settings::default() };
    Ok(Plan::new("durable", nodes, settings)?.with_clients(writers * nodes, Style::Patient))
}

/// Repeatedly kills all three nodes under load. With an `image`, cuts its power first.
async fn kill_rounds(
    args: &DurableArgs,
    name: &str,
    count: usize,
    image: Option<&disks::Image>,
) -> Outcome {
    let mut plan = plan(3, args.writers)?;
    for slot in SLOTS {
        let folder = image.map(|image| image.folder().join(format!("data{slot}")));
        plan.cluster.options_mut(slot).data_folder = folder;
    }
    let ids = |cluster: &Cluster| Vec::from_iter(cluster.nodes().map(|node| node.id.clone()));
    let restart = async |cluster: &mut Cluster| {
        let first = ids(cluster);
        image.map_or(Ok(()), disks::Image::cut_power)?;
        cluster.kill_all(&SLOTS).await?;
        if let Some(image) = image {
            wait_for("the file system", START_TIMEOUT, || async { image.remount() }).await?;
        }
        let start = Instant::now();
        cluster.start_nodes(&SLOTS).await?;
        ensure(ids(cluster) == first, || format!("ids {first:?} became {:?}", ids(cluster)))?;
        Ok(start.elapsed())
    };
    let steps = async |run: &mut Run| {
        let mut times = Vec::new();
        for number in 1..=count as u64 {
            // Vary the delay from 0.3 to 1.2 s to hit every stage of logging and snapshotting.
            run.work_for(Duration::from_millis(300 + (number * 373) % 900)).await?;
            times.push(run.disturb(name, &restart).await?);
        }
        Ok(times)
    };
    figures::spread(&format!("{name}: from the start until all serve"), plan.play(steps).await?);
    Ok(())
}

/// Writes enough for some snapshots, and a little more.
async fn fill(cluster: &Cluster) -> Outcome {
    let (mut client, value) = (cluster.node(1)?.client().await?, vec![b'f'; 4096]);
    for number in 0..50 {
        let key = format!("fill{}", number % 4);
        client.call(&[b"SET", key.as_bytes(), &value]).await?;
    }
    sleep(Duration::from_millis(300)).await;
    Ok(())
}

/// Damages each file of one node in turn, while two other nodes keep intact copies.
async fn damage_one_of_three(args: &DurableArgs) -> Outcome {
    let damage = async |cluster: &mut Cluster, index, kind| {
        fill(cluster).await?;
        cluster.kill_all(&SLOTS).await?;
        let folder = cluster.data_folder(1);
        let Some(label) = damage_file(&folder, index, kind)? else {
            return cluster.start_nodes(&SLOTS).await.map(|()| false);
        };
        cluster.start_nodes(&SLOTS[1..]).await?;
        let refusal = start_damaged(cluster).await.map_err(|it| it.during(&label))?;
        if refusal.is_some() {
            std::fs::remove_dir_all(folder)?;
            cluster.start_nodes(&[1]).await?;
        }
        let summary = refusal.unwrap_or_else(|| "it came back".to_owned());
        figures::note(format!("damage to one of three: {label}: {summary}"));
        Ok(true)
    };
    let steps = async |run: &mut Run| {
        for kind in KINDS.into_iter().take(args.damages) {
            for index in 0.. {
                run.work_for(Duration::ZERO).await?;
                if !run.disturb("damage", async |it| damage(it, index, kind).await).await? {
                    break;
                }
            }
        }
        Ok(())
    };
    plan(3, args.writers)?.play(steps).await
}

/// Damages the file at `index` and describes the damage. Returns `None` past the last file.
fn damage_file(folder: &Path, index: usize, kind: Damage) -> Outcome<Option<String>> {
    let files = damage::files(folder)?;
    let Some(file) = files.get(index) else { return Ok(None) };
    let mut bytes = std::fs::read(file)?;
    let changed = kind.apply(&mut bytes);
    std::fs::write(file, bytes)?;
    let name = file.strip_prefix(folder).unwrap_or(file).display();
    let effect = if changed { "" } else { " (too short, left as it is)" };
    Ok(Some(format!("{name}: {kind}{effect}")))
}

/// Starts n1, which must either serve or exit with code 1. Returns the reason if it exits.
async fn start_damaged(cluster: &mut Cluster) -> Outcome<Option<String>> {
    let mut process = cluster.spawn(1)?;
    let start = wait_for("it to serve or to exit", START_TIMEOUT, || {
        let reason = process.exit_reason().transpose();
        let is_over = reason.is_some() || process.output().contains("ready ");
        std::future::ready(ensure(is_over, || process.log_tail()).map(|()| reason))
    });
    match start.await?.transpose()? {
        Some(reason) => Ok(Some(format!("it ended with 1: {reason}"))),
        None => cluster.adopt(1, process).await.map(|()| None),
    }
}

/// Damages each file of a single node in turn.
async fn damage_a_node_alone(args: &DurableArgs) -> Outcome {
    for kind in KINDS.into_iter().take(args.damages) {
        for index in 0.. {
            let steps = async |run: &mut Run| damage_alone(run.cluster(), index, kind).await;
            if !plan(1, 0)?.play(steps).await? {
                break;
            }
        }
    }
    Ok(())
}

/// Damages one file of a single node, which may lose only its most recent writes. Returns `false`
/// past the last file.
async fn damage_alone(cluster: &mut Cluster, index: usize, kind: Damage) -> Outcome<bool> {
    let mut client = cluster.node(1)?.client().await?;
    let mut appended = Vec::new();
    for number in 1..=2 * APPENDS {
        let reply = client.ask(&format!("RPUSH list {number}")).await?;
        ensure(reply.error_text().is_none(), || reply.to_string())?;
        appended.push(Reply::Bulk(number.to_string().into_bytes()));
        if number == APPENDS {
            fill(cluster).await?;
        }
    }
    cluster.kill(1).await?;
    let Some(label) = damage_file(&cluster.data_folder(1), index, kind)? else { return Ok(false) };
    let summary = match start_damaged(cluster).await.map_err(|it| it.during(&label))? {
        Some(refusal) => refusal,
        None => {
            let reply = cluster.node(1)?.client().await?.ask("LRANGE list 0 -1").await?;
            let kept = reply.elements().filter(|kept| appended.starts_with(kept));
            let kept = kept.ok_or_else(|| Failure::new(format!("{label}: the list is {reply}")))?;
            format!("it came back with the first {} of {} writes", kept.len(), appended.len())
        }
    };
    figures::note(format!("damage to a node alone: {label}: {summary}"));
    Ok(true)
}

/// Puts one of three nodes on a small disk and writes until the disk is full.
async fn full_disk(args: &DurableArgs) -> Outcome<String> {
    let small = disks::Tmpfs::mount(disks::SMALL_SIZE)?;
    let mut plan = plan(3, args.writers)?;
    // With frequent snapshots, the log would never fill the disk.
    plan.cluster.settings.config.clear();
    plan.cluster.options_mut(1).data_folder = Some(small.folder().join("data"));
    let steps = async |run: &mut Run| {
        let reason = write_until_exit(&mut run.env, 1, 64 * 1024, Duration::from_secs(60)).await?;
        let reason = reason.ok_or_else(|| Failure::new("it still runs on its small disk"))?;
        run.work_for(Duration::ZERO).await?;
        Ok(format!("it ended with 1, and the others went on: {reason}"))
    };
    plan.play(steps).await
}
