//! Requests across processes: how long they take beside the same over redis-server, and how soon their failure is told.
//!
//! Owns: the cluster of three (this program with a node inside, a program with the responders, a `quorate serve`), the order
//! of the rounds, the figures. Does not own: how a request is made. Invariant: what is compared takes turns in one run.

mod gone;
mod measure;
mod pair;
pub(crate) mod peer;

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

use self::measure::{Plan, Way, measure};
use self::pair::Asker;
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
    /// How many times it is killed while its node leads, each time in a fresh cluster
    #[arg(long, default_value_t = 5)]
    leader_kills: usize,
}

/// Gives the channel with a number.
fn name(prefix: &str, number: usize) -> String {
    format!("{prefix}:{number}")
}

/// Gives an order to the program called `name`.
async fn order(node: &Node, name: &str, text: &str) -> Outcome<String> {
    let reply = node.request(name.as_bytes(), text.to_owned().into(), FORM_DEADLINE).await;
    let reply = reply.map_err(|error| Failure::new(error.to_string()).during(text))?;
    let reply = String::from_utf8_lossy(&reply).into_owned();
    ensure(!reply.starts_with("failed"), || format!("{text}: {reply}")).map(|()| reply)
}

/// Lets a program respond under a name, and waits until `node` reaches it.
async fn respond(node: &Node, program: &Served, name: &str, redis: Option<SocketAddr>) -> Outcome {
    let redis = redis.map(|address| address.to_string()).unwrap_or_default();
    let reply = program.client().await?.ask(&format!("RESPOND {name} {redis}")).await?;
    ensure(reply.error_text().is_none(), || reply.to_string())?;
    let obeys = wait_for(name, FORM_DEADLINE, async || order(node, name, "held").await.map(drop));
    obeys.await.map_err(|failure| failure.during(program.process.log_end()))
}

/// Runs everything and prints what it has shown.
///
/// # Errors
/// When the harness itself fails.
pub async fn run(line: &Line) -> Outcome<ExitCode> {
    let mut failures = 0;
    let cluster = Cluster::start(1).await?;
    let node = cluster.join_inside(Config::default()).await?;
    let redis = match redis_server() {
        Some(program) => Some(RedisServer::start(&program).await?),
        None => {
            figures::left_out("requests over redis-server, because there is none");
            None
        }
    };
    let address = redis.as_ref().map(|server| server.address);
    let program = cluster.join_embedded("peer").await?;
    respond(&node, &program, "peer", address).await?;
    let mut ways = BTreeMap::from([("native", Way::Native(node.clone()))]);
    let others = [("port", cluster.resp().first().copied()), ("redis", address)];
    for (place, address) in others {
        if let Some(address) = address {
            let asker = Arc::new(Asker::connect(address).await?);
            ways.insert(place, Way::Pair(asker, Arc::new(AtomicU64::new(0))));
        }
    }
    let mut table = Table::default();
    failures += figures::failed("times", times(line, &node, &ways, &mut table).await);
    failures += figures::failed("nobody", nobody(line, &node, &mut table).await);
    drop(program);
    drop(ways);
    let kills = gone::kills(line.kills, &node, &cluster).await;
    node.leave().await;
    drop(cluster);
    let leader_kills = gone::leader_kills(line.leader_kills).await;
    for (name, rounds) in
        [("a killed responder", kills), ("a killed responder that led", leader_kills)]
    {
        failures += rounds.failed;
        let times = rounds.passed.iter().map(|kill| kill.told).collect();
        table.add_times(&format!("error for {name}"), "native", times);
    }
    table.print();
    Ok(figures::exit(failures))
}

/// All kinds of requests in turns.
async fn times(
    line: &Line,
    node: &Node,
    ways: &BTreeMap<&'static str, Way>,
    table: &mut Table,
) -> Outcome {
    let mut all: BTreeMap<(bool, usize, &str), Vec<Duration>> = BTreeMap::new();
    for round in 0..line.rounds {
        for (is_fresh, at_once) in [(false, 1), (true, 1), (false, 64), (true, 64)] {
            for (place, way) in ways {
                let prefix = format!("{place}-{round}-{is_fresh}-{at_once}");
                let channels = if is_fresh { line.requests } else { 1 };
                order(node, "peer", &format!("open {place} {prefix} {channels}")).await?;
                let (count, size) = (line.requests, line.size);
                let plan = Plan { prefix, is_fresh, count, at_once, size };
                let took = measure(way, &plan).await;
                let took = took.map_err(|failure| failure.during(format!("{place}: {plan:?}")))?;
                order(node, "peer", &format!("close {place} {} {channels}", plan.prefix)).await?;
                all.entry((is_fresh, at_once, place)).or_default().extend(took);
            }
        }
    }
    // The reference comes first.
    for ((is_fresh, at_once, place), times) in all.into_iter().rev() {
        let channel = if is_fresh { "a fresh channel each" } else { "one channel" };
        table.add_times(&format!("{channel}, {at_once} at a time"), place, times);
    }
    Ok(())
}

/// Requests to channels without a responder.
async fn nobody(line: &Line, node: &Node, table: &mut Table) -> Outcome {
    let mut times = Vec::new();
    for number in 0..line.nobody {
        let begun = Instant::now();
        let channel = name("nobody", number);
        let reply = node.request(channel.as_bytes(), "hi".into(), FORM_DEADLINE).await;
        times.push(begun.elapsed());
        let text = || format!("a request that nobody responds to gives {reply:?}");
        ensure(reply == Err(RequestError::NoResponders), text)?;
    }
    table.add_times("error for no responder", "native", times);
    Ok(())
}
