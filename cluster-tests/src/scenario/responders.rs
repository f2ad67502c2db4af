//! Checks that a request fails at once if nobody responds, or if its responder's process is killed.
//!
//! The time counts from the signal, which is sent once the responder holds the request.

use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate::pubsub::RequestError;
use quorate::{Config, Node};
use tokio::time::{Instant, timeout};

use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures;
use crate::harness::process::{Cluster, FORM_DEADLINE, NodeOptions, Settings, wait_for};
use crate::jepsen::Plan;

/// A silent link must have been declared dead by this time.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The command line.
#[derive(Debug, Args)]
pub struct RespondersArgs {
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

#[derive(Debug)]
struct KillResult {
    role: &'static str,
    detected_in: Duration,
}

impl fmt::Display for KillResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} killed, told after {}", self.role, figures::text(self.detected_in))
    }
}

/// Runs the scenario.
///
/// # Errors
/// When the nodes do not start.
pub async fn run(args: &RespondersArgs) -> Outcome<ExitCode> {
    let first = Plan::new("responders", 1, Settings::default())?.play(async |run| {
        let cluster = run.cluster();
        let node = cluster.join_in_process(Config::default()).await?;
        let failures = figures::failed("nobody", ask_nobody(&node, args.nobody).await);
        let kills = figures::rounds("gone", args.kills, async |_| {
            let options = NodeOptions { is_embedded: true, ..NodeOptions::default() };
            let slot = cluster.join(options).await?;
            kill(&node, cluster, slot).await
        });
        let kills = kills.await;
        node.leave().await;
        Ok(failures + kills.failed)
    });
    let mut failures = first.await?;
    let kills =
        figures::rounds("gone with the leader", args.leader_kills, async |_| kill_leader().await);
    failures += kills.await.failed;
    Ok(figures::exit_code(failures))
}

/// Serves `RESPOND NAME` in the embedding program: holds each request on the channel `hold` without
/// a reply, and answers those on the channel `name` with the number that it holds.
pub(crate) fn hold_requests(node: &Node, name: &[u8]) -> Outcome<String> {
    let respond =
        |channel: &[u8]| node.respond(channel).map_err(|error| Failure::new(error.to_string()));
    let requests = respond(b"hold")?;
    let questions = respond(name)?;
    tokio::spawn(async move {
        let mut held = Vec::new();
        loop {
            tokio::select! {
                Some(request) = requests.next() => held.push(request),
                Some(question) = questions.next() => {
                    drop(question.reply(held.len().to_string().into()));
                }
                else => break,
            }
        }
    });
    Ok(String::new())
}

async fn ask_nobody(node: &Node, count: usize) -> Outcome {
    for number in 0..count {
        let channel = format!("nobody:{number}");
        let reply = node.request(channel.as_bytes(), "hi".into(), FORM_DEADLINE).await;
        let text = || format!("a request that nobody responds to gives {reply:?}");
        ensure(reply == Err(RequestError::NoResponders), text)?;
    }
    Ok(())
}

/// Kills a responder that leads a fresh cluster.
async fn kill_leader() -> Outcome<KillResult> {
    let mut plan = Plan::new("responders", 1, Settings::default())?;
    plan.cluster.options_mut(1).is_embedded = true;
    let steps = plan.play(async |run| {
        run.cluster().join(NodeOptions::default()).await?;
        let node = run.cluster().join_in_process(Config::default()).await?;
        wait_for("three voters", FORM_DEADLINE, async || {
            let voters = node.status().voters.len();
            ensure(voters == 3, || format!("{voters} voters"))
        })
        .await?;
        let result = kill(&node, run.cluster(), 1).await;
        node.leave().await;
        result
    });
    let result = steps.await?;
    if result.role == "the leader" { Ok(result) } else { Err(Failure::new("it did not lead")) }
}

/// Waits until the responder `name` says that it holds `count` requests.
async fn wait_until_held(node: &Node, name: &str, count: usize) -> Outcome {
    wait_for(&format!("{name} to hold {count} requests"), FORM_DEADLINE, async || {
        let held = node.request(name.as_bytes(), Bytes::new(), FORM_DEADLINE).await;
        let held = held.map_err(|error| Failure::new(error.to_string()))?;
        ensure(held == count.to_string(), || format!("{held:?} are held"))
    })
    .await
}

/// Kills the program in `slot` while it holds a request, and measures how soon the request fails.
async fn kill(node: &Node, cluster: &mut Cluster, slot: usize) -> Outcome<KillResult> {
    let name = &format!("victim{slot}");
    let program = cluster.node(slot)?;
    let reply = program.client().await?.ask(&format!("RESPOND {name}")).await?;
    ensure(reply.error_text().is_none(), || reply.to_string())?;
    let reachable = wait_until_held(node, name, 0).await;
    reachable.map_err(|failure| failure.during(program.process.log_tail()))?;
    let role = role(node, &program.id);
    let requester = node.clone();
    let pending = tokio::spawn(async move {
        let reply = requester.request(b"hold", "hi".into(), FORM_DEADLINE).await;
        (reply, Instant::now())
    });
    wait_until_held(node, name, 1).await?;
    let killed = Instant::now();
    cluster.kill(slot).await?;
    let result = timeout(DETECTION_TIMEOUT, pending).await;
    let result = result
        .map_err(|_| Failure::new(format!("nothing was told within {DETECTION_TIMEOUT:?}")))?;
    let (reply, failed_at) = result.map_err(|error| Failure::new(error.to_string()))?;
    match reply {
        Err(RequestError::Gone { .. }) => Ok(KillResult { role, detected_in: failed_at - killed }),
        other => Err(Failure::new(format!("the request of a dead responder gives {other:?}"))),
    }
}

/// Describes the role of the node `id`.
fn role(node: &Node, id: &str) -> &'static str {
    let status = node.status();
    if status.raft.leader.is_some_and(|leader| leader.to_string() == id) {
        "the leader"
    } else if status.voters.iter().any(|voter| voter.to_string() == id) {
        "a follower"
    } else {
        "an observer"
    }
}
