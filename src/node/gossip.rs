//! Connects membership to the transport, so that neither knows the other.
//!
//! Invariant: sending never waits. A message that does not fit is dropped, and the next round
//! repeats its content.

use super::Node;
use crate::ids::{FormationId, GroupId};
use crate::membership::Wire;
use crate::time::beat;
use crate::transport::{Class, Inbound, Purpose, Transport};

const PURPOSE: Purpose =
    Purpose { class: Class::Gossip, group: GroupId(0), formation: FormationId::NONE };

pub(super) fn wire(transport: &Transport) -> Wire {
    let queues = transport.send_queues(PURPOSE);
    Wire::new(move |to, message| {
        let _dropped = queues.push(to, message);
    })
}

/// Reports the connected nodes and the load to membership, until the node ends.
pub(super) async fn report_links(node: Node) {
    let mut linked = node.0.transport.linked();
    let mut ticks = beat::every(node.0.config.membership.gossip_interval);
    linked.mark_changed();
    loop {
        tokio::select! {
            biased;
            () = node.ends() => return,
            _ = ticks.tick() => {
                let slowdown = node.0.transport.load().slowdown();
                node.0.membership.set_slowdown(slowdown.max(node.0.consensus.pace()));
            }
            changed = linked.changed() => match changed {
                Ok(()) => node.0.membership.set_linked(&linked.borrow_and_update()),
                Err(_) => return,
            },
        }
    }
}

pub(super) async fn serve(node: Node, inbound: Inbound) {
    let Inbound { remote, mut receiver, .. } = inbound;
    while let Ok(Some(message)) = receiver.receive().await {
        if let Err(error) = node.0.membership.receive(remote.address, &message) {
            tracing::debug!(peer = %remote.address, %error, "closing a peer's gossip stream");
            return;
        }
    }
}
