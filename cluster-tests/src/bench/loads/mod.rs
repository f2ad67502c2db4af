//! Measures read latency while another client runs a heavy load, on quorate and redis-server.
//!
//! The slowest read on any node counts, including nodes that do not receive the load.

mod probe;
mod work;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
#[cfg(unix)]
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::{Instant, sleep};

use self::probe::Probe;
use self::work::Load;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures::{self, text};
use crate::harness::process::{
    Cluster, RedisServer, command, free_addresses, http_get, redis_server, resident, resident_peak,
};
use crate::harness::table::Table;

/// Open-file limit of each server.
const FILES_MAX: u64 = 1_024;
/// Open-file limit that this program needs.
#[cfg(unix)]
const FILES_NEEDED: u64 = 4_096;
/// Memory allowed for one client: the default `resp.output_max` plus `resp.request_max`.
const CLIENT_BYTES_MAX: u64 = (256 + 64) << 20;
/// Idle time before and after each load.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Log messages that indicate a lost session.
const SESSION_LOSS_LOGS: [&str; 2] =
    ["ending a session that was silent", "this node's session has ended"];

/// The command line.
#[derive(Debug, Args)]
pub struct Line {
    /// How many commands or elements a load has
    #[arg(long, default_value_t = 1_000_000)]
    count: usize,
    /// How many nodes
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Fail when another client waits longer than this for a GET
    #[arg(long, value_name = "MILLISECONDS")]
    slowest_max: Option<u64>,
    /// Run only loads whose name contains this; some need a collection that an earlier load fills
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
}

#[derive(Debug)]
struct LoadResult {
    time: Duration,
    /// Sorted read latencies on the node with the slowest read.
    delays: Vec<Duration>,
    /// Peak memory of each process, minus the larger of its usage before and after.
    transient: Vec<u64>,
    /// Peak memory of each process.
    peaks: Vec<u64>,
    summary: String,
    faults: Vec<String>,
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// When the harness fails or a guarantee is violated.
pub async fn run(line: &Line) -> Outcome<ExitCode> {
    #[cfg(unix)]
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    #[cfg(unix)]
    if current.is_some_and(|current| current < FILES_NEEDED) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(FILES_NEEDED), maximum })
            .map_err(|error| Failure::new(format!("cannot open {FILES_NEEDED} files: {error}")))?;
    }
    let cluster = Cluster::start_with(line.nodes, |_, options, _| {
        options.files_max = Some(FILES_MAX);
        Ok(())
    })
    .await?;
    let redis = match redis_server() {
        Some(program) => {
            let address =
                free_addresses(1)?.first().copied().ok_or_else(|| Failure::new("no port"))?;
            // Match quorate's reply limit, or the transaction load would exhaust memory.
            let args = ["--client-output-buffer-limit", "normal 268435456 0 0"];
            let program = command(&program, Some(FILES_MAX), None);
            Some(RedisServer::start_command(program, address, &args).await?)
        }
        None => {
            figures::skipped("redis-server, because there is none");
            None
        }
    };
    let mut failures = 0;
    let mut table = Table::default();
    for load in Load::ALL {
        let name = load.name(line.count);
        if line.only.as_ref().is_some_and(|only| !name.contains(only.as_str())) {
            continue;
        }
        if let Some(redis) = &redis {
            let result = measure(load, line.count, &[redis.address], None, &[redis.pid()]).await?;
            report(&mut table, &name, "redis-server", &result);
        }
        let mut result = measure_cluster(load, line, &cluster).await?;
        let slowest = result.delays.last().copied().unwrap_or_default();
        if line.slowest_max.is_some_and(|max| slowest > Duration::from_millis(max)) {
            result.faults.push(format!("a GET took {}", text(slowest)));
        }
        report(&mut table, &name, "quorate", &result);
        failures += result.faults.len();
        result.faults.iter().for_each(|fault| figures::note(format!("FAILED: {name}: {fault}")));
    }
    table.print();
    Ok(figures::exit_code(failures))
}

fn report(table: &mut Table, name: &str, side: &str, result: &LoadResult) {
    figures::note(format!("{name}, {side}: {}", result.summary));
    table.add_times(&format!("{name}: another client's GET"), side, result.delays.clone());
    table.add(&format!("{name}: ms"), side, result.time.as_secs_f64() * 1e3);
    let max = result.peaks.iter().max().copied().unwrap_or_default() >> 20;
    table.add(&format!("{name}: MiB at most"), side, max as f64);
}

/// Runs the load on the leader, and checks for elections, lost sessions and excess memory.
async fn measure_cluster(load: Load, line: &Line, cluster: &Cluster) -> Outcome<LoadResult> {
    let leader = cluster.leader().await?;
    let mut addresses = cluster.resp();
    addresses.swap(0, leader - 1);
    let pids: Vec<u32> = cluster.nodes().map(|node| node.process.pid()).collect();
    let (before, ended) = (term(cluster).await?, ended_sessions(cluster));
    let http = Some(cluster.node(leader)?.http);
    let mut result = measure(load, line.count, &addresses, http, &pids).await?;
    let (after, ended) = (term(cluster).await?, ended_sessions(cluster) - ended);
    if after != before {
        result.faults.push(format!("term {before} became {after}"));
    }
    if ended > 0 {
        result.faults.push(format!("{ended} times a node told of a session that ended"));
    }
    for (node, transient) in result.transient.iter().enumerate() {
        if *transient > CLIENT_BYTES_MAX {
            let (node, transient, max) = (node + 1, transient >> 20, CLIENT_BYTES_MAX >> 20);
            result
                .faults
                .push(format!("n{node} held {transient} MiB more than its data, {max} allowed"));
        }
    }
    Ok(result)
}

/// Puts the load on the first address, and reads at all of them meanwhile.
async fn measure(
    load: Load,
    count: usize,
    addresses: &[SocketAddr],
    http: Option<SocketAddr>,
    pids: &[u32],
) -> Outcome<LoadResult> {
    let Some(first) = addresses.first().copied() else { return Err(Failure::new("no server")) };
    load.prepare(first, count).await?;
    let requests = load.requests(count);
    sleep(SETTLE_TIME).await;
    let memory = || pids.iter().map(|pid| resident(*pid)).collect::<Outcome<Vec<u64>>>();
    let before = memory()?;
    for pid in pids {
        resident_peak(*pid)?;
    }
    let probes = addresses.iter().copied().map(Probe::start).collect::<Outcome<Vec<_>>>()?;
    let start = Instant::now();
    let summary = load.run(first, http, requests).await;
    let time = start.elapsed();
    // Background deallocation counts as part of the load.
    sleep(SETTLE_TIME).await;
    let mut worst = Vec::new();
    for probe in probes {
        let delays = tokio::task::spawn_blocking(|| probe.finish()).await;
        let delays = delays.map_err(|error| Failure::new(error.to_string()))??;
        if worst.last() <= delays.last() {
            worst = delays;
        }
    }
    let peaks = pids.iter().map(|pid| resident_peak(*pid)).collect::<Outcome<Vec<u64>>>()?;
    let baseline = before.into_iter().zip(memory()?).map(|(before, after)| before.max(after));
    let transient =
        peaks.iter().zip(baseline).map(|(peak, baseline)| peak.saturating_sub(baseline)).collect();
    let mut faults = Vec::new();
    let summary = summary.unwrap_or_else(|failure| {
        faults.push(failure.to_string());
        "FAILED".to_owned()
    });
    Ok(LoadResult { time, delays: worst, transient, peaks, summary, faults })
}

/// Returns the highest term of all nodes, and checks that each still answers `/healthz`.
async fn term(cluster: &Cluster) -> Outcome<u64> {
    let mut highest = 0;
    for node in cluster.nodes() {
        let (code, _) = http_get(node.http, "/healthz").await?;
        if code != 200 {
            return Err(Failure::new(format!("/healthz gave {code}")));
        }
        let status = node.status().await?;
        let term = status.pointer("/raft/term").and_then(serde_json::Value::as_u64);
        highest = highest.max(term.ok_or_else(|| Failure::new("no term in the status"))?);
    }
    Ok(highest)
}

/// Counts the lost sessions in the nodes' logs.
fn ended_sessions(cluster: &Cluster) -> usize {
    let logs = cluster.nodes().map(|node| node.process.log());
    let ends = |line: &str| SESSION_LOSS_LOGS.iter().any(|words| line.contains(words));
    logs.map(|log| log.lines().filter(|line| ends(line)).count()).sum()
}
