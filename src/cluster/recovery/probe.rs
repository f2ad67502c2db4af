//! The call by which a recovery learns what another node knows: which cluster it is in, which
//! copies of the state its machine has, and which nodes it can prove dead.
//!
//! This file has both sides of the call, and `decision` judges the answers. Invariant: a node is
//! reported dead only if its memory is gone.

use std::net::SocketAddr;
use std::slice;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate_base::ids::{NodeId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_disk::locks::Evidence;
use quorate_raft::replica::peers::NodeTraits;
use quorate_raft::replica::record::{Kind, Position, Record, newest};
use quorate_raft::replica::wire::{Answer, Call};
use tokio::time::{Instant, timeout};

use super::machine::decision::{Peer, View};
use super::machine::facts::Candidate;
use super::machine::observation::Observation;
use super::machine::proof::{Replies, SUSPECTS_MAX};
use super::machine::report::{Report, is_same_machine};
use super::shared::Recovery;

/// How long a node may take to answer, dialling included.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Recovery {
    pub(crate) async fn answer_probe(
        &self,
        about: &[(NodeId, Placement)],
        call_back: Option<SocketAddr>,
    ) -> Answer {
        let mut report = self.local_peer(about).await.report;
        if let Some(address) = call_back {
            let reached = self.replica.links.transport.reach(address).await;
            report.has_called_back = reached.is_ok_and(|it| it.is_some());
        }
        match serde_json::to_string(&report) {
            Ok(json) => Answer::Probed { json },
            Err(error) => Answer::Refused { reason: error.to_string() },
        }
    }

    /// Probes `asked`, and builds the input of `decide`.
    pub(crate) async fn gather(&self, asked: Vec<Candidate>) -> View {
        let members = || Vec::from_iter(self.requests.members());
        let trace = self.replica.light_trace();
        let known = members();
        let mut suspects = self.with_machine(|it, facts| it.suspects(facts, known, trace.as_ref()));
        suspects.retain(|(node, _)| self.replica.links.host.evidence(*node) != Evidence::Alive);
        suspects.truncate(SUSPECTS_MAX);
        let ask = async |other: &Candidate| {
            let node = other.node;
            let placement = other.placement.clone();
            let report = self.probe((node, &placement), &suspects).await?;
            Some(Peer { node, placement, report })
        };
        let (replies, displaced) =
            join(join_all(asked.iter().map(ask)), self.displaced_among(&suspects)).await;
        let others: Vec<_> = replies.into_iter().flatten().collect();
        let mut local = self.local_peer(&suspects).await;
        local.report.dead.extend(displaced);
        let reporters = others.iter().chain([&local]).map(|it| it.node);
        let traits = self.traits_of(suspects.iter().map(|(node, _)| *node).chain(reporters));
        let replies = Replies { asked, suspects, others, local, traits, members: members() };
        let facts = &self.facts();
        let now = Instant::now();
        self.observe(Observation::Probed { now, facts, dead: replies.proven_dead() });
        self.machine().view(now, facts, replies)
    }

    /// Returns the in-memory `suspects` of this machine whose port another node has.
    ///
    /// That node's reply to a probe would prove the same, but a light node is not asked. This is
    /// needed only if the suspect's boot id is unknown, as when it died before it could gossip.
    async fn displaced_among(&self, suspects: &[(NodeId, Placement)]) -> Vec<NodeId> {
        let (_, mut open) = self.with_machine(|machine, facts| machine.judge(facts, suspects));
        let traits = self.traits_of(suspects.iter().map(|(node, _)| *node));
        open.retain(|(node, placement)| {
            is_same_machine(&self.replica.placement, placement)
                && traits.get(node).is_some_and(|it| !it.is_durable && it.boot.is_none())
                && !self.sees_dead(*node, placement)
        });
        let check = async |suspect: &(NodeId, Placement)| {
            let (node, placement) = suspect;
            let link = self.replica.links.transport.reach(placement.address).await.ok()??;
            // The link may be left from an earlier process, so only the reply counts.
            let report = self.probe((link.remote.id, placement), slice::from_ref(suspect)).await?;
            report.displaced.contains(node).then_some(*node)
        };
        let results = join_all(open.iter().map(|it| timeout(CALL_TIMEOUT, check(it)))).await;
        results.into_iter().flatten().flatten().collect()
    }

    fn traits_of(&self, nodes: impl Iterator<Item = NodeId>) -> OrdMap<NodeId, NodeTraits> {
        let replica = &self.replica;
        // A node that has just become a replica may die before it gossips its `NodeTraits`. Assume
        // that it was in-memory if it is unpinned (allowed to drop its copy of the state), because
        // such nodes have no data folder.
        let in_memory = NodeTraits {
            is_durable: false,
            may_vote: true,
            is_starting: false,
            boot: None,
            machine: None,
            deployment: None,
            distance: Duration::ZERO,
        };
        let mut unpinned = replica.state.roster.unpinned_replicas();
        if replica.state.is_light() {
            // Its roles date from the time when it had a copy.
            unpinned.clear();
        }
        let traits = |node| {
            replica.links.peers.traits(node).or(unpinned.contains(&node).then_some(in_memory))
        };
        nodes.filter_map(|node| Some((node, traits(node)?))).collect()
    }

    /// Builds this node's own report, which lists the nodes of `about` that it can prove dead.
    pub(super) async fn local_peer(&self, about: &[(NodeId, Placement)]) -> Peer {
        let replica = &self.replica;
        let recorder = replica.state.recorder.get();
        // Check deaths first: a dead process's journal is final if it is read afterwards.
        let (mut dead, open) = self.with_machine(|machine, facts| machine.judge(facts, about));
        dead.extend(open.iter().filter(|(node, at)| self.sees_dead(*node, at)).map(|it| it.0));
        let mut records = match recorder {
            Some(recorder) if self.has_leader() => recorder.records(),
            Some(recorder) => recorder.scan().await,
            None => Vec::new(),
        };
        // Block engine restarts, so that the report cannot mix two formations.
        let _guard = replica.engines.hold().await;
        let trace = replica.light_trace();
        let is_light = trace.is_some();
        records.extend(self.log_record().into_iter().chain(self.claim_record()).chain(trace));
        // Only an operator's tool probes a node outside gossip.
        let light_leader = replica.light_leader().filter(|_| !replica.state.is_following());
        let light_leader = light_leader.and_then(|id| Some((id, self.observers.placement_of(id)?)));
        let unchanged_for = self.store.notes.lock().head_read.as_ref().map(|it| it.unchanged_for);
        let reads_store = replica.state.is_following() && unchanged_for.is_some();
        let has_port = |(node, at): &&(NodeId, Placement)| {
            *node != replica.node
                && is_same_machine(&replica.placement, at)
                && at.address == replica.placement.address
        };
        let found = Report {
            displaced: about.iter().filter(has_port).take(SUSPECTS_MAX).map(|it| it.0).collect(),
            is_light,
            ticket: (reads_store && !self.store.keeps_out()).then(|| self.store.ticket()),
            awaits_lapse: unchanged_for < Some(crate::store::LAPSE_TIME),
            has_empty_ticket_list: self
                .store
                .permit()
                .attachment()
                .is_some_and(|it| it.ticket_list.is_empty()),
            is_journal_behind: recorder.is_some_and(|it| it.is_behind()),
            leader: self.observers.leader().filter(|_| self.has_leader()).or(light_leader),
            is_pinned: self.is_pinned(),
            dead,
            keeps_journals: recorder.is_some(),
            records,
            ..Report::default()
        };
        let report = self.with_machine(|machine, facts| machine.report(facts, found));
        Peer { node: replica.node, placement: replica.placement.clone(), report }
    }

    /// Returns `true` if this node's cluster refuses to yield to another by rank.
    ///
    /// That holds if a member has a data folder, or has yet to gossip whether it has one, unless
    /// the cluster is provisional (it began while a seed was silent). `decision` has the
    /// exceptions: a cluster that was replaced, and one that has only just begun. This is unrelated
    /// to `SessionRole::Pinned`, which makes one node keep its copy.
    pub(crate) fn is_pinned(&self) -> bool {
        let ours = self.replica.links.history();
        let peers = &self.replica.links.peers;
        let is_durable = |node: NodeId| peers.traits(node).is_some_and(|it| it.is_durable);
        let pins = |it: &Candidate| {
            it.formation == Some(ours.formation)
                && peers.traits(it.node).is_none_or(|it| it.is_durable)
        };
        let has_pin = self.replica.log.is_durable()
            || self.replica.voters().into_iter().any(is_durable)
            || self.living().iter().any(pins);
        has_pin && self.replica.has_entries() && !ours.is_provisional()
    }

    /// Describes the end of this node's log, committed or not. Returns `None` on a non-member.
    pub(crate) fn log_record(&self) -> Option<Record> {
        let replica = &self.replica;
        let (applied, committed) = replica.state.position();
        let last = replica.log.last_id().max(applied).filter(|_| replica.is_member())?;
        let sessions = replica.state.replicas().borrow().clone();
        let latest = replica.membership();
        // The engine's metrics can lag behind the state.
        let latest = if latest.log_id() > committed.log_id() { &*latest } else { &committed };
        let position = Position::new(last, latest.membership(), &sessions);
        Some(Record::new(replica.node, Kind::Log, replica.links.history(), position))
    }

    /// Describes a takeover on this machine as a promise to the process that made it.
    fn claim_record(&self) -> Option<Record> {
        let claim = self.replica.links.host.claim_over(self.replica.links.formation()).ok()??;
        let founder = (claim.by, self.observers.placement_of(claim.by)?);
        Some(Record::promise(self.replica.node, founder, claim.next))
    }

    /// Returns the newest stored copy of this member's branch, if it is ahead of the member's log.
    pub(crate) async fn newer_copy(&self) -> Option<Record> {
        let records = self.replica.state.recorder.get()?.scan().await;
        let ours = self.log_record()?;
        let applied = self.replica.state.applied_index();
        let is_newer = |copy: &&Record| {
            let theirs = copy.formation();
            let at = &copy.position;
            let is_related = theirs.branch() == ours.formation().branch();
            // Without terms, only applied entries are known to equal those of the copy.
            let is_alike =
                !theirs.is_some() || is_related && theirs.epoch == ours.formation().epoch;
            if is_alike && at.leader.is_none() {
                at.index > applied
            } else {
                is_related && copy.compare(&ours).is_gt()
            }
        };
        newest(records.iter().filter(|it| it.is_stored()).filter(is_newer)).cloned()
    }

    /// Returns `true` if this machine's locks prove that `node` has died and lost its memory.
    fn sees_dead(&self, node: NodeId, placement: &Placement) -> bool {
        let host = &self.replica.links.host;
        host.evidence(node) == Evidence::Dead { is_durable: false }
            || is_same_machine(&self.replica.placement, placement) && host.is_from_other_boot(node)
    }

    /// Returns `true` if most voters confirm that their disks have the state.
    ///
    /// A node asks this before it removes a journal that it does not replace. Without the answer,
    /// it could remove the only one while the new voters' disks are full or slow.
    pub(crate) async fn do_voters_keep_state(&self, record: &Record) -> bool {
        let position = &record.position;
        let Some(voters) = position.voters.last() else { return false };
        let mut confirmed = usize::from(voters.contains(&self.replica.node));
        for (node, placement) in &position.holders {
            if confirmed <= voters.len() / 2 && voters.contains(node) && *node != self.replica.node
            {
                let report = self.probe((*node, placement), &[]).await;
                confirmed += usize::from(report.is_some_and(|it| !it.is_journal_behind));
            }
        }
        confirmed > voters.len() / 2
    }

    /// Probes one node. Returns `None` if it does not reply.
    pub(crate) async fn probe(
        &self,
        (node, placement): (NodeId, &Placement),
        about: &[(NodeId, Placement)],
    ) -> Option<Report> {
        let call = Call::Probe { about: about.to_vec(), call_back: None };
        let peer = self.replica.links.peer(node, placement);
        parse_report(self.replica.links.call_unformed(&peer, &call, CALL_TIMEOUT).await.ok()?)
    }
}

pub(crate) fn parse_report(answer: Answer) -> Option<Report> {
    let Answer::Probed { json } = answer else { return None };
    serde_json::from_str(&json).ok()
}
