//! Keeps reads linearizable under a leader of an earlier release, which hides *long* entries: those
//! that take long to apply.
//!
//! Such a leader serves reads from before a long entry until it has applied that entry, so no other
//! node may show it sooner. A node therefore asks for clearance while it works on the entry. A
//! leader of this release hides nothing, and clears an entry as soon as it begins to apply it.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::NodeId;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::shared::Requests;
use crate::replica::wire::{Answer, Call};

const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Obtains clearance for each long entry, until the node is dropped.
pub async fn run(shared: Arc<Requests>) {
    let clearance = &shared.replica.state.clearance;
    let (requests, mut inbox) = mpsc::channel(1);
    clearance.requests.get_or_init(|| requests);
    while let Some((index, mut done)) = inbox.recv().await {
        tokio::select! {
            biased;
            () = done.closed() => continue,
            () = ask_leader(&shared, index) => {}
            () = ask_voters(&shared, index) => {}
        }
        clearance.cleared.send_replace(index);
        let _cancelled = done.send(());
    }
}

/// Replies `Done` once a peer may make the long entry at `index` visible.
pub async fn answer(shared: &Requests, index: u64) -> Answer {
    let state = &shared.replica.state;
    let mut cleared = state.clearance.cleared.subscribe();
    let mut applied = state.applied();
    let wait = async {
        tokio::select! {
            biased;
            _ = cleared.wait_for(|it| *it >= index) => Answer::Done,
            // The entry may have arrived in a snapshot or a replay.
            _ = applied.wait_for(|it| *it >= index), if shared.replica.is_leader() => Answer::Done,
        }
    };
    let answer = timeout(ANSWER_TIMEOUT, wait).await;
    answer.unwrap_or_else(|_| Answer::Refused { reason: "not yet".to_owned() })
}

async fn ask_leader(shared: &Requests, index: u64) {
    while !shared.replica.is_leader() {
        if let Some((leader, _)) = shared.observers.leader() {
            tokio::select! {
                is_cleared = ask(shared, leader, index) => if is_cleared {
                    return;
                },
                () = shared.observers.leader_changed(leader) => {}
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Polls the voters, in case this node cannot reach the leader or has missed an election.
async fn ask_voters(shared: &Requests, index: u64) {
    loop {
        sleep(CALL_TIMEOUT).await;
        for voter in shared.replica.voters() {
            if voter != shared.replica.node && ask(shared, voter, index).await {
                return;
            }
        }
    }
}

async fn ask(shared: &Requests, other: NodeId, index: u64) -> bool {
    let Some(placement) = shared.observers.placement_of(other) else { return false };
    let peer = shared.replica.links.peer(other, &placement);
    let call = Call::Ready { node: shared.replica.node, index };
    matches!(shared.replica.links.call(&peer, &call, CALL_TIMEOUT).await, Ok(Answer::Done))
}
