//! Follows the roles in the fleet: links the replicas, and tracks the gateway of each light node.
//!
//! A node is *in the mesh* while it keeps a peer stream to each replica. Invariant: while a light
//! node has no gateway, no count of subscribers is complete, since its subscriptions are unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;

use super::intake::Path;
use super::wire::{Attachment, Loss};
use crate::pubsub::hub::{Hub, State};
use crate::pubsub::peers::absent::AbsentPeers;
use crate::pubsub::peers::outbox::Outbox;
use crate::pubsub::peers::wire::Control;
use crate::transport::Peer;

/// Maximum number of records for nodes without a session, which may be about to open one.
const STRANGERS_MAX: usize = 8_192;
/// Interval at which a demoted node checks whether its peer streams are still in use.
const RETIRE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks after which a demoted node ends its peer streams even if they are in use.
const RETIRE_CHECKS_MAX: u32 = 60;

/// The nodes of the fleet and this node's role, as consensus sees them.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct Roster {
    pub replicas: BTreeMap<NodeId, SocketAddr>,
    /// All nodes with a session. A light node without peer streams may leave this empty.
    pub members: BTreeSet<NodeId>,
    pub is_light: bool,
    pub gateway: Option<Peer>,
}

#[derive(Debug, Default)]
pub(crate) struct Fleet {
    pub(crate) roster: Roster,
    /// The replicas that this node has linked, or `None` while it is outside the mesh.
    linked: Option<BTreeMap<NodeId, SocketAddr>>,
    gateways: OrdMap<NodeId, (Attachment, NodeId)>,
    /// The light nodes that have no gateway.
    detached: BTreeSet<NodeId>,
}

impl Fleet {
    /// Returns `true` if the subscriptions of all light nodes are known to a replica.
    pub(crate) fn is_complete(&self) -> bool {
        self.detached.is_empty()
    }

    pub(crate) fn has_light_nodes(&self) -> bool {
        self.roster.members.len() > self.roster.replicas.len()
    }

    pub(crate) fn has_had_light_nodes(&self) -> bool {
        self.has_light_nodes() || !self.gateways.is_empty()
    }

    pub(crate) fn is_light(&self, node: NodeId) -> bool {
        self.roster.members.contains(&node) && !self.roster.replicas.contains_key(&node)
    }

    pub(crate) const fn is_in_mesh(&self) -> bool {
        self.linked.is_some()
    }
}

impl Hub {
    pub(super) fn set_roster(self: &Arc<Self>, roster: Roster) {
        let state = &mut *self.state();
        let is_listed = roster.replicas.contains_key(&state.node);
        // A demotion may stall, and the gateway that this node chose for it may go meanwhile.
        let chosen = state.uplink.target.and_then(|gateway| gateway.id);
        let is_obsolete = chosen.is_some_and(|gateway| !roster.replicas.contains_key(&gateway));
        if roster.is_light {
            state.uplink.target = roster.gateway.or(state.uplink.target);
        } else if is_listed || is_obsolete {
            state.uplink.target = None;
        }
        if roster.is_light && !state.downlinks.is_serving && state.peer_streams.is_empty() {
            // This node started as a replica but has no peer streams, so there are none to end.
            state.fleet.linked = None;
        }
        let before = std::mem::replace(&mut state.fleet.roster, roster);
        if is_listed || !state.fleet.roster.is_light || state.fleet.is_in_mesh() {
            let members = &state.fleet.roster.members;
            let left: Vec<_> = before.members.difference(members).copied().collect();
            let joined: Vec<_> = members.difference(&before.members).copied().collect();
            left.iter().for_each(|node| state.report_if_stranded(*node));
            self.relink(state);
            for node in left {
                if !state.fleet.roster.replicas.contains_key(&node) {
                    self.unlink_absent(state, node);
                }
                state.on_light_node_gone(node);
            }
            joined.into_iter().for_each(|node| state.on_light_node_back(node));
            state.find_detached();
        }
        state.notify_change();
    }

    fn relink(self: &Arc<Self>, state: &mut State) {
        let after = state.fleet.roster.replicas.clone();
        if !state.fleet.is_in_mesh() && state.intake.current != Path::Mesh {
            // A peer that asked this light node for a stream may have left unnoticed.
            let mut gone: Vec<NodeId> = state.peer_streams.keys().copied().collect();
            gone.retain(|peer| !state.fleet.roster.members.contains(peer));
            gone.into_iter().for_each(|peer| state.unlink(peer));
        }
        let before = state.fleet.linked.replace(after.clone()).unwrap_or_default();
        // A restarted node may keep its id but change its address.
        for (peer, _) in before.iter().filter(|(peer, at)| after.get(peer) != Some(at)) {
            let has_ended =
                state.arrivals.get(*peer).is_some() && !state.return_paths.contains_key(peer);
            let is_demoted = state.fleet.is_light(*peer) && !has_ended;
            match state.peer_streams.get_mut(peer) {
                // A demoted peer needs this node's messages until it ends its own peer stream.
                Some(stream) if is_demoted => {
                    stream.is_confirmed = false;
                    request_stream(&stream.outbox);
                }
                _ => self.unlink_absent(state, *peer),
            }
        }
        for (peer, address) in after.iter().filter(|(peer, at)| before.get(peer) != Some(at)) {
            let outbox = self.link_locked(state, *peer, *address, true);
            // A new replica does not link a demoted one by itself.
            if let Some(outbox) = outbox.filter(|_| state.fleet.is_light(state.node)) {
                request_stream(&outbox);
            }
        }
    }

    /// Chooses the nearest replica as the gateway of a demoted node, until consensus names one.
    pub(super) fn choose_gateway(&self) {
        let Some(links) = &self.links else { return };
        let state = &mut *self.state();
        if state.uplink.target.is_none() && state.fleet.is_light(state.node) {
            let peers = state.fleet.roster.replicas.iter().filter_map(|(id, address)| {
                let is_up = state.peer_streams.get(id)?.is_responsive();
                is_up.then_some(Peer { id: Some(*id), address: *address })
            });
            state.uplink.target = peers.min_by_key(|peer| links.transport.min_rtt(peer));
            state.notify_change();
        }
    }

    /// Ends the peer streams whenever this node has become light. Never returns.
    pub(super) async fn retire_peer_streams(&self) {
        let is_due = |state: &State| {
            state.fleet.roster.is_light
                && state.intake.current != Path::Mesh
                && !state.fleet.roster.replicas.contains_key(&state.node)
                && (state.fleet.is_in_mesh() || !state.peer_streams.is_empty())
        };
        loop {
            self.wait_for(is_due).await;
            for check in 1..=RETIRE_CHECKS_MAX {
                tokio::time::sleep(RETIRE_INTERVAL).await;
                let mut state = self.state();
                if !is_due(&state) {
                    break;
                }
                if check == RETIRE_CHECKS_MAX || !state.uses_peer_streams() {
                    state.leave_mesh();
                    break;
                }
            }
        }
    }
}

/// Asks a peer to open its peer stream to this node, without waiting for it.
fn request_stream(outbox: &Outbox) {
    let _full = outbox.push_urgent(&Control::Attach { id: 0 });
}

impl State {
    /// Returns `true` if a newly linked peer has missed messages of this node. That is not so once
    /// this node has switched to a gateway and serves no light node: the switch has waited until
    /// its messages had arrived everywhere (`barrier.rs`).
    pub(crate) fn has_earlier_messages(&self) -> bool {
        self.has_forwarded && (self.intake.current == Path::Mesh || self.downlinks.has_active())
    }

    fn uses_peer_streams(&self) -> bool {
        // An unanswered request holds the outbox for its reply.
        let owes_reply = self.return_paths.values().any(|path| Arc::strong_count(&path.outbox) > 1);
        owes_reply || self.requests.counts().0 > 0 || !self.downlinks.is_empty()
    }

    fn leave_mesh(&mut self) {
        self.remove_downlinks(|_| true);
        while let Some(peer) = self.peer_streams.keys().next().copied() {
            self.unlink_cleanly(peer);
        }
        self.absent = AbsentPeers::default();
        self.has_forwarded = false;
        // Keep `gateways`. Peers repeat which light nodes they serve only on a new stream, and may
        // open none if this node is promoted again soon.
        self.fleet.linked = None;
        self.fleet.detached.clear();
    }

    pub(crate) fn find_detached(&mut self) {
        let is_linked = |node: &NodeId| *node == self.node || self.peer_streams.contains_key(node);
        let Fleet { roster, gateways, detached, .. } = &mut self.fleet;
        let is_attached = |node: &NodeId| gateways.get(node).is_some_and(|(_, at)| is_linked(at));
        let members = roster.members.iter().copied();
        *detached = members.filter(|node| !is_linked(node) && !is_attached(node)).collect();
    }

    /// Records that `gateway` now serves `node`, and drops what this replica still holds for it.
    pub(crate) fn on_served(&mut self, gateway: NodeId, node: NodeId, attachment: Attachment) {
        let Fleet { roster, gateways, detached, .. } = &mut self.fleet;
        if gateways.get(&node).is_some_and(|(known, _)| *known > attachment) {
            return;
        }
        if gateways.len() > roster.members.len() + STRANGERS_MAX {
            gateways.retain(|node, _| roster.members.contains(node));
        }
        gateways.insert(node, (attachment, gateway));
        detached.remove(&node);
        self.absent.remove(node);
        // A reply that the node awaits must not go to its former gateway.
        self.replies.clear();
        self.on_light_node_moved(node, attachment);
    }

    /// Announces to all replicas that this one now serves `node`. A promoted node announces itself.
    pub(super) fn announce_served(&mut self, node: NodeId, attachment: Attachment) {
        self.on_served(self.node, node, attachment);
        for stream in self.peer_streams.values() {
            // If the frame does not fit, `repeat_served` sends it on the next stream to that peer.
            let _full = stream.outbox.push_urgent(&Control::Serves { node, attachment });
        }
    }

    /// Records that a light node's stream has broken.
    pub(crate) fn on_detached(&mut self, node: NodeId, attachment: Attachment) {
        if let Some((known, gateway)) = self.fleet.gateways.get_mut(&node)
            && *known <= attachment
        {
            // No node has this id, so it stands for "no gateway".
            *gateway = NodeId::default();
            self.find_detached();
        }
    }

    /// Notifies all replicas that the responders of `node` are unknown until it attaches again.
    pub(super) fn announce_detached(&mut self, node: NodeId, attachment: Attachment) {
        self.on_detached(node, attachment);
        for stream in self.peer_streams.values() {
            let _full = stream.outbox.push_urgent(&Control::Detached { node, attachment });
        }
    }

    /// Records that a light node has stopped after sending all its messages.
    pub(super) fn on_light_node_stopped(&mut self, node: NodeId) {
        self.fleet.gateways.remove(&node);
    }

    /// Reports a loss if the session of `node` has ended while it had no gateway. It can no longer
    /// resend the messages that its last gateway had not passed on.
    fn report_if_stranded(&mut self, node: NodeId) {
        let Some(&(_, gateway)) = self.fleet.gateways.get(&node) else { return };
        let is_served = self.downlinks.serves(node) || self.peer_streams.contains_key(&gateway);
        if gateway == node || is_served {
            return;
        }
        if gateway == self.node {
            self.broadcast_loss(node, None);
        } else {
            self.report_loss(Path::Mesh, &Loss::Link(node), None);
        }
    }

    /// Repeats the announcements of [`State::announce_served`] for a new peer stream.
    pub(crate) fn repeat_served(&self, outbox: &Outbox) {
        for (&node, &(attachment, gateway)) in &self.fleet.gateways {
            if gateway == self.node && (node == gateway || self.downlinks.has(node)) {
                let _full = outbox.push_urgent(&Control::Serves { node, attachment });
            }
        }
    }
}
