//! How long another client waits while one client has very much to do, on three nodes and on one redis-server.
//!
//! Owns: the order of things, the table, the verdict. Does not own: the loads (`work`), the other clients (`probe`). Invariant: a
//! load is judged by the slowest read at any node, also at those that it does not go to.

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

/// How many files a server may open.
const FILES_MAX: u64 = 1_024;
/// How many this program needs.
#[cfg(unix)]
const FILES: u64 = 4_096;
/// What a node may hold for one client beside the data: a reply of `resp.output_max` and a request of `resp.request_max`, as
/// they are by default.
const CLIENT_MAX: u64 = (256 + 64) << 20;
/// How long servers may come to rest between two loads.
const PAUSE: Duration = Duration::from_secs(2);
/// What a node says when a session ends that it did not end itself.
const SESSION_ENDS: [&str; 2] =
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
    /// Run only loads whose name contains this; those that fill a collection are needed by those behind them
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
}

/// What one load did to a server.
#[derive(Debug)]
struct Shown {
    /// How long it took.
    time: Duration,
    /// How long other clients waited, in order of length; those of the place that was worst.
    delays: Vec<Duration>,
    /// The most memory of each process beyond what it held before and after.
    beyond: Vec<u64>,
    /// The most memory of each process.
    peaks: Vec<u64>,
    /// What came of the load.
    told: String,
    faults: Vec<String>,
}

/// Runs everything and prints what it has shown.
///
/// # Errors
/// When the harness itself fails, or something that was promised is not kept.
pub async fn run(line: &Line) -> Outcome<ExitCode> {
    #[cfg(unix)]
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    #[cfg(unix)]
    if current.is_some_and(|current| current < FILES) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(FILES), maximum })
            .map_err(|error| Failure::new(format!("cannot open {FILES} files: {error}")))?;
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
            // The same limit of a reply as ours, or a transaction would take all memory there is.
            let more = ["--client-output-buffer-limit", "normal 268435456 0 0"];
            let program = command(&program, Some(FILES_MAX), None);
            Some(RedisServer::start_command(program, address, &more).await?)
        }
        None => {
            figures::left_out("redis-server, because there is none");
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
            let shown = measure(load, line.count, &[redis.address], None, &[redis.pid()]).await?;
            tell(&mut table, &name, "redis-server", &shown);
        }
        let mut shown = beside_cluster(load, line, &cluster).await?;
        let slowest = shown.delays.last().copied().unwrap_or_default();
        if line.slowest_max.is_some_and(|most| slowest > Duration::from_millis(most)) {
            shown.faults.push(format!("a GET took {}", text(slowest)));
        }
        tell(&mut table, &name, "quorate", &shown);
        failures += shown.faults.len();
        shown.faults.iter().for_each(|fault| figures::note(format!("FAILED: {name}: {fault}")));
    }
    table.print();
    Ok(figures::exit(failures))
}

fn tell(table: &mut Table, name: &str, side: &str, shown: &Shown) {
    figures::note(format!("{name}, {side}: {}", shown.told));
    table.add_times(&format!("{name}: another client's GET"), side, shown.delays.clone());
    table.add(&format!("{name}: ms"), side, shown.time.as_secs_f64() * 1e3);
    let most = shown.peaks.iter().max().copied().unwrap_or_default() >> 20;
    table.add(&format!("{name}: MiB at most"), side, most as f64);
}

/// Puts the load on the leader, which has most to lose by it, and looks at what must not happen to the cluster.
async fn beside_cluster(load: Load, line: &Line, cluster: &Cluster) -> Outcome<Shown> {
    let leader = cluster.leader().await?;
    let mut addresses = cluster.resp();
    addresses.swap(0, leader);
    let pids: Vec<u32> = cluster.nodes.iter().map(|node| node.process.pid()).collect();
    let (before, ended) = (term(cluster).await?, ended_sessions(cluster));
    let http = cluster.nodes.get(leader).map(|node| node.http);
    let mut shown = measure(load, line.count, &addresses, http, &pids).await?;
    let (after, ended) = (term(cluster).await?, ended_sessions(cluster) - ended);
    if after != before {
        shown.faults.push(format!("term {before} became {after}"));
    }
    if ended > 0 {
        shown.faults.push(format!("{ended} times a node told of a session that ended"));
    }
    for (node, beyond) in shown.beyond.iter().enumerate() {
        if *beyond > CLIENT_MAX {
            let (node, beyond, most) = (node + 1, beyond >> 20, CLIENT_MAX >> 20);
            shown
                .faults
                .push(format!("n{node} held {beyond} MiB more than its data, {most} allowed"));
        }
    }
    Ok(shown)
}

/// Puts the load on the first address, and reads at all of them meanwhile.
async fn measure(
    load: Load,
    count: usize,
    addresses: &[SocketAddr],
    http: Option<SocketAddr>,
    pids: &[u32],
) -> Outcome<Shown> {
    let Some(first) = addresses.first().copied() else { return Err(Failure::new("no server")) };
    load.prepare(first, count).await?;
    let requests = load.requests(count);
    sleep(PAUSE).await;
    let memory = || pids.iter().map(|pid| resident(*pid)).collect::<Outcome<Vec<u64>>>();
    let before = memory()?;
    for pid in pids {
        resident_peak(*pid)?;
    }
    let probes = addresses.iter().copied().map(Probe::start).collect::<Outcome<Vec<_>>>()?;
    let start = Instant::now();
    let told = load.run(first, http, requests).await;
    let time = start.elapsed();
    // What is freed in the background is a part of the load.
    sleep(PAUSE).await;
    let mut worst = Vec::new();
    for probe in probes {
        let delays = tokio::task::spawn_blocking(|| probe.end()).await;
        let delays = delays.map_err(|error| Failure::new(error.to_string()))??;
        if worst.last() <= delays.last() {
            worst = delays;
        }
    }
    let peaks = pids.iter().map(|pid| resident_peak(*pid)).collect::<Outcome<Vec<u64>>>()?;
    let stays = before.into_iter().zip(memory()?).map(|(before, after)| before.max(after));
    let beyond = peaks.iter().zip(stays).map(|(peak, stays)| peak.saturating_sub(stays)).collect();
    let mut faults = Vec::new();
    let told = told.unwrap_or_else(|failure| {
        faults.push(failure.to_string());
        "FAILED".to_owned()
    });
    Ok(Shown { time, delays: worst, beyond, peaks, told, faults })
}

/// The term, asked of each node by HTTP, which must answer whatever clients do.
async fn term(cluster: &Cluster) -> Outcome<u64> {
    let mut highest = 0;
    for node in &cluster.nodes {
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

/// How often nodes have logged the end of a session that its node did not close.
fn ended_sessions(cluster: &Cluster) -> usize {
    let logs = cluster.nodes.iter().map(|node| node.process.log());
    let ends = |line: &str| SESSION_ENDS.iter().any(|words| line.contains(words));
    logs.map(|log| log.lines().filter(|line| ends(line)).count()).sum()
}
