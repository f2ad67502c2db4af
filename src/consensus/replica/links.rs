//! Calls and streams to the other members.
//!
//! Holds the incarnation that they belong to, and the nodes' current addresses. Does not know the
//! messages. Invariant: the incarnation is written to the log before anything is sent in it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::acks::Acks;
use super::history::{History, Origin};
use super::log;
use super::peers::Peers;
use super::raft::Types;
use super::wire::{Answer, Call, DELEGATION_SINCE};
use crate::codec;
use crate::consensus::config::Config;
use crate::host::Host;
use crate::ids::{FormationId, GroupId, NodeId, Placement};
use crate::transport::{CAPABILITIES_SINCE, Class, Peer, Purpose, Transport};

/// The one Raft group there is today.
const GROUP: GroupId = GroupId(0);

/// The way to the other members, and the incarnation all of it belongs to.
#[derive(Debug)]
pub(crate) struct Links {
    pub(crate) transport: Transport,
    pub(crate) config: Config,
    pub(crate) host: Host,
    pub(crate) acks: Acks,
    pub(crate) peers: Peers,
    formation: watch::Sender<FormationId>,
    /// What is known about the ancestry of that incarnation.
    history: watch::Sender<History>,
    /// Keeps the incarnation beyond this process.
    log: log::LogStore,
    /// Where nodes are reached now, as their own words have it. It beats what the membership says, which stays as it was when
    /// a node comes back under another address.
    addresses: Mutex<BTreeMap<NodeId, SocketAddr>>,
    /// The last index that this node, as the leader, has told others is committed.
    committed: AtomicU64,
    /// Changes when another node is about to wait until it has applied what is committed.
    commits_wanted: watch::Sender<()>,
    /// The index up to which the engine was last asked to purge the log.
    purges: watch::Sender<u64>,
}

impl Links {
    pub(crate) fn new(
        transport: Transport,
        config: Config,
        host: Host,
        log: log::LogStore,
    ) -> Self {
        let formation = if log.is_used() { log.formation() } else { FormationId::NONE };
        let is_provisional = log.provisional() == Some(formation.lineage);
        let origin = if is_provisional { Origin::Provisional } else { Origin::Unknown };
        let history = watch::Sender::new(History::new(formation, origin));
        let (formation, addresses) = (watch::Sender::new(formation), Mutex::default());
        let (committed, commits_wanted) = (AtomicU64::new(0), watch::Sender::default());
        let (acks, peers) = (Acks::new(log.clone()), Peers::default());
        Self {
            transport,
            config,
            host,
            acks,
            peers,
            formation,
            history,
            log,
            addresses,
            committed,
            commits_wanted,
            purges: watch::Sender::default(),
        }
    }

    pub(super) const fn log(&self) -> &log::LogStore {
        &self.log
    }

    pub(crate) fn formation(&self) -> FormationId {
        *self.formation.borrow()
    }

    pub(crate) fn history(&self) -> History {
        self.history.borrow().clone()
    }

    pub(crate) fn watch_history(&self) -> watch::Receiver<History> {
        self.history.subscribe()
    }

    /// Takes over the ancestry of `known`, if that is on this node's branch.
    pub(crate) fn set_history(&self, known: &History) {
        self.history.send_modify(|current| {
            if current.formation.branch() == known.formation.branch() {
                *current = known.for_formation(current.formation);
                self.log
                    .set_provisional(current.is_provisional().then_some(current.formation.lineage));
            }
        });
    }

    pub(crate) fn set_formation(&self, formation: FormationId) {
        self.log.set_formation(formation);
        self.history.send_modify(|history| *history = history.for_formation(formation));
        self.formation.send_replace(formation);
        self.committed.store(0, Ordering::SeqCst);
        self.acks.clear();
    }

    /// Notes what a follower is about to learn is committed: it may answer its clients before this node has applied as much.
    pub(super) fn record_sent_commit(&self, request: &AppendEntriesRequest<Types>) {
        if let Some(committed) = &request.leader_commit {
            self.committed.fetch_max(committed.index(), Ordering::SeqCst);
        }
    }

    /// Others may have applied all up to here.
    pub(crate) fn committed(&self) -> u64 {
        let delegated = self.log.vote().map_or(0, |vote| self.acks.delegated(vote));
        self.committed.load(Ordering::SeqCst).max(delegated)
    }

    /// Has followers told at once what is committed.
    pub(crate) fn flush_commits(&self) {
        self.commits_wanted.send_replace(());
    }

    pub(super) fn commits_wanted(&self) -> watch::Receiver<()> {
        self.commits_wanted.subscribe()
    }

    /// Ends each stream to a follower that lacks entries up to `index`. The engine purges no entry that a stream has yet to send.
    pub(crate) fn announce_purge(&self, index: u64) {
        self.purges.send_replace(index);
    }

    pub(super) fn purges(&self) -> watch::Receiver<u64> {
        self.purges.subscribe()
    }

    /// Notes where nodes are reached.
    pub(crate) fn set_addresses(&self, addresses: BTreeMap<NodeId, SocketAddr>) {
        *self.addresses.lock() = addresses;
    }

    /// How a node is reached that was said to be at `placement`.
    pub(crate) fn peer(&self, node: NodeId, placement: &Placement) -> Peer {
        let address = self.addresses.lock().get(&node).copied();
        Peer { id: Some(node), address: address.unwrap_or(placement.address) }
    }

    /// Tells whether a peer can commit entries itself. During a rolling upgrade it may not.
    pub(crate) fn supports_delegation(&self, peer: &Peer) -> bool {
        self.transport.version(peer).is_some_and(|version| version >= DELEGATION_SINCE)
    }

    /// Tells whether the link to a peer speaks a protocol with feature levels.
    pub(crate) fn supports_levels(&self, peer: &Peer) -> bool {
        self.transport.version(peer).is_none_or(|version| version >= CAPABILITIES_SINCE)
    }

    pub(crate) fn is_formation(&self, formation: FormationId) -> bool {
        formation.is_some() && formation == self.formation()
    }

    /// Waits until this node is in another incarnation than `formation`.
    pub(crate) async fn wait_left(&self, formation: FormationId) {
        let mut formations = self.formation.subscribe();
        // The sender lives as long as this.
        let _left = formations.wait_for(|now| *now != formation).await.is_ok();
    }

    pub(crate) fn purpose(&self, class: Class) -> Purpose {
        Purpose { class, group: GROUP, formation: self.formation() }
    }

    pub(crate) async fn call(
        &self,
        peer: &Peer,
        call: &Call,
        deadline: Duration,
    ) -> Result<Answer, crate::transport::Error> {
        self.call_for(self.purpose(Class::Control), peer, call, deadline).await
    }

    /// Calls a peer about an incarnation that may never exist. All such calls share one stream: an
    /// attempt that comes to nothing leaves none behind.
    pub(crate) async fn call_unformed(
        &self,
        peer: &Peer,
        call: &Call,
        deadline: Duration,
    ) -> Result<Answer, crate::transport::Error> {
        self.call_in(FormationId::NONE, peer, call, deadline).await
    }

    /// Calls a peer as a member of `formation`, whichever this node is in.
    pub(crate) async fn call_in(
        &self,
        formation: FormationId,
        peer: &Peer,
        call: &Call,
        deadline: Duration,
    ) -> Result<Answer, crate::transport::Error> {
        let purpose = Purpose { formation, ..self.purpose(Class::Control) };
        self.call_for(purpose, peer, call, deadline).await
    }

    async fn call_for(
        &self,
        purpose: Purpose,
        peer: &Peer,
        call: &Call,
        deadline: Duration,
    ) -> Result<Answer, crate::transport::Error> {
        let answer = self.transport.call(peer, purpose, codec::encode(call), deadline).await?;
        codec::decode(&answer).map_err(|_| crate::transport::Error::Malformed { what: "answer" })
    }
}
