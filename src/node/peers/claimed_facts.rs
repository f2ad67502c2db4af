//! Lets a node that takes no part in gossip tell the others about itself, such as which ports it
//! has open.
//!
//! In a large cluster most nodes are *light*: they have no copy of the state and do not gossip. So
//! a node takes a claim (a named lock in the replicated state) whose name contains the facts, and
//! the replicas read them from there. No client sees that name, and it disappears when the node's
//! session ends. Invariant: a cluster without light nodes has no such claim.

use std::time::Duration;

use quorate_base::codec;
use quorate_base::ids::{NodeId, Placement};
use quorate_base::time::beat;
use quorate_cluster::Consensus;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::node::{Claim, ClaimError, Node};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Passes the facts that are announced under `prefix` to `visit`. Reads the local state, so it
/// works only on a replica.
pub(in crate::node) fn visit<T: DeserializeOwned>(
    consensus: &Consensus,
    prefix: &'static [u8],
    mut visit: impl FnMut(NodeId, &Placement, T),
) {
    consensus.with_claims(|claims, sessions| {
        for (name, session) in claims.owned_with_prefix(prefix) {
            // Later releases may append fields.
            let decoded = codec::decode_prefix::<(NodeId, _)>(&name[prefix.len()..]);
            if let (Ok(((_, facts), _)), Some(owner)) = (decoded, sessions.get(&session)) {
                visit(owner.node, &owner.placement, facts);
            }
        }
    });
}

/// Holds a claim on `prefix`, this node's id and the current value of `own`. Never returns.
pub(in crate::node) async fn announce<T>(node: &Node, prefix: &[u8], mut own: watch::Receiver<T>)
where
    T: Clone + Default + PartialEq + Serialize,
{
    // Cannot fail: the node owns the sender.
    let _is_open = own.wait_for(|own| *own != T::default()).await.is_ok();
    node.ready().await;
    // Gossip is enough until the fleet has light nodes. From then on replicas announce too, so that
    // their facts stay known if they become light.
    while !node.members().has_light_nodes() {
        beat::next(RETRY_INTERVAL).await;
    }
    let mut held = None;
    let mut is_logged = false;
    loop {
        let facts = own.borrow_and_update().clone();
        let name = [prefix, &codec::encode(&(node.id(), &facts))].concat();
        match node.take_claim(&name, Claim::KEEP, true).await {
            Ok(Some(claim)) => {
                // This releases the claim that had the earlier facts.
                let lost = held.insert(claim).lost();
                tokio::select! {
                    biased;
                    () = lost => {}
                    _changed = own.wait_for(|own| *own != facts) => {}
                }
                continue;
            }
            Err(ClaimError::Refused(error)) if !is_logged => {
                is_logged = true;
                tracing::warn!(%error, "cannot announce this node's ports or machine; it keeps trying");
            }
            Ok(None) | Err(_) => {}
        }
        held = None;
        beat::next(RETRY_INTERVAL).await;
    }
}
