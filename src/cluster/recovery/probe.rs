//! The probe: asks any node of the fleet about its cluster, the copies on its machine, and the
//! deaths that it can prove.
//!
//! Has both sides of the call. `decision` judges the answers. Invariant: a node is reported dead
//! only if its memory is gone.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::decision::Peer;
use super::destination::Destination;
use super::resume::promise_record;
use super::shared::Recovery;
use crate::base::ids::{FormationId, NodeId, Placement};
use crate::data::command::entry::Ticket;
use crate::disk::locks::Evidence;
use crate::raft::replica::history::{Fork, History, Origin};
use crate::raft::replica::record::{Kind, Position, Record, newest};
use crate::raft::replica::wire::{Answer, Call};

/// How long a node may take to answer, dialling included.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Maximum number of nodes whose death one probe asks about.
pub(crate) const SUSPECTS_MAX: usize = 256;

/// A node's reply to a probe. Sent as JSON, so later releases can add fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Report {
    /// The formation whose state the node has.
    pub(crate) formation: Option<FormationId>,
    /// The formation that the node has promised or joined, while it has no state yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) entering: Option<FormationId>,
    /// Where the node is going, if it has left a state and awaits the next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) destination: Option<Destination>,
    /// The formations that the node left most recently. Read by release 0.3.0.
    pub(crate) left: Vec<FormationId>,
    /// The node's leader, if it has a quorum.
    pub(crate) leader: Option<(NodeId, Placement)>,
    /// Whether the node has applied the opening of its own session.
    pub(crate) is_current: bool,
    pub(crate) may_vote: bool,
    /// Whether the node's cluster refuses to yield by rank; see [`Recovery::is_pinned`].
    pub(crate) is_pinned: bool,
    /// The last fork of the node's history. Read by release 0.3.0.
    pub(crate) fork: Option<Fork>,
    /// The suspects that the node can prove dead. If it is light or moving, it adds its own.
    pub(crate) dead: Vec<NodeId>,
    pub(crate) keeps_journals: bool,
    /// Epoch and last index of the newest journal of a dead process. Read by release 0.3.0.
    pub(crate) journal: Option<(u64, u64)>,
    /// Whether the node could dial the `call_back` address.
    pub(crate) has_called_back: bool,
    /// Release 0.3.0 sends neither this field nor the following ones.
    pub(crate) history: Option<History>,
    /// The node's own copy and promises, and the records on its machine.
    #[serde(default)]
    pub(crate) records: Vec<Record>,
    #[serde(default)]
    pub(crate) may_bootstrap: bool,
    /// Whether the node has served as a light node. The log position that it reports is then of a
    /// fleet that may still be running.
    #[serde(default)]
    pub(crate) is_light: bool,
    /// Whether the node would keep a journal, and has applied entries that are in none.
    #[serde(default)]
    pub(crate) is_journal_behind: bool,
    /// Whether the node's cluster began empty less than `keep_state` ago, so that copies of an
    /// earlier cluster may still turn up.
    #[serde(default)]
    pub(crate) is_new: bool,
    /// Whether the node's release knows that a cluster with `is_new` yields to an earlier one
    /// despite `is_pinned`.
    #[serde(default)]
    pub(crate) knows_new_clusters: bool,
    /// The node's ticket, if it has a store and can read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ticket: Option<Ticket>,
    /// Whether the node's state has a store and lists no ticket, as during an outage of the store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_empty_roll: bool,
}

impl Report {
    /// Returns `true` if the report is from release 0.3.0, which sends no records.
    pub(crate) const fn is_legacy(&self) -> bool {
        self.history.is_none()
    }

    pub(crate) fn history(&self) -> History {
        self.history.clone().unwrap_or_else(|| History {
            forks: self.fork.into_iter().collect(),
            ..History::new(self.formation.unwrap_or_default(), Origin::Unknown)
        })
    }
}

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

    /// Builds this node's own report, which lists the nodes of `about` that it can prove dead.
    pub(super) async fn local_peer(&self, about: &[(NodeId, Placement)]) -> Peer {
        let replica = &self.replica;
        let recorder = self.replica.state.recorder.get();
        // Check deaths first: a dead process's journal is final if it is read afterwards.
        let awaited = self.members_of_move();
        let about = about.iter().take(SUSPECTS_MAX).chain(&awaited);
        let about = about.filter(|(node, _)| *node != replica.node);
        let dead = about.filter(|(node, placement)| self.proves_dead(*node, placement));
        // New nodes wait for the replicas that a light node names, but cannot prove their deaths.
        let proven = replica.state.is_light().then(|| self.proofs.all());
        let dead = dead.map(|(node, _)| *node).chain(proven.into_iter().flatten()).collect();
        let mut records = match recorder {
            Some(recorder) if self.has_leader() => recorder.records(),
            Some(recorder) => recorder.scan().await,
            None => Vec::new(),
        };
        // Block engine restarts, so that the report cannot mix two formations.
        let _guard = replica.engines.restart_lock.lock().await;
        let history = replica.links.history();
        let is_member = replica.is_member();
        let current = history.formation;
        let journal = self.newer_among(&records);
        records.extend(self.log_record().or_else(|| self.former_record()));
        records.extend(self.promises.all().into_iter().chain(self.claim_record()));
        let trace = replica.light_trace();
        // Only an operator's tool probes a node outside gossip.
        let light_leader = replica.light_leader().filter(|_| !replica.state.is_following());
        let light_leader = light_leader.and_then(|id| Some((id, self.observers.placement_of(id)?)));
        let is_member = is_member || light_leader.is_some();
        let is_light = trace.is_some();
        records.extend(trace);
        let age = replica.clock.now().as_millis().saturating_sub(current.founded_at());
        let began_empty = history.origin == Origin::Established && !current.is_restored();
        let keep_state = self.census.discovery.borrow().keep_state;
        let reads_store = replica.state.is_following() && self.store.notes.lock().sight.is_some();
        let report = Report {
            is_light,
            ticket: reads_store.then(|| self.store.ticket()),
            has_empty_roll: self.store.permit().attachment().is_some_and(|it| it.roll.is_empty()),
            is_journal_behind: recorder.is_some_and(|it| it.is_behind()),
            knows_new_clusters: true,
            is_new: began_empty && Duration::from_millis(age) < keep_state,
            formation: is_member.then_some(current),
            entering: (!is_member && !is_light && current.is_some()).then_some(current),
            destination: self.destination(),
            left: self.splits.last_left(),
            leader: self.observers.leader().filter(|_| self.has_leader()).or(light_leader),
            is_current: self.is_current(),
            may_vote: replica.local.policy.may_vote,
            is_pinned: self.is_pinned(),
            fork: history.forks.last().copied(),
            dead,
            keeps_journals: recorder.is_some(),
            journal: journal.map(|it| (it.formation().epoch, it.position.index)),
            has_called_back: false,
            history: Some(history),
            records,
            may_bootstrap: self.census.discovery.borrow().may_bootstrap,
        };
        Peer { node: replica.node, placement: replica.placement.clone(), report }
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

    /// Describes this node's former state, if no live node is in the cluster that it moved to.
    ///
    /// The awaited snapshot may then never come. Reporting the old state lets the fleet continue
    /// from it, once the members of that cluster are proven dead.
    pub(super) fn former_record(&self) -> Option<Record> {
        let target = Some(self.replica.links.formation());
        let is_stranded = self.living.lock().iter().all(|other| other.formation != target);
        self.replica.state.awaited_snapshot().filter(|_| is_stranded)?;
        self.census.former_state.lock().clone()
    }

    /// Describes a takeover on this machine as a promise to the process that made it.
    fn claim_record(&self) -> Option<Record> {
        let claim = self.replica.links.host.claim_over(self.replica.links.formation()).ok()??;
        let founder = (claim.by, self.observers.placement_of(claim.by)?);
        Some(promise_record(self.replica.node, founder, claim.next))
    }

    /// Returns the newest stored copy of this member's branch, if it is ahead of the member's log.
    pub(crate) async fn newer_copy(&self) -> Option<Record> {
        self.newer_among(&self.replica.state.recorder.get()?.scan().await)
    }

    fn newer_among(&self, records: &[Record]) -> Option<Record> {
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

    /// Adds the records that release 0.3.0 does not send. With `next`, also requests the peer's
    /// promise to follow that formation.
    pub(super) async fn complete_legacy(
        &self,
        mut peer: Peer,
        next: Option<FormationId>,
    ) -> Option<Peer> {
        let node = peer.node;
        let links = &self.replica.links;
        let report = &mut peer.report;
        if !report.is_legacy() || report.leader.is_some() {
            return Some(peer);
        }
        report.may_bootstrap = report.may_vote;
        let Some(formation) = report.formation else {
            let index = self.census.discovery.borrow().stored.get(&node).copied();
            report.records =
                Vec::from_iter(index.map(|it| Record::legacy(node, 0, FormationId::NONE, it)));
            return Some(peer);
        };
        let call = next.map_or(Call::Survey, |next| Call::Yield { to: self.replica.node, next });
        let link = links.peer(node, &peer.placement);
        let answer = links.call_in(formation, &link, &call, CALL_TIMEOUT).await.ok()?;
        let Answer::Surveyed { last, is_led: false, .. } = answer else { return None };
        let log = last.map(|it| Record::new(node, Kind::Log, report.history(), Position::at(it)));
        let journal =
            |(epoch, index)| Record::legacy(node, 0, FormationId { epoch, ..formation }, index);
        report.records = log.into_iter().chain(report.journal.map(journal)).collect();
        Some(peer)
    }

    /// Returns `true` if this node can prove that `node` has died and lost its memory.
    pub(crate) fn proves_dead(&self, node: NodeId, placement: &Placement) -> bool {
        let host = &self.replica.links.host;
        host.evidence(node) == Evidence::Dead { is_durable: false }
            || self.proofs.is_dead(node)
            || is_same_machine(&self.replica.placement, placement) && host.is_from_other_boot(node)
    }

    /// Probes one node. Returns `None` if it does not reply or runs release 0.2.0.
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

/// Returns `true` if host name and IP address both match. Either alone is often shared or reused.
pub(crate) fn is_same_machine(one: &Placement, other: &Placement) -> bool {
    !one.host.is_empty() && one.host == other.host && one.address.ip() == other.address.ip()
}
