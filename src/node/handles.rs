//! The handles from which the parts of a node are built.
//!
//! A part clones the few handles that it needs when it is created, and never keeps the
//! [`Node`](super::Node). The node owns its parts, so such a reference would keep it alive for ever.

use std::sync::Arc;

use quorate_base::ids::NodeId;
use quorate_cluster::Consensus;
use quorate_net::gossip::Membership;
use quorate_net::pubsub::PubSub;
use quorate_net::transport::Transport;

use super::Config;
use crate::node::calls::quorum::Quorum;
use crate::node::lifetime::life_watch::LifeWatch;
use crate::node::peers::members::Members;

/// A node's identity, its lower layers, and the views of them that most parts use.
pub(super) struct Handles {
    pub(super) id: NodeId,
    pub(super) config: Arc<Config>,
    pub(super) transport: Transport,
    pub(super) membership: Arc<Membership>,
    pub(super) consensus: Consensus,
    pub(super) pubsub: PubSub,
    pub(super) life: LifeWatch,
    pub(super) members: Members,
    pub(super) quorum: Quorum,
}

impl Handles {
    pub(super) fn new(
        config: Config,
        transport: Transport,
        membership: Membership,
        consensus: Consensus,
        pubsub: PubSub,
    ) -> Self {
        let id = transport.identity().node;
        let membership = Arc::new(membership);
        Self {
            id,
            config: Arc::new(config),
            life: LifeWatch::new(),
            members: Members::new(id, consensus.clone(), Arc::clone(&membership)),
            quorum: Quorum::new(id, consensus.clone(), Arc::clone(&membership)),
            transport,
            membership,
            consensus,
            pubsub,
        }
    }
}
