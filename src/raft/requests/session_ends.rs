//! Asks other replicas which values were deleted with an ended session, so that its node can
//! restore them; see `replica/session_ends.rs`.

use std::time::Duration;

use quorate_net::transport::Peer;

use super::shared::Requests;
use crate::replica::session_ends::{SessionEnd, SessionEndQuery};
use crate::replica::wire::{Answer, Call};

/// Short, because the node has no session meanwhile.
const RECALL_TIMEOUT: Duration = Duration::from_millis(500);
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a call is made before this node goes on without its answer.
const ATTEMPTS: usize = 3;

/// Returns the answer of `peer`, or nothing if it gives none.
async fn ask(
    shared: &Requests,
    peer: &Peer,
    query: SessionEndQuery,
    timeout: Duration,
) -> Vec<SessionEnd> {
    let replica = &shared.replica;
    if peer.id == Some(replica.node) {
        return Vec::new();
    }
    for _ in 0..ATTEMPTS {
        let answer =
            replica.links.call(peer, &Call::SessionEnds(query), replica.stretched(timeout)).await;
        if let Ok(Answer::SessionEnds(session_ends)) = answer {
            return session_ends;
        }
    }
    Vec::new()
}

/// Asks `peer` what this node's lost sessions owned at their end. Call it before opening the next
/// session, which restores those values.
pub(super) async fn recall_own(shared: &Requests, peer: &Peer) {
    let replica = &shared.replica;
    for session in replica.state.pending.unproven_sessions() {
        let query = SessionEndQuery::Of((session, replica.node));
        let mut found = replica.state.session_ends.answer(query);
        if found.is_empty() {
            found = ask(shared, peer, query, RECALL_TIMEOUT).await;
        }
        if let Some((_, owned)) = found.pop() {
            replica.state.pending.prove_owned(session, owned);
        }
    }
}

/// Fetches the leader's session ends whenever this node has skipped entries, until it is dropped.
pub(super) async fn fetch_after_snapshots(shared: &Requests) {
    let replica = &shared.replica;
    let mut snapshots = replica.state.session_ends_missed.subscribe();
    while snapshots.changed().await.is_ok() {
        // A snapshot can arrive before this node knows the leader.
        let (leader, placement) = loop {
            match shared.observers.leader() {
                Some(leader) => break leader,
                None => tokio::time::sleep(replica.timing().election_max).await,
            }
        };
        let peer = replica.links.peer(leader, &placement);
        let mut after = None;
        loop {
            let page = ask(shared, &peer, SessionEndQuery::After(after), PAGE_TIMEOUT).await;
            let last = page.last().map(|(id, _)| *id);
            if last <= after {
                break;
            }
            after = last;
            page.into_iter()
                .for_each(|session_end| replica.state.session_ends.remember(session_end));
        }
    }
}
