//! The node's calls about the fleet: peers' traits and distances, bootstrap, and splits.
//!
//! Delegates the work to `survival`. Invariant: only bootstrap and probes wait.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::replica::wire::Call;
use super::survival::formation;
use super::survival::probe::{self as probes, Report};
use super::{Backup, Brought, Candidate, Consensus, Error, Traits};
use crate::codec;
use crate::host::Evidence;
use crate::ids::{FormationId, GroupId, NodeId};
use crate::transport::{Class, Peer, Purpose, Transport};

impl Consensus {
    /// Notes what the nodes tell about themselves, this one too.
    pub(crate) fn set_traits(&self, told: BTreeMap<NodeId, Traits>) {
        let members = self.shared.requests.members();
        self.shared.replica.links.peers.learn(told, |node| members.contains_key(&node));
    }

    /// The round trip within which this node reaches half of the nodes with a session.
    pub(crate) fn distance(&self) -> Duration {
        let (sessions, peers) = (self.sessions(), &self.shared.replica.links.peers);
        let mut all: Vec<_> =
            sessions.borrow().values().map(|it| peers.distance(it.node)).collect();
        all.sort_unstable();
        all.get(all.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    /// Founds a cluster if all `others` promise, with the state that `stored` gives.
    pub(crate) async fn found(
        &self,
        others: &[Candidate],
        stored: impl Future<Output = Result<Option<Backup>, String>>,
    ) -> Result<(), Error> {
        let stored = async { Ok(stored.await.map_err(Error::Fatal)?.map(Backup::into_parts)) };
        formation::found(&self.shared, others, stored).await
    }

    /// Tells whether this node has left an incarnation and has no state of another yet.
    pub(crate) fn is_between_clusters(&self) -> bool {
        self.shared.replica.state.awaited_snapshot().is_some()
    }

    /// Tells whether a node has a session of which no lock on this machine tells.
    pub(crate) fn has_other_machines(&self) -> bool {
        let is_elsewhere =
            |node| self.shared.replica.links.host.evidence(node) == Evidence::Unknown;
        self.sessions().borrow().values().any(|peer| is_elsewhere(peer.node))
    }

    /// Tells whether this node has a leader that a quorum follows.
    pub(crate) fn is_led(&self) -> bool {
        self.shared.replica.is_member() && self.shared.observers.is_led()
    }

    /// The index of the last entry that this node has applied.
    pub(crate) fn applied(&self) -> u64 {
        self.shared.replica.state.applied_index()
    }

    /// Takes the state that this node has brought from a cluster that has yielded.
    pub(crate) fn take_brought(&self) -> Option<Brought> {
        self.shared.splits.take_brought()
    }

    /// Says for people which other clusters have stood beside this one for long.
    pub(crate) fn lasting_splits(&self) -> Vec<(FormationId, String)> {
        self.shared.lasting_splits()
    }
}

/// Asks a node about its cluster from outside, and has it dial `call_back`.
pub(crate) async fn probe(
    transport: &Transport,
    peer: &Peer,
    call_back: SocketAddr,
    deadline: Duration,
) -> Option<Report> {
    let purpose =
        Purpose { class: Class::Control, group: GroupId(0), formation: FormationId::NONE };
    let call = codec::encode(&Call::Probe { about: Vec::new(), call_back: Some(call_back) });
    probes::read(codec::decode(&transport.call(peer, purpose, call, deadline).await.ok()?).ok()?)
}
