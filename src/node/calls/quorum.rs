//! Confirms reads with the leader, and turns the errors of consensus into errors for clients.
//!
//! Consensus only reports that no leader has answered in time. Gossip knows which voters are alive,
//! so together they tell a client whether to retry (`TRYAGAIN`) or whether the majority is down
//! (`CLUSTERDOWN`).

use std::sync::Arc;

use quorate_base::ids::NodeId;
use quorate_base::time::Timestamp;
use quorate_cluster::Consensus;
use quorate_net::gossip::Membership;
use tokio::time::Instant;

use crate::node::Error;

/// A node's view of whether a majority of the voters can answer. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct Quorum {
    id: NodeId,
    consensus: Consensus,
    membership: Arc<Membership>,
}

impl Quorum {
    pub(in crate::node) const fn new(
        id: NodeId,
        consensus: Consensus,
        membership: Arc<Membership>,
    ) -> Self {
        Self { id, consensus, membership }
    }

    /// Waits until a read of the local state would be linearizable, and returns the time of that read.
    pub(in crate::node) async fn confirm(&self, deadline: Instant) -> Result<Timestamp, Error> {
        let confirmed = self.consensus.confirm_read_by(deadline).await;
        confirmed.map_err(|error| self.client_error(error))
    }

    pub(in crate::node) fn client_error(&self, error: quorate_cluster::Error) -> Error {
        match error {
            quorate_cluster::Error::TryAgain => self.quorum_error().unwrap_or(Error::TryAgain),
            quorate_cluster::Error::TooLarge { size, limit } => Error::TooLarge { size, limit },
            quorate_cluster::Error::Unknown | quorate_cluster::Error::SessionLost => Error::Unknown,
            quorate_cluster::Error::Stopped
            | quorate_cluster::Error::Fatal(_)
            | quorate_cluster::Error::Disk(_) => Error::Stopped,
        }
    }

    /// Converts the error of a read, which has no side effects and is always safe to retry.
    pub(in crate::node) fn read_error(&self, error: quorate_cluster::Error) -> Error {
        let error = self.client_error(error);
        if matches!(error, Error::Unknown) { Error::TryAgain } else { error }
    }

    /// Returns [`Error::ClusterDown`] if gossip shows no live majority of voters. A light node has
    /// no gossip, and goes by whether consensus has halted.
    pub(in crate::node) fn quorum_error(&self) -> Option<Error> {
        let is_light = self.consensus.is_light();
        if is_light && self.consensus.has_leader() {
            return None;
        }
        let quorate_cluster::Status { voters, halted, .. } = self.consensus.brief_status();
        if is_light {
            // The number is an upper bound: this node cannot see the voters of other machines.
            let dead = self.consensus.dead().borrow().clone();
            let alive = voters.iter().filter(|id| !dead.contains(id)).count().min(voters.len() / 2);
            let is_lost = halted.is_some() && !voters.is_empty();
            return is_lost.then_some(Error::ClusterDown { alive, voters: voters.len() });
        }
        let view = self.membership.view();
        let is_alive = |id: &NodeId| *id == self.id || view.get(id).is_some_and(|m| m.alive);
        let alive = voters.iter().filter(|id| is_alive(id)).count();
        let is_lost = !voters.is_empty() && alive <= voters.len() / 2;
        is_lost.then_some(Error::ClusterDown { alive, voters: voters.len() })
    }
}
