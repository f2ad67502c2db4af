//! Tells the followers when their leader has lost or regained its quorum.
//!
//! A leader without a quorum still sends heartbeats, so the followers could not otherwise tell that
//! a recovery may be needed.

use std::sync::Arc;

use futures_util::future::join_all;
use quorate_base::time::{beat, timeouts};
use quorate_raft::replica::wire::Call;

use super::machine::silence;
use super::shared::Recovery;

/// Tells the followers when this leader loses or regains its quorum. Heartbeats do not show that.
pub(crate) async fn run(shared: Arc<Recovery>) {
    let mut lacked_quorum = false;
    let mut was_lost = false;
    let is_cut_off = || shared.replica.is_leader() && !shared.observers.has_live_leader();
    loop {
        // Followers ignore heartbeats until a loss is retracted, and may take over meanwhile.
        let regained = async {
            while is_cut_off() {
                tokio::time::sleep(silence::POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = beat::next(timeouts::IDLE_INTERVAL) => {}
            () = regained, if was_lost => {}
        }
        let lacks_quorum = is_cut_off();
        // Require two checks in a row: a new leader has no acknowledgements yet.
        let is_lost = std::mem::replace(&mut lacked_quorum, lacks_quorum) && lacks_quorum;
        let must_send = std::mem::replace(&mut was_lost, is_lost) || is_lost;
        let Some(vote) = shared.replica.log.vote().filter(|_| must_send) else { continue };
        let call = Call::Quorum { vote, is_lost };
        let membership = shared.replica.membership();
        let others = membership.nodes().filter(|(node, _)| **node != shared.replica.node);
        let peers: Vec<_> =
            others.map(|(node, placement)| shared.replica.links.peer(*node, placement)).collect();
        join_all(peers.iter().map(|peer| {
            shared.replica.links.call(
                peer,
                &call,
                timeouts::IDLE_INTERVAL - timeouts::IDLE_INTERVAL / 5,
            )
        }))
        .await;
    }
}
