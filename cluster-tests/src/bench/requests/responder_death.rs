//! Measures how soon a request fails after its responder's process is killed.
//!
//! The time counts from the signal, which is sent once the responder holds the request.

use std::fmt;
use std::time::Duration;

use quorate::pubsub::RequestError;
use quorate::{Config, Node};
use tokio::time::{Instant, timeout};

use super::{control, respond};
use crate::harness::failure::{Failure, Outcome, ensure};
use crate::harness::figures::{self, Rounds};
use crate::harness::process::{
    Cluster, FORM_DEADLINE, Node as Served, NodeOptions, Signal, wait_for,
};

/// A silent link must have been declared dead by this time.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct KillResult {
    role: &'static str,
    pub(super) detected_in: Duration,
}

impl fmt::Display for KillResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} killed, told after {}", self.role, figures::text(self.detected_in))
    }
}

/// Adds a responder process to `cluster` and kills it, `count` times.
pub(super) async fn kills(count: usize, node: &Node, cluster: &Cluster) -> Rounds<KillResult> {
    figures::rounds("gone", count, async |number| {
        let name = format!("victim{number}");
        kill(node, &name, &mut cluster.join_embedded(&name).await?).await
    })
    .await
}

/// Kills a program that leads, each time in a fresh cluster.
pub(super) async fn leader_kills(count: usize) -> Rounds<KillResult> {
    figures::rounds("gone with the leader", count, async |_| {
        let cluster = Cluster::start_with(1, |_, options, _| {
            options.is_embedded = true;
            Ok(())
        });
        let mut cluster = cluster.await?;
        let options = NodeOptions { is_embedded: false, ..cluster.join_options("second") };
        let _second = Served::start(&cluster.program, &options, cluster.folder.path()).await?;
        let node = cluster.join_in_process(Config::default()).await?;
        wait_for("three voters", FORM_DEADLINE, async || {
            let voters = node.status().voters.len();
            ensure(voters == 3, || format!("{voters} voters"))
        })
        .await?;
        let result = kill(&node, "first", &mut cluster.nodes[0]).await;
        node.leave().await;
        let result = result?;
        if result.role == "the leader" { Ok(result) } else { Err(Failure::new("it did not lead")) }
    })
    .await
}

/// Kills `program` while it holds a request, and measures how soon the request fails.
async fn kill(node: &Node, name: &str, program: &mut Served) -> Outcome<KillResult> {
    respond(node, program, name, None).await?;
    let role = role(node, &program.id);
    let requester = node.clone();
    let pending = tokio::spawn(async move {
        let reply = requester.request(b"hold", "hi".into(), FORM_DEADLINE).await;
        (reply, Instant::now())
    });
    wait_for("the request to be held", FORM_DEADLINE, async || {
        let held = control(node, name, "held").await?;
        if held == "1" { Ok(()) } else { Err(Failure::new(format!("{held} are held"))) }
    })
    .await?;
    let killed = Instant::now();
    program.process.signal(Signal::Kill)?;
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
