//! The shared state of the voter tasks: leaving nodes, dead nodes, and whether the others have let
//! this node go.
//!
//! Invariant: a node that was let go has no vote.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::tracker::VoterTracker;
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
    pub(crate) tracker: VoterTracker,
    /// The others go on without this node, which is leaving.
    pub(crate) is_leave_confirmed: AtomicBool,
}

impl Voters {
    pub(crate) fn new(requests: Arc<Requests>) -> Self {
        Self {
            replica: Arc::clone(&requests.replica),
            observers: Arc::clone(&requests.observers),
            requests,
            tracker: VoterTracker::default(),
            is_leave_confirmed: AtomicBool::new(false),
        }
    }

    /// Who is known to leave, those not counted that have left and come back since.
    pub(crate) fn leavers(&self) -> BTreeSet<NodeId> {
        let sessions = self.replica.state.sessions().borrow().clone();
        self.tracker.leavers(&sessions)
    }

    /// Tells whether a node is proven dead and can never come back: its place can be given away at once.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        let evidence = self.replica.links.host.evidence(node);
        evidence == Evidence::Dead { is_durable: false } || self.tracker.is_reported_dead(node)
    }

    /// Tells whether the others go on without this node: a leader has said so, and it has no vote.
    pub(crate) fn is_leave_confirmed(&self) -> bool {
        self.is_leave_confirmed.load(Ordering::SeqCst) && !self.replica.votes()
    }
}
