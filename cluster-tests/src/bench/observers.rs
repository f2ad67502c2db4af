//! Measures the leader's CPU cost per write and the replication lag, by number of observers.
//!
//! Each observer count gets the same fixed-rate load on a fresh cluster.
//!
//! Lag is the time from the leader's acknowledgement until a local read on an embedded observer
//! sees the write.

use std::fmt;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use quorate::command::{Command, Operation, Reply, Request};
use quorate::node::Consistency;
use quorate::{Config, Node};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::harness::client::Client;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::figures;
use crate::harness::process::{Cluster, FORM_DEADLINE, wait_for};
use crate::harness::table::Table;

/// Maximum number of embedded observers that measure the lag.
const PROBES_MAX: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Clients that share the load.
const CLIENTS: usize = 8;

/// The command line.
#[derive(Debug, Args)]
pub struct Line {
    /// How many times each number of observers is measured
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The numbers of observers
    #[arg(long, value_delimiter = ',', default_values_t = [0, 8, 32])]
    counts: Vec<usize>,
    /// Writes per second
    #[arg(long, default_value_t = 1000)]
    rate: u32,
    /// Duration of each measurement
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    time: f64,
}

/// The results from one cluster.
#[derive(Debug, Clone)]
struct Round {
    observers: usize,
    writes: usize,
    /// The leader's CPU time per write. `net_cpu` excludes its idle usage.
    gross_cpu: Duration,
    net_cpu: Duration,
    lags: Vec<Duration>,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} observers, {} writes", self.observers, self.writes)
    }
}

/// Runs all rounds and prints the results.
///
/// # Errors
/// When the harness itself fails.
pub async fn run(line: &Line) -> Outcome<ExitCode> {
    let sides = line.counts.len();
    let rounds = figures::rounds("observers", line.rounds * sides, async |number| {
        // Reverse the order on every second pass, so that no count always goes first.
        let (pass, index) = ((number - 1) / sides, (number - 1) % sides);
        let index = if pass.is_multiple_of(2) { index } else { sides - 1 - index };
        measure(line, line.counts.get(index).copied().unwrap_or_default()).await
    })
    .await;
    let mut table = Table::default();
    for Round { observers, gross_cpu, net_cpu, lags, .. } in rounds.passed {
        let side = format!("{observers} observers");
        table.add("the leader's processor µs a write", &side, gross_cpu.as_secs_f64() * 1e6);
        table.add("the same, less what it takes when idle", &side, net_cpu.as_secs_f64() * 1e6);
        table.add_times("lag", &side, lags);
    }
    table.print();
    Ok(figures::exit_code(rounds.failed))
}

async fn measure(line: &Line, observers: usize) -> Outcome<Round> {
    let mut cluster = Cluster::start(3).await?;
    let probes = observers.min(PROBES_MAX).min(observers.div_ceil(8));
    for _ in probes..observers {
        cluster.join().await?;
    }
    let mut embedded = Vec::new();
    for _ in 0..probes {
        embedded.push(cluster.join_in_process(Config::default()).await?);
    }
    wait_until_settled(&cluster, 3 + observers).await?;
    let round = measure_settled(line, &cluster, observers, &embedded).await;
    for node in embedded {
        node.leave().await;
    }
    round
}

async fn measure_settled(
    line: &Line,
    cluster: &Cluster,
    observers: usize,
    embedded: &[Node],
) -> Outcome<Round> {
    let time = Duration::from_secs_f64(line.time);
    let leader = cluster.leader().await?;
    let Some(node) = cluster.nodes.get(leader) else { return Err(Failure::new("no leader")) };
    let before = node.process.processor_time()?;
    sleep(time / 2).await;
    let idle = (node.process.processor_time()? - before) * 2;
    let lags = tokio::spawn(measure_lags(node.resp, embedded.to_vec(), time));
    let before = node.process.processor_time()?;
    let writes = write_steadily(node.resp, line.rate, time).await;
    let busy = node.process.processor_time()? - before;
    let lags = lags.await.map_err(|error| Failure::new(error.to_string()))??;
    let writes = writes?;
    if cluster.leader().await? != leader {
        return Err(Failure::new("the leader has changed meanwhile"));
    }
    let per_write = |time: Duration| time / u32::try_from(writes).unwrap_or(u32::MAX).max(1);
    let (gross_cpu, net_cpu) = (per_write(busy), per_write(busy.saturating_sub(idle)));
    Ok(Round { observers, writes, gross_cpu, net_cpu, lags })
}

/// Waits until every node reports `count` members and three voters.
async fn wait_until_settled(cluster: &Cluster, count: usize) -> Outcome {
    wait_for("everybody to know everybody", FORM_DEADLINE, || async {
        for node in &cluster.nodes {
            let status = node.status().await?;
            let length = |pointer: &str| {
                status.pointer(pointer).and_then(serde_json::Value::as_array).map_or(0, Vec::len)
            };
            let (members, voters) = (length("/members"), length("/voters"));
            if (members, voters) != (count, 3) {
                let text = format!("{members} members of {count}, and {voters} voters of 3");
                return Err(Failure::new(text));
            }
        }
        Ok(())
    })
    .await?;
    sleep(Duration::from_secs(2)).await;
    Ok(())
}

/// Writes at a fixed rate and returns the number of writes. Fails if any write fails.
async fn write_steadily(address: SocketAddr, rate: u32, time: Duration) -> Outcome<usize> {
    let mut clients = JoinSet::new();
    let end = Instant::now() + time;
    for id in 0..CLIENTS {
        let mut client = Client::connect(address).await?;
        let pause = Duration::from_secs(1) * u32::try_from(CLIENTS).unwrap_or(1) / rate;
        clients.spawn(async move {
            let mut ticks = interval(pause);
            // Catch up after a slow reply, so that every cluster gets the same number of writes.
            ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
            let mut count = 0_usize;
            while ticks.tick().await < end {
                let reply = client.ask(&format!("SET load:{id}:{} {count}", count % 100)).await?;
                if let Some(text) = reply.error_text() {
                    return Err(Failure::new(text));
                }
                count += 1;
            }
            Ok(count)
        });
    }
    let mut count = 0;
    while let Some(done) = clients.join_next().await {
        count += done.map_err(|error| Failure::new(error.to_string()))??;
    }
    Ok(count)
}

/// Writes a number every 20 ms and measures how long after its acknowledgement each probe sees it.
async fn measure_lags(
    address: SocketAddr,
    probes: Vec<Node>,
    time: Duration,
) -> Outcome<Vec<Duration>> {
    let end = Instant::now() + time;
    let mut client = Client::connect(address).await?;
    let mut lags = Vec::new();
    let mut number = 0_u64;
    while Instant::now() < end && !probes.is_empty() {
        sleep(Duration::from_millis(20)).await;
        number += 1;
        let reply = client.ask(&format!("SET probe {number}")).await?;
        if let Some(text) = reply.error_text() {
            return Err(Failure::new(text));
        }
        let acknowledged = Instant::now();
        let mut polls = JoinSet::new();
        for probe in probes.clone() {
            polls.spawn(async move { wait_until_visible(&probe, number, acknowledged).await });
        }
        while let Some(lag) = polls.join_next().await {
            lags.push(lag.map_err(|error| Failure::new(error.to_string()))??);
        }
    }
    Ok(lags)
}

/// Polls until a local read on `probe` returns `number`, and returns the time from `since`.
async fn wait_until_visible(probe: &Node, number: u64, since: Instant) -> Outcome<Duration> {
    let get = Command::parse(&["GET".into(), "probe".into()]);
    let get = get.map_err(|error| Failure::new(format!("{error:?}")))?;
    let request = [Request::One(Operation::new(0, get))];
    let expected = Reply::Bulk(number.to_string().into());
    loop {
        let replies = probe.read(&request, Consistency::Local).await;
        let replies = replies.map_err(|error| Failure::new(error.to_string()))?;
        if replies.first() == Some(&expected) {
            return Ok(since.elapsed());
        }
        if since.elapsed() > Duration::from_secs(10) {
            let text = format!("an observer does not see probe {number}: {replies:?}");
            return Err(Failure::new(text));
        }
        sleep(POLL_INTERVAL).await;
    }
}
