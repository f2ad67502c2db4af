//! State shared by the voter tasks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::tracker::VoterTracker;
use crate::consensus::observers::shared::Observers;
use crate::consensus::replica::shared::Replica;
use crate::consensus::requests::shared::Requests;
use crate::host::Evidence;
use crate::ids::NodeId;

pub(crate) struct Voters {
    pub(crate) replica: Arc<Replica>,
    pub(crate) observers: Arc<Observers>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) tracker: VoterTracker,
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

    /// Returns the leaving nodes, except those that have rejoined with a newer session.
    pub(crate) fn leavers(&self) -> BTreeSet<NodeId> {
        let sessions = self.replica.state.sessions().borrow().clone();
        self.tracker.leavers(&sessions)
    }

    /// Returns `true` if `node` is proven dead and cannot return, so it can be replaced
    /// immediately.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        let evidence = self.replica.links.host.evidence(node);
        evidence == Evidence::Dead { is_durable: false } || self.tracker.is_reported_dead(node)
    }

    /// Returns `true` if the leader has confirmed this node's leave and the node no longer votes.
    pub(crate) fn is_leave_confirmed(&self) -> bool {
        self.is_leave_confirmed.load(Ordering::SeqCst) && !self.replica.votes()
    }
}
