//! The shared state of the recovery tasks: this node's promises, its view of a lost majority, and
//! the dead nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::bootstrap_promise::BootstrapPromise;
use super::census::Census;
use super::formation::Candidate;
use super::loss::MajorityLoss;
use super::proof::Proofs;
use super::resume::Promises;
use super::split::Splits;
use crate::base::ids::{FormationId, NodeId};
use crate::cluster::store::shared::FleetStore;
use crate::cluster::voters::shared::Voters;
use crate::raft::observers::shared::Observers;
use crate::raft::replica::role::RoleEvent;
use crate::raft::replica::shared::Replica;
use crate::raft::requests::shared::Requests;

pub(crate) struct Recovery {
    pub(crate) replica: Arc<Replica>,
    pub(crate) observers: Arc<Observers>,
    pub(crate) requests: Arc<Requests>,
    pub(crate) voters: Arc<Voters>,
    pub(crate) store: Arc<FleetStore>,
    pub(crate) bootstrap_promise: BootstrapPromise,
    pub(crate) loss: MajorityLoss,
    /// Nodes that are proven dead by their locks but still have a session.
    pub(crate) dead: watch::Sender<BTreeSet<NodeId>>,
    /// The other nodes that gossip believes to be alive.
    pub(crate) living: Mutex<Vec<Candidate>>,
    pub(crate) proofs: Proofs,
    pub(crate) splits: Splits,
    pub(crate) census: Census,
    pub(crate) promises: Promises,
}

impl Recovery {
    pub(crate) fn new(voters: Arc<Voters>) -> Self {
        let bootstrap_promise = BootstrapPromise::default();
        let loss = MajorityLoss::default();
        Self {
            replica: Arc::clone(&voters.replica),
            observers: Arc::clone(&voters.observers),
            requests: Arc::clone(&voters.requests),
            store: Arc::new(FleetStore::new(Arc::clone(&voters))),
            voters,
            bootstrap_promise,
            loss,
            dead: watch::Sender::default(),
            living: Default::default(),
            proofs: Default::default(),
            splits: Default::default(),
            census: Default::default(),
            promises: Default::default(),
        }
    }

    pub(crate) fn new_formation(&self) -> FormationId {
        FormationId::founded(self.replica.clock.now().as_millis(), self.replica.random_u64())
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.replica.is_member() && self.observers.has_live_leader()
    }

    /// Returns `true` if this node is a replica by its session in this formation's state.
    pub(crate) fn is_current(&self) -> bool {
        let session = self.replica.state.pending.session();
        let role = session.and_then(|session| self.replica.state.roster.role(session));
        self.replica.is_member()
            && !self.replica.state.is_light()
            && role.is_some_and(|it| it.has_copy())
    }

    /// Ends the tasks of a replica, and forgets what they have learned from gossip.
    pub(crate) fn stop_following(&self, reason: RoleEvent) {
        self.replica.state.role.apply(reason);
        self.living.lock().clear();

        self.observers.upstream.clear_source();
        self.observers.upstream.forget_known();
        self.loss.reset(None);
        self.census.clear_verdict();
        self.census.leaderless_for(true);
        self.census.discovery.send_modify(|discovery| discovery.is_settled = false);
    }

    /// Resets the recovery state after a change of formation, recording `origin` as the reason.
    pub(crate) fn reset_recovery(&self, origin: Option<String>) {
        self.loss.reset(origin);
        self.census.clear_verdict();
        self.observers.contact.renew();
        self.replica.yield_promise.clear();
    }
}
