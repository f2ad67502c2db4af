//! The methods that the node calls while it looks for the other nodes of its deployment (its
//! *fleet*).
//!
//! They record what peers advertise, bootstrap or restore a cluster, and report and merge splits
//! into two clusters. `recovery` does the work. Only the functions that are `async` wait.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::codec;
use quorate_base::ids::{FormationId, GroupId, NodeId};
use quorate_base::ordered::{ColdSort, OrdMap};
use quorate_base::time::Reading;
use quorate_data::keyspace::Keyspace;
use quorate_disk::locks::Evidence;
use quorate_net::transport::{Class, Peer, Purpose, Transport};
use quorate_raft::replica::elections::{self, Hold};
use quorate_raft::replica::wire::Call;
use tokio::time::Instant;

use super::recovery::machine::decision::Verdict;
use super::recovery::machine::observation::Observation;
use super::recovery::machine::report::Report;
use super::recovery::{formation, probe as probes};
use super::{
    Backup, Candidate, Consensus, DiscoveryState, DivergedState, Error, History, NodeTraits,
    Origin, Record, newest,
};

impl Consensus {
    /// Records the traits that each node advertises, including this one.
    pub fn set_traits(&self, traits: OrdMap<NodeId, NodeTraits>) {
        let mut members = self.shared.requests.members();
        members.extend(self.shared.with_machine(|it, facts| it.members_of_move(facts)));
        let replica = &self.shared.replica;
        let is_member = |node| members.contains_key(&node);
        replica.links.peers.update_traits(traits, is_member, &replica.voters());
    }

    /// Records the machines of the nodes that gossip does not reach.
    pub fn set_claimed_machines(&self, mut machines: OrdMap<NodeId, u64>) {
        let replica = &self.shared.replica;
        // A full state refuses claims. If a demoted node's machine were forgotten then, the node
        // would count as a machine of its own, and be promoted again.
        let nodes: Vec<_> = replica.state.roster.all.borrow().values().map(|it| it.node).collect();
        for node in nodes {
            if let Some(known) = replica.links.peers.machine(node) {
                machines.entry(node).or_insert(known);
            }
        }
        replica.links.peers.set_claimed_machines(machines);
    }

    /// Describes a machine or zone with a majority of the votes, if they could be spread.
    pub fn vote_concentration(&self) -> Option<String> {
        (!self.is_light() && self.has_leader()).then(|| self.shared.voters.vote_concentration())?
    }

    /// Returns `true` if this new node expects votes that let it go on without the older nodes.
    pub fn awaits_equal_votes(&self) -> bool {
        self.shared.voters.awaits_equal_votes()
    }

    /// Returns `true` if DNS lists a container that is still starting, and the state needs it.
    pub fn has_starting_successor(&self) -> bool {
        self.shared.voters.starting_successor().is_some()
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn pause_voter_changes(&self, is_paused: bool) {
        let tracker = &self.shared.voters.tracker;
        if is_paused { tracker.pause() } else { tracker.resume() }
    }

    /// Returns the median round-trip time to the nodes with a session.
    pub fn distance(&self) -> Duration {
        let sessions = self.replicas();
        let peers = &self.shared.replica.links.peers;
        let mut all: Vec<_> =
            sessions.borrow().values().map(|it| peers.distance(it.node)).collect();
        all.cold_sort();
        all.get(all.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    pub fn set_fleet_size(&self, size: usize) {
        self.shared.replica.links.peers.set_fleet_size(size);
    }

    pub fn pace(&self) -> u32 {
        self.shared.replica.pace()
    }

    pub fn set_surroundings(&self, discovery: DiscoveryState) {
        self.shared.observe(Observation::Discovered(Box::new(discovery)));
    }

    /// Waits until this node has a reason to look for a cluster: it has none, has lost its leader,
    /// has seen another cluster, has changed its formation, or has a state to merge.
    pub async fn disturbed(&self, formation: FormationId) {
        while self.shared.is_at_rest() {
            tokio::select! {
                biased;
                () = self.shared.replica.links.wait_left(formation) => return,
                () = self.shared.disturbed.notified() => {}
            }
        }
    }

    /// Returns the highest log index recorded on this machine, or zero if no state is known.
    pub fn remembered_index(&self) -> u64 {
        let mut records = self.shared.machine_records();
        records.extend(self.shared.replica.light_trace());
        let index = records.iter().map(|it| it.position.index.max(1)).max();
        index.unwrap_or(self.is_between_clusters().into())
    }

    /// Returns `true` if no reachable node knows of an existing state.
    pub fn may_bootstrap(&self) -> bool {
        self.shared.machine().verdict() == Some(&Verdict::Bootstrap)
    }

    /// Bootstraps a cluster if all `others` promise to join it. It begins with `first`, which is a
    /// state and its index, or else empty. Returns `true` if it has begun.
    pub fn bootstrap<'a>(
        &'a self,
        others: &'a [Candidate],
        origin: Origin,
        first: Option<(u64, Keyspace)>,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move { formation::bootstrap(&self.shared, others, origin, first).await })
    }

    /// Starts a cluster from a backup, superseding every copy in the fleet.
    pub fn restore<'a>(
        &'a self,
        backup: Backup,
        others: &'a [Candidate],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let view = self.shared.gather(others.to_vec()).await;
            if let Some((_, leader)) = view.others.iter().find_map(|it| it.report.leader.as_ref()) {
                let address = leader.address;
                return Err(Error::Fatal(format!(
                    "the fleet is running, with its leader at {address}; nothing was restored. To join it, start without the backup. To replace its state, stop all nodes and move their data folders aside, if they have any"
                )));
            }
            // A restored cluster replaces only older ones, so it must be dated after all of them.
            let latest = view.records().map(|it| it.formation().founded_at()).max();
            formation::restore(&self.shared, backup.into_parts(), latest.unwrap_or(0)).await
        })
    }

    /// Returns the addresses of the machines that may have a newer copy than this one.
    pub fn holders(&self) -> Vec<SocketAddr> {
        let records = self.shared.machine_records();
        let holders = newest(&records).into_iter().flat_map(|it| &it.position.holders);
        let remote = holders.filter(|(node, _)| records.iter().all(|it| it.node != *node));
        remote.map(|(_, placement)| placement.address).collect()
    }

    pub fn is_durable(&self) -> bool {
        self.shared.replica.log.is_durable()
    }

    /// Returns `true` if this node keeps a journal, and has applied entries that are in none.
    pub fn is_journal_behind(&self) -> bool {
        self.shared.replica.state.recorder.get().is_some_and(|it| it.is_behind())
    }

    pub fn has_in_memory_voter(&self) -> bool {
        let replica = &self.shared.replica;
        replica
            .voters()
            .into_iter()
            .filter_map(|it| replica.links.peers.traits(it))
            .any(|it| !it.is_durable)
    }

    pub fn history(&self) -> History {
        self.shared.replica.links.history()
    }

    /// Marks this node's cluster as confirmed by the seeds, so that it is no longer provisional.
    pub fn establish(&self) {
        self.shared.learn_history(&History { origin: Origin::Established, ..self.history() });
    }

    /// Blocks or allows a sole voter's election. Returns `true` if this node is the sole voter.
    pub fn hold_election(&self, is_held: bool) -> bool {
        let replica = &self.shared.replica;
        let is_alone = replica.voters() == [replica.node].into();
        if is_alone || !is_held {
            self.shared.holds_election.store(is_held, Ordering::SeqCst);
            elections::hold(&replica.raft(), Hold::Fleet, is_held);
        }
        is_alone
    }

    /// Takes the pending warning that this node resumed from a possibly stale state.
    pub fn take_warning(&self) -> Option<String> {
        let warning = self.shared.machine().warning.clone()?;
        self.shared.observe(Observation::WarningTaken(&warning));
        Some(warning)
    }

    pub fn wait_reason(&self) -> Option<String> {
        let is_member = self.shared.replica.is_member();
        let machine = self.shared.machine();
        if is_member { machine.outranked_reason() } else { machine.wait().map(ToString::to_string) }
    }

    /// Reads a stored copy, and queues it for a merge into this node's cluster.
    pub fn queue_merge<'a>(&'a self, copy: &'a Record) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let keyspace = self.shared.load_copy(copy).await?;
            self.shared.merges.queue_merge(copy, keyspace, &self.history());
            Ok(())
        })
    }

    /// Keeps the users of a stored copy in effect on this node, if they are not open to all.
    pub fn withhold_open_users<'a>(&'a self, copy: &'a Record) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            // The merge reports a copy that cannot be read.
            if let Ok(keyspace) = self.shared.load_copy(copy).await {
                self.users().send_modify(|known| known.keep_closed(keyspace.users()));
                self.shared.replica.state.drop_in_background(keyspace);
            }
        })
    }

    /// Returns `true` if most voters of `record` confirm that their disks have the state.
    pub fn do_voters_keep_state<'a>(&'a self, record: &'a Record) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.shared.do_voters_keep_state(record).await })
    }

    /// Returns `true` if this node holds a diverged state that is not merged yet.
    pub fn is_merging(&self) -> bool {
        self.shared.merges.is_merging()
    }

    /// Returns `true` if this node has left a formation and awaits a snapshot of the next.
    pub fn is_between_clusters(&self) -> bool {
        self.shared.replica.state.awaited_snapshot().is_some() && !self.is_light()
    }

    /// Returns `true` if some node with a session has no lock file on this machine.
    pub fn has_other_machines(&self) -> bool {
        let is_elsewhere =
            |node| self.shared.replica.links.host.evidence(node) == Evidence::Unknown;
        self.sessions().borrow().values().any(|peer| is_elsewhere(peer.node))
    }

    /// Returns `true` if this node has a leader with a quorum.
    pub fn has_leader(&self) -> bool {
        self.shared.has_leader() || self.shared.replica.light_leader().is_some()
    }

    /// Returns the interval for a task on a replica that polls for the loss of the leader.
    pub fn poll_interval(&self) -> Duration {
        self.shared.observers.poll_interval()
    }

    /// Returns the formation of which this node has a copy.
    pub fn formation_of_copy(&self) -> Option<FormationId> {
        self.shared.replica.is_member().then(|| self.shared.replica.links.formation())
    }

    pub fn read_clock(&self) -> Reading {
        self.shared.replica.clock.read()
    }

    pub fn applied_index(&self) -> u64 {
        self.shared.replica.state.applied_index()
    }

    /// Takes the state that this node kept when its previous cluster yielded.
    pub fn take_diverged(&self) -> Option<DivergedState> {
        self.shared.merges.take_diverged()
    }

    /// Describes each other cluster that has coexisted with this one for a long time.
    pub fn lasting_splits(&self) -> Vec<(FormationId, String)> {
        let ours = self.shared.replica.links.formation();
        let rivals = self.shared.machine().lasting_rivals(Instant::now());
        let remedy = if self.shared.is_pinned() {
            "Neither yields if each has a data folder. Back one of them up, stop it, and start its nodes with empty data folders"
        } else {
            "One yields as soon as it reaches a leader of the other"
        };
        let describe = |(other, at)| {
            let text = format!(
                "the fleet is split: this node is in cluster {ours}, and the node at {at} in {other}. {remedy}"
            );
            (other, text)
        };
        rivals.into_iter().map(describe).collect()
    }
}

/// Asks `peer` for a report without joining its cluster, and asks it to dial `call_back`.
pub fn probe<'a>(
    transport: &'a Transport,
    peer: &'a Peer,
    call_back: SocketAddr,
    deadline: Duration,
) -> BoxFuture<'a, Option<Report>> {
    Box::pin(async move {
        let purpose =
            Purpose { class: Class::Control, group: GroupId(0), formation: FormationId::NONE };
        let call = codec::encode(&Call::Probe { about: Vec::new(), call_back: Some(call_back) });
        probes::parse_report(
            codec::decode(&transport.call(peer, purpose, call, deadline).await.ok()?).ok()?,
        )
    })
}
