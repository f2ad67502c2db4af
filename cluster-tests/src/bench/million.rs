//! Benchmarks a large keyspace: memory, snapshots, write latency and restart from disk.
//!
//! The run fails if a restart loses keys, or if a mass expiry causes an election.

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use crate::harness::client::{Arrival, Client, REPLY_DEADLINE, encode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::process::{Cluster, Node, wait_for};
use crate::harness::reply::Reply;
use crate::harness::table::Table;

const KEYS_PER_REQUEST: usize = 500;
const MAX_IN_FLIGHT: usize = 16;

/// Number of keys that expire at the same instant.
const EXPIRING_KEYS: usize = 100_000;
const TTL_SECS: u64 = 15;
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of distinct keys that the timed writes use.
const TIMED_KEYS: usize = 1000;

/// The only column of the result table.
const COLUMN: &str = "quorate";
/// A snapshot each 8 MiB of the log, so that some are taken while writes are measured.
const CONFIG: &str = "[consensus]\nsnapshot_log_bytes = \"8 MiB\"\n";

/// The command line.
#[derive(Debug, Args)]
pub struct Line {
    /// How many keys
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// The length of a value
    #[arg(long, default_value_t = 100)]
    value: usize,
    /// How many nodes
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Duration of each write measurement, with and without snapshots
    #[arg(long, default_value_t = 20.0, value_name = "SECONDS")]
    time: f64,
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// When the harness fails or a guarantee is violated.
pub async fn run(line: &Line) -> Outcome<ExitCode> {
    let mut cluster = Cluster::start_with(line.nodes, |slot, options, folder| {
        options.data_folder = Some(folder.join(format!("data{slot}")));
        options.configure(folder, CONFIG)
    })
    .await?;
    let before = resident(&cluster)?;
    let Some(address) = cluster.resp().first().copied() else {
        return Err(Failure::new("no node"));
    };
    let start = Instant::now();
    fill(address, line).await?;
    let mut table = Table::default();
    table.add(
        &format!("ms to write {} keys", line.keys),
        COLUMN,
        start.elapsed().as_secs_f64() * 1e3,
    );
    // Wait for log compaction and for buffers to be freed.
    sleep(Duration::from_secs(5)).await;
    let after = resident(&cluster)?;
    for (before, after) in before.iter().zip(&after) {
        table.add(
            "bytes a key in each node",
            COLUMN,
            after.saturating_sub(*before) as f64 / line.keys as f64,
        );
    }
    measure_latency(&cluster, line, &mut table).await?;
    measure_expiry(&cluster, &mut table).await?;
    restart(&mut cluster, line, &mut table).await?;
    table.print();
    Ok(ExitCode::SUCCESS)
}

fn resident(cluster: &Cluster) -> Outcome<Vec<u64>> {
    cluster.nodes().map(|node| node.process.resident()).collect()
}

/// Writes all keys, each with a distinct value.
async fn fill(address: SocketAddr, line: &Line) -> Outcome {
    let mut client = Client::connect(address).await?;
    let numbers: Vec<usize> = (0..line.keys).collect();
    let mut in_flight = 0;
    for batch in numbers.chunks(KEYS_PER_REQUEST) {
        let pairs: Vec<(String, String)> =
            batch.iter().map(|n| key_value(*n, line.value)).collect();
        let mut words: Vec<&[u8]> = vec![b"MSET"];
        for (key, value) in &pairs {
            words.extend([key.as_bytes(), value.as_bytes()]);
        }
        client.send(&encode(&words)).await?;
        in_flight += 1;
        if in_flight == MAX_IN_FLIGHT {
            expect_ok(&mut client).await?;
            in_flight -= 1;
        }
    }
    for _ in 0..in_flight {
        expect_ok(&mut client).await?;
    }
    Ok(())
}

async fn expect_ok(client: &mut Client) -> Outcome {
    match client.next(REPLY_DEADLINE).await? {
        Arrival::Reply(reply) if reply.error_text().is_none() => Ok(()),
        other @ (Arrival::Reply(_) | Arrival::Closed | Arrival::Nothing) => {
            Err(Failure::new(format!("a write gave {other:?}")))
        }
    }
}

fn key_value(number: usize, length: usize) -> (String, String) {
    (format!("key:{number:09}"), format!("{number:0length$}"))
}

/// Writes sequentially for `time` and returns the latencies.
async fn write_for(address: SocketAddr, time: Duration) -> Outcome<Vec<Duration>> {
    let mut client = Client::connect(address).await?;
    let end = Instant::now() + time;
    let mut latencies = Vec::new();
    let value = "y".repeat(100);
    while Instant::now() < end {
        let sent = Instant::now();
        let reply =
            client.ask(&format!("SET other:{} {value}", latencies.len() % TIMED_KEYS)).await?;
        if let Some(text) = reply.error_text() {
            return Err(Failure::new(text));
        }
        latencies.push(sent.elapsed());
    }
    Ok(latencies)
}

/// Measures write latency, first alone and then under a load that triggers snapshots.
async fn measure_latency(cluster: &Cluster, line: &Line, table: &mut Table) -> Outcome {
    let time = Duration::from_secs_f64(line.time);
    let leader = cluster.leader().await?;
    let node = cluster.node(leader)?;
    let baseline = write_for(node.resp, time).await?;
    let writer = tokio::spawn(write_for(node.resp, time));
    let folder = cluster.data_folder(leader);
    let watcher = tokio::spawn(async move { time_snapshots(&folder, time).await });
    let fill_result = fill_log(node, time).await;
    let under_load = writer.await.map_err(|error| Failure::new(error.to_string()))??;
    let snapshot_times = watcher.await.map_err(|error| Failure::new(error.to_string()))??;
    fill_result?;
    table.add_times("a write without a snapshot", COLUMN, baseline);
    if snapshot_times.is_empty() {
        figures::skipped("the delay while a snapshot is taken, because none was; give more --time");
    } else {
        table.add_times("a write during snapshots", COLUMN, under_load);
        table.add_times("a snapshot on disk", COLUMN, snapshot_times);
    }
    Ok(())
}

/// Expires [`EXPIRING_KEYS`] keys at once during writes, and fails if the term changes.
async fn measure_expiry(cluster: &Cluster, table: &mut Table) -> Outcome {
    let node = cluster.node(1)?;
    let mut client = node.client().await?;
    let now = client.ask("TIME").await?;
    let parts = if let Reply::Array(parts) = &now { parts.as_slice() } else { &[] };
    let first = parts.first().and_then(|part| std::str::from_utf8(part.bytes()?).ok());
    let seconds: u64 = first
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| Failure::new(format!("TIME gave {now}")))?;
    let (due, before) = ((seconds + TTL_SECS).to_string(), term(cluster).await?);
    let key_count = |reply: Reply| reply.integer().and_then(|keys| usize::try_from(keys).ok());
    // The timed writes may still create new keys.
    let others = key_count(client.ask("DBSIZE").await?).unwrap_or_default() + TIMED_KEYS;
    let keys: Vec<String> = (0..EXPIRING_KEYS).map(|number| format!("due:{number}")).collect();
    for batch in keys.chunks(KEYS_PER_REQUEST) {
        for key in batch {
            client.send(&encode(&[b"SET", key.as_bytes(), b"x", b"EXAT", due.as_bytes()])).await?;
        }
        for _ in batch {
            expect_ok(&mut client).await?;
        }
    }
    let writer = tokio::spawn(write_for(node.resp, Duration::from_secs(TTL_SECS + 2)));
    wait_for("the keys to expire", EXPIRY_TIMEOUT, || async {
        let mut client = node.client().await?;
        match key_count(client.ask("DBSIZE").await?) {
            Some(keys) if keys <= others => Ok(()),
            keys => Err(Failure::new(format!("{keys:?} keys, of which at most {others} stay"))),
        }
    })
    .await?;
    let latencies = writer.await.map_err(|error| Failure::new(error.to_string()))??;
    table.add_times(
        &format!("a write while {EXPIRING_KEYS} keys expire at once"),
        COLUMN,
        latencies,
    );
    let after = term(cluster).await?;
    if after != before {
        return Err(Failure::new(format!(
            "term {before} became {after} while {EXPIRING_KEYS} keys expired"
        )));
    }
    Ok(())
}

async fn term(cluster: &Cluster) -> Outcome<u64> {
    let leader = cluster.leader().await?;
    let node = cluster.node(leader)?;
    let status = node.status().await?;
    let term = status.pointer("/raft/term").and_then(serde_json::Value::as_u64);
    term.ok_or_else(|| Failure::new("no term in the status"))
}

/// Polls for partial snapshot files, and returns how long each snapshot took to write.
async fn time_snapshots(folder: &Path, time: Duration) -> Outcome<Vec<Duration>> {
    let end = Instant::now() + time;
    let (mut snapshot_times, mut started) = (Vec::new(), None);
    while Instant::now() < end {
        let mut is_writing = false;
        for entry in std::fs::read_dir(folder)? {
            is_writing |= entry?.file_name().to_string_lossy().ends_with(".part");
        }
        match (is_writing, started) {
            (true, None) => started = Some(Instant::now()),
            (false, Some(since)) => {
                snapshot_times.push(since.elapsed());
                started = None;
            }
            _ => {}
        }
        sleep(Duration::from_millis(1)).await;
    }
    Ok(snapshot_times)
}

/// Writes large values for `time`, to trigger snapshots.
async fn fill_log(node: &Node, time: Duration) -> Outcome {
    let end = Instant::now() + time;
    let mut client = node.client().await?;
    let value = "z".repeat(64 * 1024);
    while Instant::now() < end {
        client.ask(&format!("SET filler {value}")).await?;
    }
    Ok(())
}

/// Starts all nodes from disk and reads some keys back.
async fn restart(cluster: &mut Cluster, line: &Line, table: &mut Table) -> Outcome {
    let start = Instant::now();
    cluster.restart().await?;
    table.add("ms from the start until all serve", COLUMN, start.elapsed().as_secs_f64() * 1e3);
    for node in cluster.nodes() {
        let mut client = node.client().await?;
        for number in [0, line.keys / 2, line.keys.saturating_sub(1)] {
            let (key, value) = key_value(number, line.value);
            let reply = client.ask(&format!("GET {key}")).await?;
            if reply.bytes() != Some(value.as_bytes()) {
                return Err(Failure::new(format!("{key} is {reply} after the restart")));
            }
        }
        let keys = client.ask("DBSIZE").await?.integer().unwrap_or_default();
        if usize::try_from(keys).unwrap_or_default() < line.keys {
            return Err(Failure::new(format!("{keys} keys after the restart of {}", line.keys)));
        }
    }
    Ok(())
}
