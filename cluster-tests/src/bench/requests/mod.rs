//! Measures request latency across processes against redis-server, and failure detection time.
//!
//! The cluster has three nodes: this program, a responder process and a `quorate serve`. The
//! compared methods alternate within one run.

mod measure;
mod over_pubsub;
pub(crate) mod peer;
mod responder_death;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use clap::Args;
use quorate::pubsub::RequestError;
use quorate::{Config, Node};
use tokio::time::Instant;

use self::measure::{Plan, RequestMethod, measure};
use self::over_pubsub::Requester;
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures;
use crate::harness::process::{
    Cluster, FORM_DEADLINE, Node as Served, RedisServer, redis_server, wait_for,
};
use crate::harness::table::Table;

/// The command line.
#[derive(Debug, Args)]
pub struct Line {
    /// How many requests of each kind in each round
    #[arg(long, default_value_t = 2000)]
    requests: usize,
    /// How many rounds, in which all kinds take turns
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// How many bytes a request and its reply have
    #[arg(long, default_value_t = 128)]
    size: usize,
    /// How many requests to a channel without a responder
    #[arg(long, default_value_t = 1000)]
    nobody: usize,
    /// How many times the responder's process is killed while it holds a request
    #[arg(long, default_value_t = 20)]
    kills: usize,
    /// How many times the responder is killed while its node leads, each time in a fresh cluster
    #[arg(long, default_value_t = 5)]
    leader_kills: usize,
}

fn channel_name(prefix: &str, number: usize) -> String {
    format!("{prefix}:{number}")
}

/// Sends a control command to the responder process `name`.
async fn control(node: &Node, name: &str, text: &str) -> Outcome<String> {
    let reply = node.request(name.as_bytes(), text.to_owned().into(), FORM_DEADLINE).await;
    let reply = reply.map_err(|error| Failure::new(error.to_string()).during(text))?;
    let reply = String::from_utf8_lossy(&reply).into_owned();
    ensure(!reply.starts_with("failed"), || format!("{text}: {reply}")).map(|()| reply)
}

/// Starts the responders in `program` under `name`, and waits until `node` reaches them.
async fn respond(node: &Node, program: &Served, name: &str, redis: Option<SocketAddr>) -> Outcome {
    let redis = redis.map(|address| address.to_string()).unwrap_or_default();
    let reply = program.client().await?.ask(&format!("RESPOND {name} {redis}")).await?;
    ensure(reply.error_text().is_none(), || reply.to_string())?;
    let reachable =
        wait_for(name, FORM_DEADLINE, async || control(node, name, "held").await.map(drop));
    reachable.await.map_err(|failure| failure.during(program.process.log_tail()))
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// When the harness itself fails.
pub async fn run(line: &Line) -> Outcome<ExitCode> {
    let mut failures = 0;
    let cluster = Cluster::start(1).await?;
    let node = cluster.join_in_process(Config::default()).await?;
    let redis = match redis_server() {
        Some(program) => Some(RedisServer::start(&program).await?),
        None => {
            figures::skipped("requests over redis-server, because there is none");
            None
        }
    };
    let address = redis.as_ref().map(|server| server.address);
    let program = cluster.join_embedded("peer").await?;
    respond(&node, &program, "peer", address).await?;
    let mut methods = BTreeMap::from([("native", RequestMethod::Native(node.clone()))]);
    let others = [("port", cluster.resp().first().copied()), ("redis", address)];
    for (label, address) in others {
        if let Some(address) = address {
            let requester = Arc::new(Requester::connect(address).await?);
            methods.insert(label, RequestMethod::PubSub(requester, Arc::new(AtomicU64::new(0))));
        }
    }
    let mut table = Table::default();
    failures += figures::failed("times", time_requests(line, &node, &methods, &mut table).await);
    failures += figures::failed("nobody", time_no_responder(line, &node, &mut table).await);
    drop(program);
    drop(methods);
    let kills = responder_death::kills(line.kills, &node, &cluster).await;
    node.leave().await;
    drop(cluster);
    let leader_kills = responder_death::leader_kills(line.leader_kills).await;
    for (name, rounds) in
        [("a killed responder", kills), ("a killed responder that led", leader_kills)]
    {
        failures += rounds.failed;
        let times = rounds.passed.iter().map(|kill| kill.detected_in).collect();
        table.add_times(&format!("error for {name}"), "native", times);
    }
    table.print();
    Ok(figures::exit_code(failures))
}

/// Measures every combination of method, channel reuse and concurrency.
async fn time_requests(
    line: &Line,
    node: &Node,
    methods: &BTreeMap<&'static str, RequestMethod>,
    table: &mut Table,
) -> Outcome {
    let mut all: BTreeMap<(bool, usize, &str), Vec<Duration>> = BTreeMap::new();
    for round in 0..line.rounds {
        for (is_fresh, concurrency) in [(false, 1), (true, 1), (false, 64), (true, 64)] {
            for (label, method) in methods {
                let prefix = format!("{label}-{round}-{is_fresh}-{concurrency}");
                let channels = if is_fresh { line.requests } else { 1 };
                control(node, "peer", &format!("open {label} {prefix} {channels}")).await?;
                let (count, size) = (line.requests, line.size);
                let plan = Plan { prefix, is_fresh, count, concurrency, size };
                let latencies = measure(method, &plan).await;
                let latencies =
                    latencies.map_err(|failure| failure.during(format!("{label}: {plan:?}")))?;
                control(node, "peer", &format!("close {label} {} {channels}", plan.prefix)).await?;
                all.entry((is_fresh, concurrency, label)).or_default().extend(latencies);
            }
        }
    }
    // Reversed, so that redis-server becomes the first column, the baseline.
    for ((is_fresh, concurrency, label), times) in all.into_iter().rev() {
        let channel = if is_fresh { "a fresh channel each" } else { "one channel" };
        table.add_times(&format!("{channel}, {concurrency} at a time"), label, times);
    }
    Ok(())
}

/// Measures how fast a request without a responder fails.
async fn time_no_responder(line: &Line, node: &Node, table: &mut Table) -> Outcome {
    let mut times = Vec::new();
    for number in 0..line.nobody {
        let start = Instant::now();
        let channel = channel_name("nobody", number);
        let reply = node.request(channel.as_bytes(), "hi".into(), FORM_DEADLINE).await;
        times.push(start.elapsed());
        let text = || format!("a request that nobody responds to gives {reply:?}");
        ensure(reply == Err(RequestError::NoResponders), text)?;
    }
    table.add_times("error for no responder", "native", times);
    Ok(())
}
