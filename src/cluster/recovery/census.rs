//! The task that probes the live nodes and acts on the verdict of `decision`.
//!
//! Invariant: no probes are sent while the fleet is a single cluster with a leader, or on its very
//! first start.
//!
//! Each round (a census) asks the nodes which cluster they are in, and which copies of the state
//! their machines have. A lineage is everything that descends from one empty start or one restored
//! backup.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::decision::{Peer, Verdict, View, Wait, decide};
use super::destination::Destination;
use super::formation::Candidate;
use super::shared::Recovery;
use super::take::Attempt;
use super::{proof, resume, split};
use crate::base::ids::{FormationId, NodeId};
use crate::base::ordered::OrdMap;
use crate::base::time::{beat, timeouts};
use crate::raft::replica::record::{Kind, Record};

/// Pause after a round, per node probed. Bounds the probe rate in a large fleet.
const PAUSE_PER_PROBE: Duration = Duration::from_millis(20);
/// Delay, per live node, between losing the leader and the first round. Every node probes every
/// other, and in a large fleet that load would starve the election.
const DELAY_PER_NODE: Duration = Duration::from_millis(80);

/// Discovery results from the seeds and from gossip.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiscoveryState {
    /// Whether each seed has answered, or has long been silent.
    pub(crate) is_settled: bool,
    pub(crate) silent_seeds: Vec<SocketAddr>,
    /// Whether every seed resolves, and every address answers without naming a leader.
    pub(crate) do_seeds_answer: bool,
    /// Nodes without a cluster whose machines have a record of one, with the gossiped index.
    pub(crate) stored: OrdMap<NodeId, u64>,
    /// Whether any node, this one included, has gossiped a record of a cluster.
    pub(crate) has_seen_record: bool,
    pub(crate) keep_state: Duration,
    /// How long earlier processes of this machine have waited.
    pub(crate) waited: Duration,
    pub(crate) may_bootstrap: bool,
}

/// The inputs and the result of the probing rounds, shared with the other tasks.
#[derive(Debug, Default)]
pub(crate) struct Census {
    pub(crate) discovery: watch::Sender<DiscoveryState>,
    /// Wakes the node's search for a cluster, which sleeps while [`Recovery::is_at_rest`].
    pub(crate) disturbed: Notify,
    /// The last verdict, and when it was first reached.
    verdict: Mutex<Option<(Verdict, Instant)>>,
    /// This node's provisional formation, once it has met the fleet that it must yield to. Unlike
    /// the verdict, this outlasts the elections that follow when its leader yields first.
    yielding: Mutex<Option<FormationId>>,
    leaderless_since: Mutex<Option<Instant>>,
    /// The state that this node had when it last left a formation.
    pub(super) former_state: Mutex<Option<Record>>,
    /// The formation for which this node has left `former_state`.
    pub(super) destination: Mutex<Destination>,
    /// Whether the last verdict took `former_state` into account.
    saw_former_state: AtomicBool,
    /// Whether the only voter must not elect itself yet.
    pub(crate) holds_election: AtomicBool,
    /// Set when this node has continued with a state that may be old.
    pub(crate) warning: Mutex<Option<String>>,
}

impl Census {
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        self.verdict.lock().as_ref().map(|(verdict, _)| verdict.clone())
    }

    pub(super) fn clear_verdict(&self) {
        *self.verdict.lock() = None;
    }

    pub(crate) fn wait(&self) -> Option<Wait> {
        if let Verdict::Wait(wait) = self.verdict()? { Some(wait) } else { None }
    }

    pub(crate) fn outranked_reason(&self) -> Option<String> {
        self.wait().filter(|it| matches!(it, Wait::Outranked(_))).map(|wait| wait.to_string())
    }

    /// Returns `true` if this node may support a bootstrap by the node `founder`.
    ///
    /// It may not while it waits for an existing state or resumes from one, because an empty
    /// cluster would compete with that state. The owner of the newest copy is exempt, because
    /// release 0.3.0 resumes from a stored copy by way of a bootstrap.
    pub(crate) fn allows_bootstrap(&self, founder: NodeId) -> bool {
        match self.verdict() {
            Some(Verdict::Wait(Wait::Owner { node, .. })) => node == founder,
            Some(Verdict::Wait(_) | Verdict::Resume(_)) => false,
            Some(Verdict::Serve | Verdict::Join(_) | Verdict::Bootstrap) | None => true,
        }
    }

    /// Updates and returns how long this node has been without a leader.
    pub(super) fn leaderless_for(&self, has_leader: bool) -> Duration {
        let mut since = self.leaderless_since.lock();
        *since = (!has_leader).then(|| since.unwrap_or_else(Instant::now));
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Stores a verdict, and returns how long it has been unchanged.
    pub(super) fn set_verdict(&self, verdict: &Verdict) -> Duration {
        let mut last = self.verdict.lock();
        last.take_if(|(last, _)| last != verdict);
        last.get_or_insert_with(|| (verdict.clone(), Instant::now())).1.elapsed()
    }
}

/// Probes, decides and acts in rounds, until the node is dropped.
pub(crate) async fn run(shared: Arc<Recovery>) {
    loop {
        let is_member = shared.replica.is_member();
        beat::next(if is_member { timeouts::IDLE_INTERVAL } else { timeouts::POLL_INTERVAL }).await;
        let Some(targets) = targets(&shared) else {
            shared.census.clear_verdict();
            if shared.has_leader() {
                *shared.census.yielding.lock() = None;
            }
            continue;
        };
        let mut view = gather(&shared, &targets).await;
        let verdict = match Attempt::new(&shared) {
            None => Some(decide(&view)),
            Some(with_store) => Box::pin(with_store.step(&mut view)).await,
        };
        let Some(verdict) = verdict else { continue };
        debug_assert!(
            view.local.report.leader.is_none()
                || !matches!(verdict, Verdict::Resume(_) | Verdict::Bootstrap),
            "a node with a leader must not begin another cluster"
        );
        let age = shared.census.set_verdict(&verdict);
        let ours = view.local.report.history();
        let has_met_fleet = matches!(&verdict, Verdict::Join(other) if !other.is_provisional() && other.formation != ours.formation);
        // A probe without an answer does not show that the fleet has gone.
        if has_met_fleet || view.others.len() == targets.len() {
            *shared.census.yielding.lock() =
                (ours.is_provisional() && has_met_fleet).then_some(ours.formation);
        }
        let saw_former = view.local.report.records.iter().any(|it| it.kind == Kind::Memory);
        shared.census.saw_former_state.store(saw_former, Ordering::SeqCst);
        match verdict {
            Verdict::Join(cluster) => split::join(&shared, &view, &cluster, age).await,
            Verdict::Resume(plan) => resume::attempt(&shared, view, &plan, age).await,
            Verdict::Serve | Verdict::Wait(_) | Verdict::Bootstrap => {}
        }
        let count = u32::try_from(targets.len()).unwrap_or(u32::MAX);
        tokio::time::sleep(shared.replica.stretched(PAUSE_PER_PROBE.saturating_mul(count))).await;
    }
}

/// Returns the nodes to ask, or `None` if there is nothing to decide.
///
/// A node with a leader asks only nodes that may belong to a competing cluster. An empty list still
/// leads to a verdict, which is how a first start reaches `Verdict::Bootstrap`.
fn targets(shared: &Recovery) -> Option<Vec<Candidate>> {
    let replica = &shared.replica;
    let has_leader = shared.has_leader();
    let history = replica.links.history();
    let leaderless = shared.census.leaderless_for(has_leader);
    let living = || shared.living.lock().clone();
    if has_leader {
        shared.promises.clear_lineage(replica);
        let is_rival = |other: &&Candidate| match other.formation {
            Some(id) => id != history.formation && !history.formation.succeeds(id),
            None => history.is_provisional(),
        };
        let rivals: Vec<_> = shared.living.lock().iter().filter(is_rival).cloned().collect();
        return (!rivals.is_empty()).then_some(rivals);
    }
    if replica.light_leader().is_some() {
        // A promoted node is fetching its copy.
        shared.census.leaderless_for(true);
        return None;
    }
    if replica.has_entries() {
        // Give an ordinary election time to finish first.
        let count = u32::try_from(shared.living.lock().len()).unwrap_or(u32::MAX);
        let delay = DELAY_PER_NODE.saturating_mul(count).max(timeouts::IDLE_INTERVAL);
        let voters = replica.voters();
        let is_voter =
            |it: &&Candidate| voters.contains(&it.node) && it.formation == Some(history.formation);
        let alive =
            shared.living.lock().iter().filter(is_voter).count() + usize::from(replica.votes());
        // If most voters live, they are probably only busy.
        let delay =
            if alive > voters.len() / 2 { delay.saturating_mul(replica.pace()) } else { delay };
        return (leaderless >= replica.stretched(delay)).then(living);
    }
    let is_remembered = replica.state.awaited_snapshot().is_some()
        || shared.store.address().is_some()
        || !shared.machine_records().is_empty()
        || !shared.census.discovery.borrow().stored.is_empty();
    Some(if is_remembered { living() } else { Vec::new() })
}

/// Probes `targets` and builds the input of `decide`.
pub(crate) async fn gather(shared: &Recovery, targets: &[Candidate]) -> View {
    let replica = &shared.replica;
    let suspects = proof::suspects(shared);
    let ask = async |other: &Candidate| {
        let node = other.node;
        let placement = other.placement.clone();
        let report = shared.probe((node, &placement), &suspects).await?;
        shared.complete_legacy(Peer { node, placement, report }, None).await
    };
    let others: Vec<_> = join_all(targets.iter().map(ask)).await.into_iter().flatten().collect();
    let local = shared.local_peer(&suspects).await;
    let mut dead = shared.proofs.update(replica, &suspects, others.iter().chain([&local]));
    // A peer also names dead nodes that it waits for, and that this node may never have met.
    dead.extend(others.iter().flat_map(|it| &it.report.dead));
    let discovery = shared.census.discovery.borrow().clone();
    let is_member = replica.is_member();
    let waited = shared.census.leaderless_for(shared.has_leader());
    // A member does not count the time in which it was stalled.
    let silence = if is_member { shared.loss.silence_so_far() } else { waited };
    let living = shared.living.lock().iter().map(|other| other.node).collect();
    let is_late = |it: &&Candidate| {
        discovery.stored.contains_key(&it.node) && others.iter().all(|peer| peer.node != it.node)
    };
    // Light nodes without any copy have nothing to continue with.
    let reports = || others.iter().chain([&local]).map(|it| &it.report);
    let may_force = !reports().any(|it| it.is_light)
        || reports().flat_map(|it| &it.records).any(Record::has_state);
    // Before an empty start, a light node waits for the observers too. Its trace omits them.
    let may_begin_empty = local.report.is_light && !may_force && shared.store.setting().is_none();
    let late = targets.iter().filter(is_late).map(|it| it.placement.clone()).collect();
    View {
        local,
        others,
        living,
        dead,
        sessions: shared
            .requests
            .members()
            .into_iter()
            .filter(|_| is_member || may_begin_empty)
            .collect(),
        silent_seeds: discovery.silent_seeds,
        late,
        is_expired: waited.saturating_add(discovery.waited) >= discovery.keep_state,
        is_forced: may_force
            && replica.local.policy.continue_after.is_some_and(|after| silence >= after),
    }
}

impl Recovery {
    /// Returns `true` if this node is in an established cluster with a leader, knows of no other
    /// cluster, and has nothing to merge or report. Nothing then needs to be decided.
    pub(crate) fn is_at_rest(&self) -> bool {
        let formation = self.replica.links.formation();
        self.has_leader()
            && self.splits.knows_history_of(formation)
            && !self.splits.is_merging()
            && !self.replica.links.history().is_provisional()
            && self.census.warning.lock().is_none()
            && self.living.lock().iter().all(|other| other.formation == Some(formation))
    }

    /// Returns why this replica, and so its light nodes, should get no clients.
    pub(crate) fn halt_reason(&self) -> Option<String> {
        let reason = self.loss.reason().or_else(|| self.store.halt_reason());
        reason.or_else(|| self.census.outranked_reason()).or_else(|| {
            // Its nodes yield one by one. Clients would see the state on some, and none on the rest.
            let yielding = (*self.census.yielding.lock())?;
            let text = "this cluster began empty, and is joining the one with the fleet's state";
            self.replica.links.is_formation(yielding).then(|| text.to_owned())
        })
    }

    /// Returns the records that other processes have on this machine.
    pub(crate) fn machine_records(&self) -> Vec<Record> {
        let mut records =
            self.replica.state.recorder.get().map_or_else(Vec::new, |it| it.records());
        records.retain(Record::has_position);
        records
    }

    /// Returns whether this node has dropped its log, and still has that state in memory, or is
    /// a light node whose state may still exist.
    pub(crate) fn has_left_state(&self) -> bool {
        let is_unsure =
            self.replica.state.is_light() && self.census.verdict() != Some(Verdict::Bootstrap);
        is_unsure || self.is_moving()
    }

    /// Returns `true` if this node, which has no cluster, may join `formation` through `member`.
    ///
    /// It may join at once if all its records are of that formation or its predecessors. Any other
    /// record may stand for a newer state, so the node then waits for a verdict to join.
    pub(super) fn may_join(&self, member: &Candidate, formation: FormationId) -> bool {
        let is_covered =
            |it: &Record| it.formation() == formation || formation.succeeds(it.formation());
        let former = self.former_record();
        // A verdict from before this node left its formation may have overlooked that state.
        let is_informed = former.is_none() || self.census.saw_former_state.load(Ordering::SeqCst);
        let verdict = self.census.verdict().filter(|_| is_informed);
        // Release 0.2.0 answers no probe, and never yields.
        self.replica.links.peers.traits(member.node).is_none()
            || matches!(verdict, Some(Verdict::Join(it)) if it.formation == formation)
            || self
                .machine_records()
                .iter()
                .chain(&former)
                .chain(&self.replica.light_trace())
                .all(is_covered)
    }
}
