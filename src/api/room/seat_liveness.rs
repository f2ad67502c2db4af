//! Finds out whether a player's connection (a *seat*) that has lost its stream to the room still
//! exists and will return, or has ended.
//!
//! A slow seat and an ended one are equally silent. So each seat listens on a service of its own for
//! as long as it exists, and the room asks for that service. Invariant: time alone never removes a
//! seat whose node is in the cluster, or an overload would remove players who are still there.

use std::time::Duration;

use quorate_base::ids::NodeId;
use tokio::time::{Instant, sleep};

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the name of the service on which `seat` listens.
pub(super) fn service(seat: u64) -> Vec<u8> {
    format!("quorate:seat:{seat}").into_bytes()
}

pub(super) fn is_member(node: &Node, other: NodeId) -> bool {
    node.consensus().sessions().borrow().values().any(|peer| peer.node == other)
}

/// Returns once `holder` says that it lacks `seat`, or has been out of the cluster for `timeout`.
pub(super) async fn await_end(host: Node, holder: NodeId, seat: u64, timeout: Duration) {
    let mut last_seen = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_member = is_member(&host, holder);
        if is_member {
            let answer = Box::pin(host.connect_with_cause(holder, &service(seat))).await;
            if matches!(answer, Err(quorate_net::tunnel::Error::NoListener(_))) {
                return;
            }
        }
        // Without a leader, a node cannot open a new session.
        if is_member || !host.consensus().has_leader() {
            last_seen = Instant::now();
        } else if last_seen.elapsed() >= timeout {
            return;
        }
    }
}
