//! Delays the readiness of a new node during a deploy, until it has a Raft vote and the cluster
//! could go on without the old nodes.
//!
//! A platform ends the old containers as soon as the new ones are healthy, often without notice.
//! Invariant: the wait for a vote is bounded, because the leader may have reasons to give none.
//!
//! # Equal votes
//!
//! If the survivors of such a kill have half of the votes, they have every acknowledged write, and
//! continue once DNS has dropped the old containers (see `dns_history.rs`). So
//! `src/cluster/voters/plan` gives the old and the new containers the same number of votes:
//!
//! - If DNS lists the only voter, a newcomer gets the second vote as soon as DNS lists it too.
//!   Before that, its crash could not be shown and would halt the cluster, so it waits, for up to
//!   ten minutes. So do several newcomers of other deployments.
//! - If the platform or `QUORATE_DEPLOYMENT` names the deployments, and exactly two of them have
//!   two listed nodes or more, each gets two votes.
//!
//! The newcomer is not ready until the votes are equal, so the platform does not end the old
//! container earlier. It waits for at most 15 s, or 5 s if DNS does not list it yet. Where DNS
//! lists only healthy containers, a newcomer is therefore ready before it votes, and a prompt kill
//! of the old container can lose the last writes.
//!
//! A broken release is the same event with the sides exchanged. If the new container exits, it
//! returns its vote. If it is killed, the old container halts until the platform drops the address
//! or restarts the process there.

use std::time::Duration;

use quorate_base::time::timeouts;
use tokio::time::{Instant, sleep, timeout};

use super::Fleet;
use crate::node::Node;
use crate::node::hosting::StartStage;

const VOTE_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(3);

/// Called once the node is in sync, before it serves.
pub(in crate::node) async fn admit(node: &Node) {
    let fleet = node.fleet();
    let start = &fleet.start;
    let machine = fleet.machine.as_ref();
    if start.was_held() {
        // The wait may be long, and this node may get the only copy meanwhile.
        if let Some(machine) = machine {
            machine.admit(node).await;
        }
        let mut stages = start.watch_stage();
        while start.stage() == StartStage::Held && !fleet.life.is_leaving() {
            let _is_late = timeout(timeouts::POLL_INTERVAL, stages.changed()).await.is_err();
        }
    }
    let Some(machine) = machine else { return };
    if start.stage() == StartStage::Done {
        await_vote(fleet).await;
    } else {
        start.postpone_vote_wait();
    }
    if !start.was_held() {
        machine.admit(node).await;
    }
    if fleet.config.node.vote {
        fleet.consensus.await_store_access().await;
    }
}

/// Waits for the votes that let this node, or its deployment, go on without the old nodes.
pub(in crate::node) async fn await_vote(fleet: &Fleet) {
    let started = Instant::now();
    while fleet.config.node.vote && !fleet.life.is_leaving() && fleet.consensus.awaits_equal_votes()
    {
        let table = fleet.contacts.lock().listed.clone();
        // Some platforms list a container only once it is healthy.
        let is_listed = table.values().any(|all| all.contains(&fleet.address().ip()));
        let limit = if is_listed { VOTE_TIMEOUT } else { timeouts::SILENCE_TIMEOUT };
        if started.elapsed() >= limit + fleet.consensus.time_of_withheld_vote() {
            tracing::info!(
                "this node is ready without a vote, so a kill of the others may lose their last writes"
            );
            break;
        }
        sleep(timeouts::STEP_INTERVAL).await;
    }
}
