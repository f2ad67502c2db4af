//! Evens out the number of game rooms on each process after a restart or a scale-up.
//!
//! A host with clearly more than its share gives rooms away, a few at a time. Invariant: they go
//! only to hosts of the same release of the game, so a release that is only being tried out gets no
//! running match.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::ids::NodeId;
use quorate_base::ordered::{OrdMap, OrdSet};
use tokio::time::sleep;

use super::departure::{hand_over, offer_of};
use super::exit::{Move, Reset};
use super::host::Host;
use super::kind::Kind;
use super::placement::KnownHost;
use crate::api::Result;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How many rooms move at a time, and the time between two such batches.
const MOVES_MAX: usize = 4;
const BATCH_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(host: Arc<Host>) {
    // A host gets rooms only at its second check. In a deploy, they have moved by then.
    let mut settled = OrdSet::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Err(error) = Box::pin(spread(&host, &mut settled)).await {
            tracing::debug!(kind = host.kind().name, %error, "rooms are not spread");
        }
    }
}

async fn spread(host: &Host, settled: &mut OrdSet<NodeId>) -> Result<()> {
    let kind = host.kind();
    if host.load() <= 2 {
        settled.clear();
        return Ok(());
    }
    let mut peers = read_peers(kind).await?;
    let earlier = std::mem::replace(settled, peers.keys().copied().collect());
    peers.retain(|peer, _| earlier.contains(peer));
    let share = |peers: &OrdMap<NodeId, KnownHost>| {
        let total = host.load() + peers.values().map(|peer| peer.rooms).sum::<usize>();
        total.div_ceil(peers.len() + 1)
    };
    // Matches come and go, so some difference is normal.
    if host.load() <= share(&peers) + share(&peers) / 5 + 1 {
        return Ok(());
    }
    let mut rooms = host.rooms().into_iter();
    while !host.is_closed() {
        let share = share(&peers);
        let mut moves = Vec::new();
        for _ in 0..MOVES_MAX.min(host.load().saturating_sub(share)) {
            let emptiest = peers.iter_mut().min_by_key(|(_, peer)| peer.rooms);
            let Some((node, peer)) = emptiest.filter(|(_, peer)| peer.rooms < share) else { break };
            let Some((id, mailbox)) = rooms.next() else { break };
            peer.rooms += 1;
            let target = (*node, peer.release);
            moves.push(async move {
                let offer = offer_of(kind, &id).await?;
                let successor = kind.propose(target.0, target.1, &offer, false).await?;
                if successor.is_none() {
                    return Ok(());
                }
                hand_over(kind, &id, &mailbox, Move { successor, reset: Reset::Never }).await
            });
        }
        if moves.is_empty() {
            break;
        }
        // A room that refuses or has just finished is passed over.
        let outcomes = join_all(moves).await;
        if outcomes.iter().all(Result::is_err) {
            return outcomes.into_iter().collect();
        }
        sleep(BATCH_INTERVAL).await;
        peers = read_peers(kind).await?;
        peers.retain(|peer, _| earlier.contains(peer));
    }
    Ok(())
}

/// Returns the other hosts that run this release without failures.
async fn read_peers(kind: &Kind) -> Result<OrdMap<NodeId, KnownHost>> {
    let mut hosts = kind.read_hosts().await?;
    hosts.retain(|node, host| {
        let is_fit = host.release.is_some_and(|it| it.id == kind.rules.release && !it.is_failing);
        is_fit && *node != kind.node.id()
    });
    Ok(hosts)
}
