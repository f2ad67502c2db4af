//! Confirms linearizable reads. Waiting reads share one request to the leader (Raft dissertation,
//! section 6.4).
//!
//! Sends the request, and waits until this node has applied the index from `read_index`. Invariant:
//! a read is confirmed only by a request that was sent after the read arrived.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::time::Timestamp;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::read_index;
use super::shared::Requests;
use crate::error::Error;
use crate::replica::wire::{Answer, Call};

/// Timeout of a read index request, and of applying up to that index.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// Interval for checking deadlines while a request is in flight.
const DEADLINE_INTERVAL: Duration = Duration::from_millis(20);
/// Most reads end within this time, and then cost no wakeup for that check.
const FIRST_CHECK_DELAY: Duration = Duration::from_millis(40);
const BATCH_LEN_MAX: usize = 65_536;

#[derive(Debug)]
pub struct PendingRead {
    pub(crate) deadline: Instant,
    pub(crate) done: oneshot::Sender<Result<Timestamp, Error>>,
}

/// Waits until a read of this replica's state is linearizable, and returns the leader's time.
pub async fn confirm_by(
    shared: &Requests,
    reads: &mpsc::Sender<PendingRead>,
    deadline: Instant,
) -> Result<Timestamp, Error> {
    if let Some(at) = shared.confirm_by_lease().await {
        return Ok(at);
    }
    let (done, confirmed) = oneshot::channel();
    let sent = timeout_at(deadline, reads.send(PendingRead { deadline, done })).await;
    sent.map_err(|_| Error::TryAgain)?.map_err(|_| Error::Stopped)?;
    confirmed.await.map_err(|_| Error::Stopped)?
}

/// Confirms reads in batches, until the node is dropped.
pub async fn run(shared: Arc<Requests>, mut inbox: mpsc::Receiver<PendingRead>) {
    let mut waiting = Vec::new();
    loop {
        if waiting.is_empty() && inbox.recv_many(&mut waiting, BATCH_LEN_MAX).await == 0 {
            return;
        }
        while let Ok(more) = inbox.try_recv() {
            waiting.push(more);
        }
        // Reads that arrive from now on need the next request: this index may be too old.
        let mut later = Vec::new();
        let mut request = pin!(confirm(&shared));
        let mut pause = FIRST_CHECK_DELAY;
        let at = loop {
            match timeout(std::mem::replace(&mut pause, DEADLINE_INTERVAL), &mut request).await {
                Ok(at) => break at,
                Err(_elapsed) => {
                    while later.len() < BATCH_LEN_MAX
                        && let Ok(more) = inbox.try_recv()
                    {
                        later.push(more);
                    }
                    fail_expired(&mut waiting);
                    fail_expired(&mut later);
                }
            }
        };
        if let Some(at) = at {
            for read in waiting.drain(..) {
                // The caller may have been cancelled.
                let _gone = read.done.send(Ok(at));
            }
        }
        waiting.append(&mut later);
        if at.is_none() {
            fail_expired(&mut waiting);
            sleep(RETRY_DELAY).await;
        }
    }
}

fn fail_expired(waiting: &mut Vec<PendingRead>) {
    let now = Instant::now();
    for late in waiting.extract_if(.., |read| read.deadline <= now) {
        // The caller may have been cancelled.
        let _gone = late.done.send(Err(Error::TryAgain));
    }
}

/// Requests a read index and waits until it is applied. Returns the leader's time.
async fn confirm(shared: &Requests) -> Option<Timestamp> {
    let (leader, placement) = shared.observers.leader()?;
    let request = async {
        if leader == shared.replica.node {
            return Some(read_index::answer(shared, leader, None).await);
        }
        let peer = shared.replica.links.peer(leader, &placement);
        let call = Call::ReadIndex { node: shared.replica.node, vote: shared.given_vote() };
        shared.replica.links.call(&peer, &call, REQUEST_TIMEOUT).await.ok()
    };
    let reply = tokio::select! {
        reply = timeout(REQUEST_TIMEOUT, request) => reply.ok()??,
        // Do not wait for the timeout of a former leader, which may be dead.
        () = shared.observers.leader_changed(leader) => return None,
    };
    let Answer::ReadIndex { index, at } = reply else {
        return None;
    };
    let mut applied = shared.replica.state.applied();
    let reached = applied.wait_for(|applied| *applied >= index);
    timeout(REQUEST_TIMEOUT, reached).await.ok()?.ok()?;
    Some(at)
}
