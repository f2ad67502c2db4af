//! The state shared by the tasks that run on a *light node*, which has no copy of the replicated
//! state, and by those on a replica that serve such nodes.
//!
//! This is the top layer of consensus, so it may use all the other layers.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::ordered::OrdMap;
use quorate_raft::replica::copy::CopyMode;
use quorate_raft::replica::feed_wire::{Figures, GatewayStatus};
use quorate_raft::replica::role::LocalRole;
use quorate_raft::replica::shared::Replica;
use quorate_raft::replica::wire::{ForwardedBatch, Lookup};
use quorate_raft::requests::reads::PendingRead;
use quorate_raft::requests::shared::Requests;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::recovery::shared::Recovery;

/// Above this many sessions, news of light nodes travel more slowly and timeouts are longer.
pub(super) const CROWD: usize = 64;

/// Answers the queries of light nodes.
pub(crate) type QueryHandler = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

pub(crate) struct Light {
    pub(crate) replica: Arc<Replica>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) recovery: Arc<Recovery>,
    pub(crate) reads: mpsc::Sender<PendingRead>,
    pub(crate) handler: OnceLock<QueryHandler>,
    /// The stream on which this gateway passes writes to the leader.
    pub(crate) route: watch::Sender<Option<(FormationId, mpsc::Sender<ForwardedBatch>)>>,
    /// The last status and figures that this gateway has sent to all its light nodes.
    pub(super) status: Mutex<GatewayStatus>,
    pub(super) figures: Mutex<Option<Arc<Figures>>>,
    /// The nodes that this one has lately told to join gossip.
    pub(super) admitted: Mutex<OrdMap<NodeId, (Lookup, Instant)>>,
    /// When this leader last promoted a node for a far region.
    pub(super) last_regional: Mutex<Option<Instant>>,
}

impl Light {
    pub(crate) fn new(recovery: Arc<Recovery>, reads: mpsc::Sender<PendingRead>) -> Self {
        let replica = Arc::clone(&recovery.replica);
        let requests = Arc::clone(&recovery.requests);
        Self {
            replica,
            requests,
            recovery,
            reads,
            handler: Default::default(),
            route: Default::default(),
            status: Default::default(),
            figures: Default::default(),
            admitted: Default::default(),
            last_regional: Default::default(),
        }
    }

    /// Returns the reason why this node cannot take a copy, if any.
    pub(crate) fn copy_obstacle(&self) -> Option<String> {
        if self.replica.local.policy.copy == CopyMode::Never {
            return Some("this node has copy=never".to_owned());
        }
        self.replica.copy.too_small.lock().clone()
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.recovery.voters.tracker.lock().leavers.contains_key(&self.replica.node)
    }

    /// Returns `true` if this replica's light nodes should move, and have somewhere to go.
    pub(super) fn is_closing(&self) -> bool {
        let copy = &self.replica.copy;
        self.replica.state.role.get() == LocalRole::Closing
            || self.is_leaving() && self.recovery.voters.has_other_gateway(true)
            || copy.is_draining.load(Ordering::SeqCst)
                && self.recovery.voters.has_other_gateway(false)
    }
}
