//! The shared state of the voter tasks: leaving nodes, dead nodes, and whether the others have let
//! this node go.
//!
//! Invariant: a node that was let go has no vote.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::memory::VoterMemory;
use crate::consensus::observers::shared::Observers;
use crate::consensus::replica::shared::Replica;
use crate::consensus::requests::shared::Requests;
use crate::host::Evidence;
use crate::ids::NodeId;

/// The state that the tasks of this module share, and that of each lower layer.
pub(crate) struct Voters {
    pub(crate) replica: Arc<Replica>,
    pub(crate) observers: Arc<Observers>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) memory: VoterMemory,
    /// The others go on without this node, which is leaving.
    pub(crate) is_let_go: AtomicBool,
}

impl Voters {
    pub(crate) fn new(requests: Arc<Requests>) -> Self {
        Self {
            replica: Arc::clone(&requests.replica),
            observers: Arc::clone(&requests.observers),
            requests,
            memory: VoterMemory::default(),
            is_let_go: AtomicBool::new(false),
        }
    }

    /// Who is known to leave, those not counted that have left and come back since.
    pub(crate) fn leavers(&self) -> BTreeSet<NodeId> {
        let sessions = self.replica.state.sessions().borrow().clone();
        self.memory.leavers(&sessions)
    }

    /// Tells whether a node is proven dead and can never come back: its place can be given away at once.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        let here = self.replica.links.host.evidence(node);
        here == Evidence::Dead { is_durable: false } || self.memory.is_gone(node)
    }

    /// Tells whether the others go on without this node: a leader has said so, and it has no vote.
    pub(crate) fn is_let_go(&self) -> bool {
        self.is_let_go.load(Ordering::SeqCst) && !self.replica.votes()
    }
}
