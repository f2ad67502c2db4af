//! Connects the gossip protocol, which finds out which nodes are alive, to the network transport,
//! so that neither has to know the other.
//!
//! It carries gossip messages in both directions, and tells gossip which connections are up.
//! Invariant: sending never waits. A message that does not fit is dropped, and the next round
//! repeats its content.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::{FormationId, GroupId, NodeId};
use quorate_base::time::beat;
use quorate_cluster::Consensus;
use quorate_net::gossip::{Membership, Wire};
use quorate_net::transport::{Class, Inbound, Purpose, Transport};

use crate::node::handles::Handles;
use crate::node::lifetime::life_watch::LifeWatch;

const PURPOSE: Purpose =
    Purpose { class: Class::Gossip, group: GroupId(0), formation: FormationId::NONE };

pub(in crate::node) fn wire(transport: &Transport) -> Wire {
    let queues = transport.send_queues(PURPOSE);
    Wire::new(move |to, message| {
        let _dropped = queues.push(to, message);
    })
}

/// The task that tells gossip and the transport what the other layers know.
pub(in crate::node) struct LinkReporter {
    interval: Duration,
    transport: Transport,
    membership: Arc<Membership>,
    consensus: Consensus,
    life: LifeWatch,
}

impl LinkReporter {
    pub(in crate::node) fn new(handles: &Handles) -> Self {
        Self {
            interval: handles.config.membership.gossip_interval,
            transport: handles.transport.clone(),
            membership: Arc::clone(&handles.membership),
            consensus: handles.consensus.clone(),
            life: handles.life.clone(),
        }
    }

    /// Keeps the node in gossip and in the mesh (the lasting links between replicas) while it follows
    /// the log. Runs until the node ends.
    pub(in crate::node) async fn run(self) {
        let mut following = self.consensus.watch_following();
        loop {
            let follows = *following.borrow_and_update();
            self.transport.set_in_mesh(follows);
            self.membership.set_active(follows).await;
            tokio::select! {
                biased;
                () = self.life.ends() => return,
                changed = following.changed() => if changed.is_err() { return },
                () = self.inform_membership(), if follows => return,
            }
        }
    }

    /// Reports the connected nodes, the light nodes and the load to membership.
    async fn inform_membership(&self) {
        let transport = &self.transport;
        let membership = &self.membership;
        let consensus = &self.consensus;
        let mut linked = transport.linked();
        let mut sessions = consensus.sessions();
        let mut replicas = consensus.replicas();
        let mut ticks = beat::every(self.interval);
        let mut had_leader = None;
        linked.mark_changed();
        loop {
            tokio::select! {
                biased;
                changed = linked.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let linked = linked.borrow_and_update().clone();
                    // Remove the members that have become light first. Otherwise the loss of their
                    // links would mark them as dead.
                    self.drop_inactive(&linked);
                    membership.set_linked(&linked);
                    continue;
                }
                _ = ticks.tick() => {}
            }
            membership.set_slowdown(transport.load().slowdown().max(consensus.pace()));
            let current = linked.borrow().clone();
            self.drop_inactive(&current);
            // A node that has just become a replica joins gossip through its gateway, because its seeds
            // may all be light, or gone.
            let gateway = *consensus.gateway().borrow();
            if let Some(gateway) = gateway.filter(|_| membership.view().len() == 1) {
                membership.contact(gateway.address);
            }
            // Without a leader no session expires, so the address of a light node's session may belong
            // to another process by now.
            let has_leader = consensus.has_leader();
            let has_new_sessions = sessions.borrow_and_update().has_changed();
            let has_new_replicas = replicas.borrow_and_update().has_changed();
            if had_leader.replace(has_leader) != Some(has_leader)
                || has_new_sessions
                || has_new_replicas
            {
                let copies: BTreeSet<_> = replicas.borrow().keys().copied().collect();
                let sessions = sessions.borrow();
                let light = sessions.iter().filter(|(id, _)| has_leader && !copies.contains(*id));
                membership.set_light(light.map(|(_, peer)| peer.placement.address).collect());
            }
        }
    }

    /// Removes the members that have become light, and so no longer gossip, from the view.
    ///
    /// A member that had no link at that time counts as dead, until a dial to it succeeds.
    fn drop_inactive(&self, linked: &BTreeSet<NodeId>) {
        for member in self.membership.view().values() {
            if !linked.contains(&member.id) && self.transport.is_outside_mesh(member.id) {
                self.membership.withdraw(member);
            }
        }
    }
}

pub(in crate::node) async fn serve(membership: &Membership, inbound: Inbound) {
    let Inbound { remote, mut receiver, .. } = inbound;
    while let Ok(Some(message)) = receiver.receive().await {
        if let Err(error) = membership.receive(remote.address, &message) {
            tracing::debug!(peer = %remote.address, %error, "closing a peer's gossip stream");
            return;
        }
    }
}
