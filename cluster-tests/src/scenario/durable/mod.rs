//! Checks that acknowledged writes survive crashes, and that corrupt data is never served.
//!
//! A restarted node keeps its ID and serves every acknowledged write. A node that cannot recover
//! reports why and exits with code 1.

mod damage;

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use self::damage::{Damage, KINDS};
use crate::harness::disks;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures;
use crate::harness::load::{self, Record, Writers};
use crate::harness::process::{Cluster, Node, NodeOptions, Process, Signal, wait_for};

/// Timeout for a node to become ready or to exit with an error.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const IDS_PER_ROUND: usize = 1000;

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
    /// Clients per node, each with one write in flight
    #[arg(long, default_value_t = 4)]
    writers: usize,
}

#[derive(Debug, Clone)]
struct Round {
    writes: String,
    restart_time: Duration,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let up = figures::text(self.restart_time);
        write!(f, "serving again {up} after the start, {}, none lost", self.writes)
    }
}

/// Runs all parts and prints their results.
///
/// # Errors
/// Fails if the harness itself fails.
pub async fn run(args: &DurableArgs) -> Outcome<ExitCode> {
    let mut failures = 0;
    if args.rounds > 0 {
        failures += kill_rounds(args, "all killed", args.rounds, None).await?;
    }
    if args.damages > 0 {
        failures += figures::failed("damage to one of three", damage_one_of_three(args).await);
        failures += figures::failed("damage to a node alone", damage_a_node_alone(args).await);
    }
    if args.full > 0 {
        let full = figures::rounds("disk full", args.full, async |_| full_disk(args).await).await;
        failures += full.failed;
    }
    if args.power > 0 {
        match disks::Image::create(1024 * 1024 * 1024).await {
            Ok(image) => {
                failures += kill_rounds(args, "power cut", args.power, Some(&image)).await?
            }
            Err(reason) => figures::skipped(format!(
                "power cuts, because no file system can be made: {reason}"
            )),
        }
    }
    Ok(figures::exit_code(failures))
}

/// Snapshots every 64 KiB of log, so that kills and damage also hit snapshots.
const CONFIG: &str = "[consensus]\nsnapshot_log_bytes = \"64 KiB\"\n";

/// Starts nodes that keep their data in `folder`, or by default in the cluster's folder.
async fn start_durable(count: usize, folder: Option<&Path>) -> Outcome<Cluster> {
    Cluster::start_with(count, |index, options, root| {
        options.set_data_dir(&data_dir(folder.unwrap_or(root), index));
        options.configure(root, CONFIG)
    })
    .await
}

fn data_dir(folder: &Path, index: usize) -> PathBuf {
    folder.join(format!("data{}", index + 1))
}

fn ids(cluster: &Cluster) -> Vec<String> {
    cluster.nodes.iter().map(|node| node.id.clone()).collect()
}

/// Kills all nodes at once and waits for them to exit.
async fn kill_all(cluster: &mut Cluster) -> Outcome {
    cluster.nodes.iter_mut().try_for_each(|node| node.process.signal(Signal::Kill))?;
    for node in &mut cluster.nodes {
        node.process.wait(START_TIMEOUT).await?;
    }
    Ok(())
}

/// Reads everything back through every node.
async fn check(cluster: &Cluster, records: &[Record]) -> Outcome {
    load::check(&cluster.endpoints(), records, None).await.map(drop)
}

/// Repeatedly kills all three nodes under load. With an `image`, cuts its power first.
async fn kill_rounds(
    args: &DurableArgs,
    name: &str,
    count: usize,
    image: Option<&disks::Image>,
) -> Outcome<usize> {
    let mut cluster = start_durable(3, image.map(disks::Image::folder)).await?;
    let (first, mut all) = (ids(&cluster), Vec::new());
    let rounds = figures::rounds(name, count, async |number| {
        let load = Writers::at(&cluster.endpoints(), args.writers, number * IDS_PER_ROUND);
        // Vary the delay from 0.3 to 1.2 s to hit every stage of logging and snapshotting.
        sleep(Duration::from_millis(300 + (number as u64 * 373) % 900)).await;
        image.map_or(Ok(()), disks::Image::cut_power)?;
        kill_all(&mut cluster).await?;
        let records = load.finish().await;
        cluster.nodes.clear();
        if let Some(image) = image {
            wait_for("the file system to come back", START_TIMEOUT, || async { image.remount() })
                .await?;
        }
        let start = Instant::now();
        cluster.restart().await?;
        let restart_time = start.elapsed();
        ensure(ids(&cluster) == first, || format!("ids {first:?} became {:?}", ids(&cluster)))?;
        check(&cluster, &records).await?;
        let writes = load::summary(&records);
        all.extend(records);
        Ok(Round { writes, restart_time })
    })
    .await;
    rounds.figure(&format!("{name}: from the start until all serve"), |round| {
        Some(round.restart_time)
    });
    Ok(rounds.failed + figures::failed(&format!("{name}, at the end"), check(&cluster, &all).await))
}

/// Writes enough for some snapshots, and a little more.
async fn fill(cluster: &Cluster) -> Outcome {
    let Some(node) = cluster.nodes.first() else { return Err(Failure::new("no node")) };
    let (mut client, value) = (node.client().await?, vec![b'f'; 4096]);
    for number in 0..50 {
        let key = format!("fill{}", number % 4);
        client.call(&[b"SET", key.as_bytes(), &value]).await?;
    }
    sleep(Duration::from_millis(300)).await;
    Ok(())
}

/// Damages each file of one node in turn, while two other nodes keep intact copies.
async fn damage_one_of_three(args: &DurableArgs) -> Outcome {
    let mut cluster = start_durable(3, None).await?;
    let folder = data_dir(cluster.folder.path(), 0);
    let mut all = Vec::new();
    let mut number = 0;
    for kind in KINDS.into_iter().take(args.damages) {
        for index in 0.. {
            number += 1;
            let load = Writers::at(&cluster.endpoints(), args.writers, number * IDS_PER_ROUND);
            fill(&cluster).await?;
            all.extend(load.finish().await);
            kill_all(&mut cluster).await?;
            let label = damage_file(&folder, index, kind)?;
            let Some(label) = label else {
                cluster.restart().await?;
                break;
            };
            let outcome = start_damaged(&mut cluster, &folder, &all).await;
            let summary = outcome.map_err(|failure| failure.during(&label))?;
            figures::note(format!("damage to one of three: {label}: {summary}"));
        }
    }
    Ok(())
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

/// Starts the two intact nodes, then the damaged one. If that exits, it is wiped and restarted.
async fn start_damaged(cluster: &mut Cluster, folder: &Path, all: &[Record]) -> Outcome<String> {
    let options = cluster.options.clone();
    cluster.nodes.clear();
    let spawn =
        |options: &NodeOptions| Node::spawn(&cluster.program, options, cluster.folder.path());
    let [damaged, intact @ ..] = &options[..] else { return Err(Failure::new("no nodes")) };
    let processes: Vec<Process> = intact.iter().map(spawn).collect::<Outcome<_>>()?;
    let mut nodes = Vec::new();
    for process in processes {
        let node = Node::ready(process, START_TIMEOUT).await?;
        node.wait_until_serving().await?;
        nodes.push(node);
    }
    let (node, summary) = match await_ready_or_exit(spawn(damaged)?).await? {
        Ok(node) => (node, "it came back".to_owned()),
        Err(reason) => {
            std::fs::remove_dir_all(folder)?;
            (
                Node::ready(spawn(damaged)?, START_TIMEOUT).await?,
                format!("it ended with 1: {reason}"),
            )
        }
    };
    node.wait_until_serving().await?;
    nodes.insert(0, node);
    cluster.nodes = nodes;
    check(cluster, all).await?;
    Ok(summary)
}

/// Waits until a node is ready or exits with code 1. The inner error is its reason.
async fn await_ready_or_exit(mut process: Process) -> Outcome<Result<Node, String>> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        if let Some(reason) = process.exit_reason()? {
            return Ok(Err(reason));
        }
        if process.output().lines().any(|line| line.starts_with("ready ")) {
            return Ok(Ok(Node::ready(process, START_TIMEOUT).await?));
        }
        if Instant::now() > deadline {
            let text =
                format!("neither up nor ended after {START_TIMEOUT:?}; {}", process.log_tail());
            return Err(Failure::new(text));
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Damages each file of a single node in turn. Only the most recent writes may be lost.
async fn damage_a_node_alone(args: &DurableArgs) -> Outcome {
    for kind in KINDS.into_iter().take(args.damages) {
        for index in 0.. {
            let mut cluster = start_durable(1, None).await?;
            let folder = data_dir(cluster.folder.path(), 0);
            let load = Writers::at(&cluster.endpoints(), args.writers, 0);
            fill(&cluster).await?;
            kill_all(&mut cluster).await?;
            let records = load.finish().await;
            let Some(label) = damage_file(&folder, index, kind)? else { break };
            let Some(options) = cluster.options.first() else { break };
            let process = Node::spawn(&cluster.program, options, cluster.folder.path())?;
            let summary = match await_ready_or_exit(process)
                .await
                .map_err(|failure| failure.during(&label))?
            {
                Err(reason) => format!("it ended with 1: {reason}"),
                Ok(node) => {
                    node.wait_until_serving().await.map_err(|failure| failure.during(&label))?;
                    let lost = lost_tail(&node, &records).await;
                    let lost = lost.map_err(|failure| failure.during(&label))?;
                    format!("it came back without the last {lost} of {} writes", total(&records))
                }
            };
            figures::note(format!("damage to a node alone: {label}: {summary}"));
        }
    }
    Ok(())
}

fn total(records: &[Record]) -> usize {
    records.iter().map(|record| record.acknowledged.len()).sum()
}

/// Returns how many acknowledged writes are missing, which must be the last ones of each writer.
async fn lost_tail(node: &Node, records: &[Record]) -> Outcome<usize> {
    let (mut client, mut count) = (node.client().await?, 0);
    for record in records {
        let lost = record.lost(&mut client).await?;
        let end = record.acknowledged.len() - lost.len();
        if record.acknowledged.get(end..) != Some(&lost[..]) {
            let text = format!("writer {} misses writes that are not its last ones", record.id);
            return Err(Failure::new(text));
        }
        count += lost.len();
        record.verify_numbers(&mut client, lost.len() + 1).await?;
    }
    Ok(count)
}

#[derive(Debug)]
struct FullDiskRound {
    reason: String,
    writes: usize,
}

impl fmt::Display for FullDiskRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ended with 1 after {} writes, the others went on: {}", self.writes, self.reason)
    }
}

/// Puts one of three nodes on a small disk and writes until the disk is full.
async fn full_disk(args: &DurableArgs) -> Outcome<FullDiskRound> {
    let small = disks::Tmpfs::mount(disks::SMALL_SIZE)?;
    let mut cluster = Cluster::start_with(3, |index, options, root| {
        options.set_data_dir(&data_dir(if index == 0 { small.folder() } else { root }, index));
        Ok(())
    })
    .await?;
    let load = Writers::at(&cluster.endpoints(), args.writers, 0);
    let survivors = cluster.endpoints().split_off(1);
    let mut filler = cluster.nodes.get(1).ok_or_else(|| Failure::new("no node"))?.client().await?;
    let Some(victim) = cluster.nodes.first_mut() else { return Err(Failure::new("no node")) };
    let (value, mut writes) = (vec![b'x'; 64 * 1024], 0);
    let deadline = Instant::now() + Duration::from_secs(60);
    let reason = loop {
        if let Some(reason) = victim.process.exit_reason()? {
            break reason;
        }
        if Instant::now() > deadline {
            let text = format!("still runs after {writes} writes of 64 KiB to a small disk");
            return Err(Failure::new(text));
        }
        // Reuse the keys so that the log grows but the state stays small.
        let key = format!("filler{}", writes % 8);
        filler.call(&[b"SET", key.as_bytes(), &value]).await?;
        writes += 1;
    };
    load::recover(&survivors).await?;
    load::check(&survivors, &load.finish().await, None).await?;
    Ok(FullDiskRound { reason, writes })
}
