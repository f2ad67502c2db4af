//! Calls and streams to the other members.
//!
//! Holds the current formation and the nodes' addresses. The formation is written to the log before
//! any message is sent in it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use quorate_base::codec;
use quorate_base::ids::{FormationId, GroupId, NodeId, Placement, SessionId};
use quorate_disk::locks::Host;
use quorate_net::transport::{self, Class, Peer, Purpose, Transport};
use tokio::sync::watch;

use super::acks::Acks;
use super::history::{History, Origin};
use super::large_frame::LargeFrame;
use super::log;
use super::peers::Peers;
use super::raft::Types;
use super::wire::{Answer, Call};
use crate::config::Config;

/// The only Raft group.
const GROUP: GroupId = GroupId(0);

/// Connections to the other members of the current formation.
#[derive(Debug)]
pub struct Links {
    pub transport: Transport,
    pub(crate) config: Config,
    pub host: Host,
    pub(crate) acks: Acks,
    pub peers: Peers,
    formation: watch::Sender<FormationId>,
    history: watch::Sender<History>,
    /// Persists the formation.
    log: log::LogStore,
    /// Advertised addresses. They override the membership, which is not updated when a node
    /// restarts with another address.
    addresses: Mutex<BTreeMap<NodeId, SocketAddr>>,
    /// The highest commit index that this node has sent as the leader.
    committed: AtomicU64,
    /// Each has the highest read index for which that follower is about to wait.
    commits_wanted: Mutex<BTreeMap<NodeId, watch::Sender<u64>>>,
    /// The node that has sent each session's last batch to this leader. For a light node, that is
    /// its gateway.
    sources: Mutex<BTreeMap<SessionId, NodeId>>,
    pub(super) large_frame: LargeFrame,
    /// The index up to which the engine was last asked to purge the log.
    purges: watch::Sender<u64>,
}

impl Links {
    pub fn new(transport: Transport, config: Config, host: Host, log: log::LogStore) -> Self {
        let formation = if log.is_used() { log.formation() } else { FormationId::NONE };
        let is_provisional = log.provisional() == Some(formation.lineage);
        let origin = if is_provisional { Origin::Provisional } else { Origin::Unknown };
        let history = watch::Sender::new(History::new(formation, origin));
        let formation = watch::Sender::new(formation);
        let addresses = Mutex::default();
        let committed = AtomicU64::new(0);
        let acks = Acks::new(log.clone());
        let peers = Peers::default();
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
            commits_wanted: Mutex::default(),
            sources: Mutex::default(),
            large_frame: LargeFrame::default(),
            purges: watch::Sender::default(),
        }
    }

    pub(super) const fn log(&self) -> &log::LogStore {
        &self.log
    }

    pub fn formation(&self) -> FormationId {
        *self.formation.borrow()
    }

    pub fn history(&self) -> History {
        self.history.borrow().clone()
    }

    pub fn watch_history(&self) -> watch::Receiver<History> {
        self.history.subscribe()
    }

    /// Adopts the ancestry of `known` if it is on this node's branch.
    pub fn set_history(&self, known: &History) {
        self.history.send_modify(|current| {
            if current.formation.branch() == known.formation.branch() {
                *current = known.for_formation(current.formation);
                self.log
                    .set_provisional(current.is_provisional().then_some(current.formation.lineage));
            }
        });
    }

    pub fn set_formation(&self, formation: FormationId) {
        self.log.set_formation(formation);
        self.history.send_modify(|history| *history = history.for_formation(formation));
        self.formation.send_replace(formation);
        self.committed.store(0, Ordering::SeqCst);
        self.acks.clear();
        self.sources.lock().clear();
        self.commits_wanted.lock().values().for_each(|stream| _ = stream.send_replace(0));
    }

    /// Records the commit index of an outgoing request. Reads must wait for it, because the
    /// follower may reply to its clients before this node has applied that far.
    pub(super) fn record_sent_commit(&self, request: &AppendEntriesRequest<Types>) {
        // A task of a stopped engine must not record its commit index in a later formation.
        if let Some(committed) = &request.leader_commit
            && self.log.vote().is_some_and(|vote| vote.leader_id == request.vote.leader_id)
        {
            self.committed.fetch_max(committed.index(), Ordering::SeqCst);
        }
    }

    /// Returns the highest index that other nodes may have applied.
    pub(crate) fn committed(&self) -> u64 {
        let delegated = self.log.vote().map_or(0, |vote| self.acks.delegated(vote));
        self.committed.load(Ordering::SeqCst).max(delegated)
    }

    /// Asks the append stream of `reader` to send the commit of `index` without delay. An observer
    /// has none, and may get its entries from any follower.
    pub(crate) fn flush_commits(&self, reader: NodeId, index: u64) {
        let flush = |stream: &watch::Sender<u64>| stream.send_modify(|it| *it = index.max(*it));
        let streams = self.commits_wanted.lock();
        match streams.get(&reader).filter(|stream| !stream.is_closed()) {
            Some(stream) => flush(stream),
            None => streams.values().for_each(flush),
        }
    }

    pub(super) fn commits_wanted(&self, follower: NodeId) -> watch::Receiver<u64> {
        let mut streams = self.commits_wanted.lock();
        streams.retain(|_, stream| !stream.is_closed());
        streams.entry(follower).or_default().subscribe()
    }

    pub(crate) fn record_source(
        &self,
        session: SessionId,
        source: NodeId,
        is_open: impl Fn(SessionId) -> bool,
    ) {
        let mut sources = self.sources.lock();
        // Pruning whenever the map has doubled takes constant time for each session.
        if sources.insert(session, source).is_none() && sources.len().is_power_of_two() {
            sources.retain(|session, _| is_open(*session));
        }
    }

    pub(super) fn source_of(&self, session: SessionId) -> Option<NodeId> {
        self.sources.lock().get(&session).copied()
    }

    /// Ends each stream to a follower that lacks entries up to `index`. Such a stream would keep
    /// the engine from purging them.
    pub(crate) fn announce_purge(&self, index: u64) {
        self.purges.send_replace(index);
    }

    pub(super) fn purges(&self) -> watch::Receiver<u64> {
        self.purges.subscribe()
    }

    pub fn set_addresses(&self, addresses: BTreeMap<NodeId, SocketAddr>) {
        *self.addresses.lock() = addresses;
    }

    pub fn peer(&self, node: NodeId, placement: &Placement) -> Peer {
        let address = self.addresses.lock().get(&node).copied();
        Peer { id: Some(node), address: address.unwrap_or(placement.address) }
    }

    pub fn is_formation(&self, formation: FormationId) -> bool {
        formation.is_some() && formation == self.formation()
    }

    pub async fn wait_left(&self, formation: FormationId) {
        let mut formations = self.formation.subscribe();
        // Cannot fail: `self` owns the sender.
        let _left = formations.wait_for(|now| *now != formation).await.is_ok();
    }

    pub fn purpose(&self, class: Class) -> Purpose {
        Purpose { class, group: GROUP, formation: self.formation() }
    }

    pub async fn call(
        &self,
        peer: &Peer,
        call: &Call,
        deadline: Duration,
    ) -> Result<Answer, transport::Error> {
        self.call_for(self.purpose(Class::Control), peer, call, deadline).await
    }

    /// Calls a peer outside any formation. These calls share one stream, so failed bootstrap
    /// attempts do not leak streams.
    pub async fn call_unformed(
        &self,
        peer: &Peer,
        call: &Call,
        deadline: Duration,
    ) -> Result<Answer, transport::Error> {
        self.call_in(FormationId::NONE, peer, call, deadline).await
    }

    pub async fn call_in(
        &self,
        formation: FormationId,
        peer: &Peer,
        call: &Call,
        deadline: Duration,
    ) -> Result<Answer, transport::Error> {
        let purpose = Purpose { formation, ..self.purpose(Class::Control) };
        self.call_for(purpose, peer, call, deadline).await
    }

    async fn call_for(
        &self,
        purpose: Purpose,
        peer: &Peer,
        call: &Call,
        deadline: Duration,
    ) -> Result<Answer, transport::Error> {
        let answer = self.transport.call(peer, purpose, codec::encode(call), deadline).await?;
        codec::decode(&answer).map_err(|_| transport::Error::Malformed { what: "answer" })
    }
}
