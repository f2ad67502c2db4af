//! The state shared by the tasks that choose the Raft voters and that let a node leave gracefully.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_disk::locks::{Evidence, OpenLocks};
use quorate_raft::observers::shared::Observers;
use quorate_raft::replica::shared::Replica;
use quorate_raft::requests::shared::Requests;

use super::reasons_to_stay::Departure;
use super::tracker::VoterTracker;

/// Completes the hand-over of messages, while this node still applies entries.
pub(crate) type HandOverHook = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

pub(crate) struct Voters {
    pub(crate) replica: Arc<Replica>,
    pub(crate) observers: Arc<Observers>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) tracker: VoterTracker,
    /// `None` until this node begins to leave.
    pub(super) departure: Mutex<Option<Departure>>,
    pub(crate) hand_over_hook: OnceLock<HandOverHook>,
    /// The manager owns these, so that the files close when it ends.
    pub(super) open_locks: Mutex<Weak<Mutex<OpenLocks>>>,
}

impl Voters {
    pub(crate) fn new(requests: Arc<Requests>) -> Self {
        Self {
            replica: Arc::clone(&requests.replica),
            observers: Arc::clone(&requests.observers),
            requests,
            tracker: VoterTracker::default(),
            departure: Mutex::new(None),
            hand_over_hook: OnceLock::new(),
            open_locks: Mutex::default(),
        }
    }

    /// Returns the leaving nodes, except those that have rejoined with a newer session.
    pub(crate) fn leavers(&self) -> BTreeSet<NodeId> {
        // Only a node with a data folder can rejoin, and that is a replica.
        let sessions = self.replica.state.replicas().borrow().clone();
        self.tracker.leavers(&sessions)
    }

    /// Returns `true` if another replica is not leaving, and is not draining unless `may_drain`.
    pub(crate) fn has_other_gateway(&self, may_drain: bool) -> bool {
        let replicas = self.replica.state.replicas().borrow().clone();
        let inner = self.tracker.lock();
        let mut others = replicas.values().map(|it| it.node).filter(|it| *it != self.replica.node);
        others.any(|it| {
            !inner.leavers.contains_key(&it) && (may_drain || !inner.draining.contains_key(&it))
        })
    }

    pub(crate) async fn run_hand_over_hook(&self) {
        if let Some(hook) = self.hand_over_hook.get() {
            hook().await;
        }
    }

    /// Returns `true` if `node` is proven dead and cannot return, so it can be replaced
    /// immediately.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        let open_locks = self.open_locks.lock().upgrade().unwrap_or_default();
        let evidence = open_locks.lock().evidence(&self.replica.links.host, node);
        evidence == Evidence::Dead { is_durable: false } || self.tracker.is_reported_dead(node)
    }

    /// Returns `true` if the leader has confirmed this node's leave and the node no longer votes.
    pub(crate) fn is_leave_confirmed(&self) -> bool {
        self.has_confirmation() && !self.replica.votes()
    }
}
