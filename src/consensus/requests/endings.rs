//! Asks other replicas what ended sessions owned; see `replica/endings.rs`.

use std::time::Duration;

use super::shared::Requests;
use crate::consensus::replica::wire::{Answer, Call};
use crate::transport::Peer;

/// Short, because the node has no session meanwhile.
const RECALL_TIMEOUT: Duration = Duration::from_millis(500);
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a call is made. Releases up to 0.4.0 never answer it.
const ATTEMPTS: usize = 3;

async fn ask(shared: &Requests, peer: &Peer, call: &Call) -> Option<Answer> {
    let timeout = if matches!(call, Call::Ending(_)) { RECALL_TIMEOUT } else { PAGE_TIMEOUT };
    let timeout = shared.replica.stretched(timeout);
    for _ in 0..ATTEMPTS {
        if let Ok(answer) = shared.replica.links.call(peer, call, timeout).await {
            return Some(answer);
        }
    }
    None
}

/// Asks `peer` what this node's lost sessions owned at their end. Call it before opening the next
/// session, which restores those values.
pub(super) async fn recall_own(shared: &Requests, peer: &Peer) {
    let replica = &shared.replica;
    for session in replica.state.pending.unproven_sessions() {
        let id = (session, replica.node);
        let mut ending = replica.state.endings.get(id);
        if ending.is_none()
            && peer.id != Some(replica.node)
            && let Some(Answer::Endings(mut found)) = ask(shared, peer, &Call::Ending(id)).await
        {
            ending = found.pop();
        }
        if let Some((_, owned)) = ending {
            replica.state.pending.prove_owned(session, owned);
        }
    }
}

/// Fetches the leader's endings whenever this node has skipped entries, until it is dropped.
pub(super) async fn fetch_after_snapshots(shared: &Requests) {
    let replica = &shared.replica;
    let mut snapshots = replica.state.endings_missed.subscribe();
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
        while leader != replica.node
            && let Some(Answer::Endings(page)) = ask(shared, &peer, &Call::Endings { after }).await
            && let Some(last) = page.last().map(|(id, _)| *id).filter(|id| Some(*id) > after)
        {
            after = Some(last);
            page.into_iter().for_each(|ending| replica.state.endings.remember(ending));
        }
    }
}
