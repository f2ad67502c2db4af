//! Confirms linearizable reads. Waiting reads share one request to the leader (Raft dissertation,
//! section 6.4).
//!
//! Sends the request, and waits until this node has applied the index from `read_index`. Invariant:
//! a read is confirmed only by a request that was sent after the read arrived.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::read_index;
use super::shared::Requests;
use crate::consensus::error::Error;
use crate::consensus::replica::wire::{Answer, Call};
use crate::time::Timestamp;

/// How long one question may take before it is asked again.
const QUESTION_MAX: Duration = Duration::from_millis(500);
/// How long to wait before asking again.
const PAUSE: Duration = Duration::from_millis(10);
/// How often deadlines are looked at while a question is open.
const TICK: Duration = Duration::from_millis(20);
/// How many reads share one question at most.
const SHARED_MAX: usize = 65_536;

/// A read that waits to be confirmed.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) deadline: Instant,
    pub(crate) done: oneshot::Sender<Result<Timestamp, Error>>,
}

/// Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Requests>, mut inbox: mpsc::Receiver<Reading>) {
    let mut waiting = Vec::new();
    loop {
        if waiting.is_empty() && inbox.recv_many(&mut waiting, SHARED_MAX).await == 0 {
            return;
        }
        while let Ok(more) = inbox.try_recv() {
            waiting.push(more);
        }
        // Those who come meanwhile share the next question.
        let mut later = Vec::new();
        let mut question = pin!(ask(&shared));
        let at = loop {
            match timeout(TICK, &mut question).await {
                Ok(at) => break at,
                Err(_elapsed) => {
                    while later.len() < SHARED_MAX
                        && let Ok(more) = inbox.try_recv()
                    {
                        later.push(more);
                    }
                    refuse_late(&mut waiting);
                    refuse_late(&mut later);
                }
            }
        };
        if let Some(at) = at {
            for reading in waiting.drain(..) {
                // A caller that went away needs no answer.
                let _gone = reading.done.send(Ok(at));
            }
        }
        waiting.append(&mut later);
        if at.is_none() {
            refuse_late(&mut waiting);
            sleep(PAUSE).await;
        }
    }
}

/// Tells those whose time is up.
fn refuse_late(waiting: &mut Vec<Reading>) {
    let now = Instant::now();
    for late in waiting.extract_if(.., |reading| reading.deadline <= now) {
        // A caller that went away needs no answer.
        let _gone = late.done.send(Err(Error::TryAgain));
    }
}

/// Asks the leader how far the state must be, and waits until it is. Gives the leader's clock.
async fn ask(shared: &Requests) -> Option<Timestamp> {
    let (leader, placement) = shared.observers.leader()?;
    let question = async {
        if leader == shared.replica.node {
            return Some(read_index::answer(shared, leader, None).await);
        }
        let peer = shared.replica.links.peer(leader, &placement);
        let call = Call::ReadIndex { node: shared.replica.node, vote: shared.given_vote() };
        shared.replica.links.call(&peer, &call, QUESTION_MAX).await.ok()
    };
    let answered = tokio::select! {
        answered = timeout(QUESTION_MAX, question) => answered.ok()??,
        // The one that was asked leads no longer, and may not even live.
        () = shared.observers.other_leader(leader) => return None,
    };
    let Answer::ReadIndex { index, at } = answered else {
        return None;
    };
    if index < shared.replica.state.long.unasked() {
        return None;
    }
    let mut applied = shared.replica.state.applied();
    let reached = applied.wait_for(|applied| *applied >= index);
    timeout(QUESTION_MAX, reached).await.ok()?.ok()?;
    Some(at)
}
