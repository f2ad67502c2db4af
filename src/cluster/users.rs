//! Gives the node its copy of the Redis ACL users, and waits until a change of them has reached all
//! nodes.
//!
//! `keyspace/users.rs` stores the users, and `node/redis_clients/users.rs` decides whether the copy is current.
//! Invariant: the copy changes before any reply or read that follows the change in the log.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use quorate_base::codec;
use quorate_base::time::Timestamp;
use quorate_raft::replica::feed_wire::Question;
use quorate_raft::replica::known_users::KnownUsers;
use quorate_raft::replica::shared::Replica;
use quorate_raft::replica::wire::{Answer, Call};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::Consensus;

/// Timeout for a peer to apply a committed entry.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of nodes that are asked at a time. A light node must be dialled first.
const CALLS_MAX: usize = 32;

impl Consensus {
    pub fn users(&self) -> &watch::Sender<KnownUsers> {
        &self.shared.replica.state.users
    }

    /// Waits until every node with a session has applied all committed entries. Returns the names
    /// of the nodes that did not confirm in time.
    pub async fn wait_all_applied(&self) -> Vec<String> {
        let replica = &self.shared.replica;
        // A write's reply can arrive before the applied index includes that write.
        let _unconfirmed = self.confirm_read().await;
        let index =
            replica.with_mirror(|it| it.index).unwrap_or_else(|| replica.state.applied_index());
        let peers = replica.state.sessions().borrow().clone();
        let others = peers.into_values().filter(|peer| peer.node != replica.node);
        let calls = others.map(|other| async move {
            let peer = replica.links.peer(other.node, &other.placement);
            let answer = replica.links.call(&peer, &Call::Applied { index }, APPLY_TIMEOUT).await;
            (!matches!(answer, Ok(Answer::Done))).then(|| other.placement.name.to_string())
        });
        let late: Vec<_> =
            stream::iter(calls.collect::<Vec<_>>()).buffered(CALLS_MAX).collect().await;
        late.into_iter().flatten().collect()
    }
}

pub(super) async fn answer(replica: &Replica, index: u64) -> Answer {
    // The answer to a confirmed read arrives behind all earlier changes of the users.
    if let Ok(Some(answer)) =
        replica.ask_gateway(Question::Confirm, Some(Instant::now() + APPLY_TIMEOUT)).await
        && let Ok(Some::<Timestamp>(_)) = codec::decode(&answer)
    {
        return Answer::Done;
    }
    let mut applied = replica.state.applied();
    let reached = timeout(APPLY_TIMEOUT, applied.wait_for(|applied| *applied >= index));
    if matches!(reached.await, Ok(Ok(_))) {
        Answer::Done
    } else {
        Answer::Refused { reason: "not yet".to_owned() }
    }
}
