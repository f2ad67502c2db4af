//! Decides what a node does after a restart, the loss of a majority or a split: keep serving, wait,
//! join a running cluster, or restart the cluster from a copy of the state. It does no I/O.
//!
//! `slow_path` asks all living nodes for the records on their machines, and acts on the verdict. A
//! *record* describes a copy of the state, or is evidence that one may exist. It has the formation,
//! the term and index of the last entry, and the holders. A node keeps its record in its machine's
//! folder even if it keeps no copy there. `Record::compare` says which of two copies is newer.
//!
//! The *holders* of a record are the nodes that may have later entries: the voters at that log
//! position, and the learners with a session. A *learner* is a replica that is catching up in order
//! to become a voter.
//!
//! A *provisional* cluster began empty while a seed was silent, and the seeds have not confirmed it
//! yet. Another machine may have the real state. A *pinned* cluster is not provisional, and has a
//! member with a data folder. It does not yield, with the exceptions that [`prevails`] lists.
//! `src/cluster/recovery/mod.rs` defines the other terms.
//!
//! [`decide`] has the rule. Invariant: a history continues on its branch only from its newest copy,
//! and only when every machine that may have a newer one has answered.

pub(crate) mod removal;
pub(crate) mod store;
#[cfg(test)]
mod tests;
mod wait;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_raft::replica::history::{History, Origin};
use quorate_raft::replica::record::{Completeness, Kind, Record, newest};

use self::removal::Removal;
pub(crate) use self::wait::Wait;
use super::destination::Destination;
use super::facts::DnsView;
use super::report::{Report, is_same_machine};

/// A node and its reply to a probe.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    pub(crate) placement: Placement,
    pub(crate) report: Report,
}

/// Everything that the decision depends on.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub(crate) local: Peer,
    pub(crate) others: Vec<Peer>,
    /// The nodes that gossip shows alive.
    pub(crate) living: BTreeSet<NodeId>,
    /// The nodes that kept their state in memory, and are proven dead.
    pub(crate) dead: BTreeSet<NodeId>,
    /// The replicas with a session, if this node is a member, or light and without a copy in reach.
    pub(crate) sessions: Vec<(NodeId, Placement)>,
    /// Live nodes that have records of a cluster but did not reply in time.
    pub(crate) late: Vec<Placement>,
    pub(crate) silent_seeds: Vec<SocketAddr>,
    pub(crate) dns: DnsView,
    /// Whether the operator allows continuing without proof.
    pub(crate) is_forced: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Stay with the current leader.
    Serve,
    Wait(Wait),
    /// Join this cluster, which has a leader.
    Join(History),
    /// Start the next formation on this node.
    Resume(Box<Plan>),
    /// No copy exists. An empty cluster may begin.
    Bootstrap,
}

/// The copy and epoch from which a history continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) copy: Record,
    /// The highest epoch that may have begun.
    pub(crate) epoch: u64,
    /// Whether to start a branch, because the history may have continued elsewhere.
    pub(crate) is_branch: bool,
    /// Set if the plan goes on without holders, because of what DNS shows.
    pub(crate) removal: Option<Removal>,
}

/// Returns what this node should do next.
///
/// A full stop and a lost majority are treated alike. A node without a leader takes the first of
/// these steps that applies:
///
/// 1. It joins a cluster that has a leader, unless a copy replaces that cluster or belongs to a
///    lineage that ranks higher.
/// 2. It waits for each holder of the newest copy, and of any later record. A holder is accounted
///    for if it answers, or if it has ended and its machine answers. No holder is needed if most
///    voters have stopped in order, because their journals then have every acknowledged write.
/// 3. The node with the newest copy continues. It gets a promise from all nodes that answer,
///    decides again on their fresh records, and begins the next epoch as the only voter. If most
///    voters are running, they elect a leader instead.
/// 4. If no node knows of a copy, an empty cluster may begin.
///
/// This is safe because votes move only through the log. If the history continued after a record,
/// one of that record's holders took part, and has a later record. A promise is a record too, whose
/// only holder is the founder. A second founder must therefore ask the first.
///
/// A node without a leader considers the known copies before it joins a running cluster. That
/// cluster may have begun empty while the machines with the state were down, and must then yield to
/// their copy.
pub(crate) fn decide(view: &View) -> Verdict {
    if view.local.report.leader.is_some() {
        return decide_with_leader(view);
    }
    let serving = view.serving();
    if serving.is_none() && !view.late.is_empty() && !view.is_forced {
        return Verdict::Wait(Wait::Machines(view.late.clone()));
    }
    let mut records: Vec<_> = view.records().filter(|it| view.may_enter(&it.history)).collect();
    // Try the lineages in rank order, skipping those without a surviving copy.
    while let Some(top) = newest(records.iter().copied().filter(|it| it.has_position())) {
        let lineage = top.formation().lineage;
        let related: Vec<_> =
            records.extract_if(.., |it| it.formation().lineage == lineage).collect();
        let is_wanted = |copy: &Record| serving.is_none_or(|cluster| view.beats(copy, cluster));
        if !is_wanted(top) {
            continue;
        }
        let copies = view.peers().filter(|it| it.report.leader.is_none()).flat_map(Peer::copies);
        let copy = newest(copies.filter(|it| it.formation().lineage == lineage && is_wanted(it)));
        if copy.is_none() && serving.is_some_and(|cluster| view.has_moved_to(cluster, top)) {
            continue;
        }
        if let Some(verdict) = decide_for_lineage(view, &related, top, copy) {
            return verdict;
        }
    }
    serving.map_or(Verdict::Bootstrap, |cluster| Verdict::Join(cluster.history.clone()))
}

/// Applies `decide` to the first process of a cluster that exists only on this machine. Returns
/// the copy to continue from, `None` for an empty start, or the reason not to start.
///
/// `records` are all that the earlier processes have left. The caller must hold the machine's
/// startup lock and have seen no live member, which proves that there is nobody to wait for.
pub fn decide_alone(mut records: Vec<Record>) -> Result<Option<Record>, String> {
    // A record without a state must not favour a lineage, since no newer copy of it can turn up.
    records.retain(Record::is_stored);
    let report = Report { records, may_vote: true, may_bootstrap: true, ..Report::default() };
    // The node does not exist yet. Its id and address only matter among several nodes.
    let placement = Placement::new("", SocketAddr::from(([0, 0, 0, 0], 0)));
    let view = View {
        local: Peer { node: NodeId::from_random(0), placement, report },
        others: Vec::new(),
        living: BTreeSet::new(),
        dead: BTreeSet::new(),
        sessions: Vec::new(),
        late: Vec::new(),
        silent_seeds: Vec::new(),
        dns: DnsView::default(),
        is_forced: true,
    };
    match decide(&view) {
        Verdict::Resume(plan) => Ok(Some(plan.copy)),
        Verdict::Bootstrap => Ok(None),
        Verdict::Wait(wait) => Err(wait.to_string()),
        Verdict::Serve | Verdict::Join(_) => Err("the cluster is running".to_owned()),
    }
}

/// Decides for a node that has a leader. It keeps serving, unless another running cluster prevails,
/// or its own is provisional and a better copy has turned up.
fn decide_with_leader(view: &View) -> Verdict {
    let ours = &view.local.report;
    let history = &view.local.report.history;
    if let Some(other) = view.serving().filter(|other| prevails(other, ours)) {
        return Verdict::Join(other.history.clone());
    }
    let has_better = |peer: &&Peer| {
        peer.report.formation != ours.formation && peer.copies().any(|it| view.beats(it, ours))
    };
    match view.others.iter().find(has_better) {
        Some(peer) if history.is_provisional() => {
            Verdict::Wait(Wait::Outranked(peer.placement.clone()))
        }
        Some(_) | None => Verdict::Serve,
    }
}

/// Returns whether `other` yields to `one`, when both have a leader.
///
/// The first of these rules that tells them apart decides. `src/raft/replica/history.rs` has the
/// ranks.
///
/// 1. A later formation of the same branch *replaces* an earlier one, and so does a backup that was
///    restored after the other cluster began. The replaced state is obsolete, and is not merged.
/// 2. A *pinned* cluster, which is usually one with a data folder, does not yield. The exception is
///    a lineage that began empty less than ten minutes ago. It still yields to an earlier lineage,
///    because it may have begun only because the machines with the state were down.
/// 3. A *provisional* cluster, which began empty while a seed was silent, yields to another lineage
///    that is not provisional. Its nodes stop being ready as soon as they know of that lineage.
/// 4. The younger lineage yields. Within a lineage, the side that has branched off more often
///    yields, and then the one with fewer survivors.
///
/// If neither side may yield, all nodes report the split, and an operator must choose.
fn prevails(one: &Report, other: &Report) -> bool {
    let first = &one.history;
    let second = &other.history;
    let is_replaced = first.replaces(second) || second.replaces(first);
    if one.formation == other.formation {
        false
    } else if !is_replaced && (one.resists(second) || other.resists(first)) {
        !other.resists(first)
    } else {
        first.outranks(second)
    }
}

/// Decides how a lineage continues. `top` is its newest record, and `copy` its newest state.
/// Returns `None` if no state of it is left.
///
/// The node waits for each holder that may have later entries, because continuing without them
/// could lose acknowledged writes.
///
/// In these cases the history may have continued elsewhere. The node then begins a new branch, so
/// that a state that turns up later is merged instead of discarded. A pinned cluster never does so,
/// and waits for an operator.
///
/// | case | the node first waits |
/// |---|---|
/// | Half of the voters have lost their records or could not write them, or a record is newer than every copy, as when disks are lost. | for every replica with a session, and for every seed |
/// | A holder stays away, and `lost_majority` is `continue`. | for `lost_majority_after` |
/// | DNS has dropped the silent holders; see `removal.rs`. | for 2 s of such answers |
///
/// `quorate recover` skips the wait and stays on the branch, so it replaces what the missing
/// machines have.
///
/// No timer ends a wait, because time shows nothing about the missing machine's data. The price is
/// that a supervisor which starts machines one by one can stall after a crash of all voters. A
/// majority would be enough then too if journals recorded entries before they are applied.
fn decide_for_lineage(
    view: &View,
    records: &[&Record],
    top: &Record,
    copy: Option<&Record>,
) -> Option<Verdict> {
    let base = copy.unwrap_or(top);
    if view.can_elect(base) {
        return Some(Verdict::Wait(Wait::Election));
    }
    // If the history continued past `base`, a holder of one of these records took part.
    let frontier: Vec<_> =
        records.iter().copied().filter(|it| view.may_be_ahead(it, base)).collect();
    let mut missing = missing_holders(view, &frontier);
    let destinations = view.destinations_beside(base);
    let unseen: Vec<_> = destinations.iter().filter(|it| !it.is_described_by(&frontier)).collect();
    let members = unseen.iter().flat_map(|it| &it.members);
    missing.extend(members.filter(|it| !view.accounts_for(it, Kind::Log)).cloned());
    // Where copies or records were destroyed, any other node may have the newest state.
    let is_in_doubt =
        top.compare(base).is_gt() || !unseen.is_empty() || has_lost_records(&frontier, records);
    if !is_in_doubt && copy.is_some() {
        missing.retain(|node, placement| !view.is_displaced(*node, placement));
    }
    let is_running = !destinations.is_empty() || records.iter().any(|it| view.is_live(it));
    if !is_in_doubt && !is_running && has_closed_majority(base, &frontier, records) {
        missing.retain(|node, _| view.holds_its_lock(*node));
    }
    // After a full stop, a container may return at another address, with its journal.
    let removal =
        copy.filter(|_| is_running).and_then(|it| removal::judge(view, it, &frontier, &missing));
    if is_in_doubt && missing.is_empty() {
        missing
            .extend(view.sessions.iter().filter(|it| !view.accounts_for(it, Kind::Log)).cloned());
    }
    let wait = if let Some(removal) = &removal {
        removal.clone().err()
    } else if !missing.is_empty() {
        Some(Wait::Machines(missing.into_values().collect()))
    } else if is_in_doubt && view.local.report.keeps_journals && !view.silent_seeds.is_empty() {
        Some(Wait::Seeds(view.silent_seeds.clone()))
    } else {
        None
    };
    let removal = removal.and_then(Result::ok);
    let is_branch = is_in_doubt || wait.is_some() || removal.is_some();
    if is_branch && view.local.report.is_pinned {
        return Some(Verdict::Wait(wait.unwrap_or(Wait::Operator)));
    }
    if let Some(wait) = wait.filter(|_| !view.is_forced) {
        return Some(Verdict::Wait(wait));
    }
    let (owner, copy) = view.owner_of(copy?)?;
    Some(if !view.peers().any(|it| it.may_lead(is_running)) {
        Verdict::Wait(Wait::Voter)
    } else if owner.node != view.local.node {
        let node = owner.node;
        let placement = owner.placement.clone();
        Verdict::Wait(Wait::Owner { node, placement, is_stored: copy.is_stored() })
    } else {
        let epoch = highest_epoch(base, &frontier, &unseen);
        debug_assert!(
            is_branch || top.compare(base).is_le(),
            "only the newest copy may continue its branch"
        );
        Verdict::Resume(Box::new(Plan { copy: copy.clone(), epoch, is_branch, removal }))
    })
}

/// Returns the highest epoch that may have begun since `base`.
fn highest_epoch(base: &Record, frontier: &[&Record], unseen: &[&&Destination]) -> u64 {
    let lost = unseen.iter().map(|it| it.formation).filter(|it| it.follows(base.formation()));
    let begun = frontier.iter().map(|it| it.formation()).chain(lost);
    begun.map(|it| it.epoch).max().unwrap_or_default()
}

/// Returns the holders of the `frontier` records that no machine accounts for.
fn missing_holders(view: &View, frontier: &[&Record]) -> OrdMap<NodeId, Placement> {
    let mut missing = OrdMap::new();
    for record in frontier {
        let holders = record.position.holders.iter();
        let kind = if view.is_live(record) { Kind::Log } else { record.kind };
        missing.extend(holders.filter(|it| !view.accounts_for(it, kind)).cloned());
    }
    missing
}

/// Returns `true` if most voters of `base`, the newest copy, have left their whole logs, and no
/// record shows a later formation.
///
/// Each committed entry is in one of those logs, so `base` has it, as would a leader that these
/// voters elect. A formation that began without the missing holders needed the promise of one of
/// these machines, and that promise would be in the `frontier`. Only `quorate recover` needs none:
/// its operator has declared these machines gone.
fn has_closed_majority(base: &Record, frontier: &[&Record], records: &[&Record]) -> bool {
    let formation = base.formation();
    let is_closed = |node: &&NodeId| {
        let is_log = |it: &&Record| it.is_closed && it.is_stored() && it.formation() == formation;
        records.iter().any(|it| it.node == **node && is_log(it))
    };
    let is_covered = |set: &BTreeSet<NodeId>| set.iter().filter(is_closed).count() > set.len() / 2;
    base.is_stored()
        && frontier.iter().all(|it| it.has_position() && it.formation() == formation)
        && !base.position.voters.is_empty()
        && base.position.voters.iter().all(is_covered)
}

/// Returns `true` if at least half the voters of a `frontier` record have left no record, or could
/// not write their last ones. The votes may then have moved without a trace.
fn has_lost_records(frontier: &[&Record], records: &[&Record]) -> bool {
    let is_lost = |record: &Record, voters: &BTreeSet<NodeId>| {
        let counts = |it: &Record| {
            record.kind == Kind::Promise
                || it.has_position() && it.formation().branch() == record.formation().branch()
        };
        let is_last = |it: &Record| counts(it) && it.completeness != Completeness::Behind;
        let is_known = |node: &&NodeId| records.iter().any(|it| it.node == **node && is_last(it));
        voters.iter().filter(is_known).count() <= voters.len() / 2
    };
    // Release 0.3.0 lists no voters in journals or in the last node's saved state.
    frontier.iter().all(|it| it.position.voters.is_empty() && it.formation().is_some())
        || frontier.iter().any(|record| record.position.voters.iter().any(|it| is_lost(record, it)))
}

impl Report {
    /// Returns `true` if this node's cluster does not yield to `other`, whatever their ranks.
    ///
    /// A new cluster may have begun empty only because the machines with the state were down. So
    /// it yields to an earlier lineage even if it is pinned, or that state would become conflicts.
    fn resists(&self, other: &History) -> bool {
        let ours = &self.history;
        let is_earlier = other.formation.lineage != ours.formation.lineage && other.outranks(ours);
        self.is_pinned && !(self.is_new && is_earlier)
    }
}

impl Peer {
    const fn may_lead(&self, is_cluster_running: bool) -> bool {
        if is_cluster_running { self.report.may_vote } else { self.report.may_bootstrap }
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.report.records.iter()
    }

    fn copies(&self) -> impl Iterator<Item = &Record> {
        self.records().filter(|it| it.has_state())
    }
}

impl View {
    pub(crate) fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.others.iter().chain([&self.local])
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        self.peers().flat_map(Peer::records)
    }

    /// Returns the nodes that have replied, with this one.
    pub(crate) fn present(&self) -> BTreeSet<NodeId> {
        self.peers().map(|peer| peer.node).collect()
    }

    fn has_replied(&self, node: NodeId) -> bool {
        self.peers().any(|it| it.node == node)
    }

    /// Returns `true` if `record` is the memory of a running node. Its cluster may then be serving
    /// behind a cut, whereas a file may be all that is left after a full stop.
    fn is_live(&self, record: &Record) -> bool {
        matches!(record.kind, Kind::Log | Kind::Memory)
            || record.kind == Kind::Trace
                && self.peers().any(|peer| peer.node == record.node && peer.report.is_light)
    }

    /// Returns `true` if the machine of `node` reports that its process has not exited.
    fn holds_its_lock(&self, node: NodeId) -> bool {
        let mut records = self.records().filter(|it| it.node == node);
        records
            .any(|it| !it.is_dead && matches!(it.kind, Kind::Trace | Kind::Promise | Kind::Durable))
    }

    /// Returns the formations that nodes are moving to, and that may be serving in place of `base`.
    ///
    /// An unrelated cluster does not count if it would have to yield to `base`, unless the node has
    /// left the lineage of `base` for it.
    fn destinations_beside(&self, base: &Record) -> Vec<&Destination> {
        let is_related = |it: &FormationId| it.lineage == base.formation().lineage;
        let reports = self.peers().map(|it| &it.report);
        let destinations = reports.filter_map(|report| {
            report.destination.as_ref().filter(|it| {
                is_related(&it.formation)
                    || report.left.iter().any(is_related)
                    || !base.history.outranks(&report.history)
            })
        });
        destinations.collect()
    }

    /// Returns every formation that may have begun, according to the peers.
    pub(crate) fn formations(&self) -> impl Iterator<Item = FormationId> {
        let destinations = self.peers().filter_map(|it| it.report.destination.as_ref());
        self.records().map(Record::formation).chain(destinations.map(|it| it.formation))
    }

    /// Returns `true` if this node may join `history`. A pinned node leaves its branch only for a
    /// history that replaces it.
    fn may_enter(&self, history: &History) -> bool {
        let ours = &self.local.report.history;
        !self.local.report.is_pinned
            || history.formation.branch() == ours.formation.branch()
            || history.replaces(ours)
    }

    /// Returns a member's report of the highest-ranked cluster that has a leader.
    fn serving(&self) -> Option<&Report> {
        let reports = self.others.iter().map(|it| &it.report);
        let ours = &self.local.report;
        let may_join = |it: &Report| self.may_enter(&it.history) || !ours.resists(&it.history);
        let serving = reports.filter(|it| it.leader.is_some() && may_join(it));
        serving.reduce(|best, it| if prevails(it, best) { it } else { best })
    }

    /// Returns whether a cluster with a leader has to yield to a copy without one.
    fn beats(&self, copy: &Record, cluster: &Report) -> bool {
        let history = &cluster.history;
        let may_yield = match history.origin {
            Origin::Provisional => true,
            // A cluster that has served for long has the newer data. The copy is merged into it.
            Origin::Established => cluster.is_new && !cluster.resists(&copy.history),
            Origin::Unknown => false,
        };
        let is_related = copy.formation().lineage == history.formation.lineage;
        copy.history.replaces(history) || may_yield && !is_related && copy.history.outranks(history)
    }

    /// Returns `true` if a member of `cluster` has come from the lineage of `record`.
    ///
    /// That happens when an operator recovers without any copy. The other nodes must then stop
    /// waiting for the dead replicas too. If one of those returns, `cluster` yields to it.
    fn has_moved_to(&self, cluster: &Report, record: &Record) -> bool {
        let lineage = record.formation().lineage;
        let members = self.others.iter().filter(|it| it.report.formation == cluster.formation);
        cluster.history.formation.lineage != lineage
            && members.flat_map(|it| &it.report.left).any(|left| left.lineage == lineage)
    }

    /// Returns `true` if enough voters of the formation of `copy` are running to elect a leader.
    fn can_elect(&self, copy: &Record) -> bool {
        let is_log = |it: &&Record| {
            let ours = it.formation();
            let other = copy.formation();
            it.kind == Kind::Log && ours.branch() == other.branch() && ours.epoch == other.epoch
        };
        let logs: Vec<_> = self.records().filter(is_log).collect();
        let last = newest(logs.iter().copied().filter(|it| !it.position.voters.is_empty()));
        let Some(last) = last else { return false };
        let runs = |node: &&NodeId| {
            logs.iter().any(|it| it.node == **node && it.formation() == last.formation())
                || self
                    .peers()
                    .any(|it| it.node == **node && it.report.entering == Some(last.formation()))
        };
        last.position.voters.iter().all(|set| set.iter().filter(runs).count() > set.len() / 2)
    }

    /// Returns `true` if the holders of `record` may have newer state than `base`.
    fn may_be_ahead(&self, record: &Record, base: &Record) -> bool {
        let is_later = record.formation().epoch > base.formation().epoch;
        if record.kind == Kind::Promise {
            // A promise lists only the node that wanted to start the formation. If that node has
            // replied, its own records show whether it did.
            return is_later
                && !record.position.holders.iter().all(|(it, _)| self.has_replied(*it));
        }
        // A file of release 0.3.0 or earlier lists no holders, so use those of older records.
        is_later || record.compare(base).is_ge() || base.position.voters.is_empty()
    }

    /// Returns `true` if a holder has replied, or is dead and its machine has reported any copy
    /// that it left. `kind` is the kind of the record that lists the holder.
    fn accounts_for(&self, (node, placement): &(NodeId, Placement), kind: Kind) -> bool {
        if self.has_replied(*node) {
            return true;
        }
        // A data folder can only be reported by its own node.
        if self.records().any(|it| it.node == *node && it.kind == Kind::Durable) {
            return false;
        }
        if let Some(is_dead) =
            self.records().filter(|it| it.node == *node).map(|it| it.is_dead).min()
        {
            return is_dead;
        }
        let is_back = self.peers().any(|it| is_same_machine(&it.placement, placement));
        if self.dead.contains(node) {
            // The holder may have left a journal, which only its machine can report.
            return is_back || !self.peers().any(|it| it.report.keeps_journals);
        }
        // After a full stop, or on joining a halted fleet, the holder's boot id is unknown, so a
        // reboot cannot prove its death.
        let are_all_new = self.local.report.keeps_journals
            && self.local.report.destination.is_none()
            && self.peers().all(|it| !it.report.is_current && !it.report.is_light);
        is_back && (kind != Kind::Log || are_all_new) && !self.living.contains(node)
    }

    /// Returns `true` if a holder has left no record and another process has its port, while no
    /// replica is left that could prove its death. The caller then stops waiting for it.
    fn is_displaced(&self, node: NodeId, placement: &Placement) -> bool {
        let has_its_port = |it: &Peer| {
            is_same_machine(&it.placement, placement) && it.placement.address == placement.address
        };
        self.local.report.keeps_journals
            && self.peers().all(|it| !it.report.is_current)
            && !self.living.contains(&node)
            && self.records().all(|it| it.node != node)
            && self.peers().any(has_its_port)
    }

    /// Chooses the node that continues, among those with `copy` or an equal one.
    ///
    /// The lowest id breaks a tie, so nodes with the same reports choose the same owner.
    fn owner_of(&self, copy: &Record) -> Option<(&Peer, &Record)> {
        let peers = self.peers().filter(|it| it.report.leader.is_none());
        let copies = peers.flat_map(|peer| peer.copies().map(move |it| (peer, it)));
        copies.filter(|(_, it)| it.compare(copy).is_eq()).max_by_key(|(peer, it)| {
            (peer.report.may_vote, it.kind == Kind::Log, peer.report.is_current, Reverse(peer.node))
        })
    }
}
