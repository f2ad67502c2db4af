//! Describes a copy of the state by its log position, wherever it is kept, and orders such
//! descriptions, so that a recovery can find the newest copy. It does no I/O.
//!
//! Records are sent and stored as JSON. If a history continued past a record, one of that record's
//! holders took part and has a later record.
//!
//! The *holders* are the voters and learners at the record's position. A *lineage* is everything
//! that descends from one empty start or restored backup, and its *branches* may have diverged.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::ordered::OrdMap;
use serde::{Deserialize, Serialize};

use super::history::{History, Origin};
use super::raft::{LogId, Membership};
use super::roster::SessionPeers;

/// What a record stands for: a copy of the state, or only evidence about one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The state and the log of a running member, in memory or in its data folder.
    Log,
    /// The in-memory state of a node that has left its formation.
    Memory,
    /// A journal or a saved state that a process has left behind.
    Stored { generation: u64 },
    /// No state, only evidence that the history reached this position.
    Trace,
    /// No state, only a promise that lets one node start this formation. `holders` names that node.
    Promise,
    /// No state. Marks a node with a data folder, which may come back after its process exits.
    Durable,
}

/// The report of a cluster that begins empty although there are records of an earlier one.
pub const ALL_LOST: &str = "this cluster has begun empty: an earlier one has left no copy of its state in reach, so its keys and all later writes are lost";

/// Whether the journals of a dead process have every entry that it had applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Completeness {
    /// They have, or the process is alive, or its release does not say.
    #[default]
    Complete,
    /// They had, but the machine went down before they were synced.
    Unsynced,
    /// They have not, and its records may be old too. A full disk does that.
    Behind,
}

impl Completeness {
    fn is_complete(&self) -> bool {
        *self == Self::Complete
    }
}

/// A position in the log of a formation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The term and leader of the last entry. `None` for files from releases up to 0.3.0.
    pub leader: Option<(u64, NodeId)>,
    pub index: u64,
    /// The voters: two sets during a joint configuration, or empty if unknown.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The nodes that may have later entries: the voters, and the learners with a session.
    pub holders: Vec<(NodeId, Placement)>,
}

impl Position {
    pub fn new(last: LogId, members: &Membership, sessions: &SessionPeers) -> Self {
        let is_holder = |node: NodeId| {
            members.voter_ids().any(|voter| voter == node)
                || sessions.values().any(|peer| peer.node == node)
        };
        let holders = members.nodes().filter(|(node, _)| is_holder(**node));
        Self {
            voters: members.get_joint_config().clone(),
            holders: holders.map(|(node, placement)| (*node, placement.clone())).collect(),
            ..Self::at(last)
        }
    }

    pub fn at(last: LogId) -> Self {
        let leader = Some((last.leader_id.term, last.leader_id.node_id));
        Self { leader, index: last.index, ..Self::default() }
    }
}

/// A copy of the state, or the knowledge that one exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The node that wrote the record.
    pub node: NodeId,
    /// Whether the process of `node` has exited.
    pub is_dead: bool,
    pub kind: Kind,
    pub history: History,
    pub position: Position,
    #[serde(default, skip_serializing_if = "Completeness::is_complete")]
    pub completeness: Completeness,
    /// Whether the node has stopped in order, and its journal has its whole log. Any other journal
    /// has only the applied entries.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_closed: bool,
}

impl Record {
    pub const fn new(node: NodeId, kind: Kind, history: History, at: Position) -> Self {
        Self {
            node,
            is_dead: false,
            kind,
            history,
            position: at,
            completeness: Completeness::Complete,
            is_closed: false,
        }
    }

    /// Describes a file of an earlier release. `formation` is `NONE` if the file does not name it.
    pub fn legacy(node: NodeId, generation: u64, formation: FormationId, index: u64) -> Self {
        let history = History::new(formation, Origin::Unknown);
        let kind = Kind::Stored { generation };
        Self::new(node, kind, history, Position { index, ..Position::default() })
    }

    /// Describes the promise of node `by` as a record whose only voter is the founder. A recovery
    /// then waits for the founder, as for any node that may have a newer state.
    pub fn promise(by: NodeId, founder: (NodeId, Placement), next: FormationId) -> Self {
        let voters = vec![BTreeSet::from([founder.0])];
        let position = Position { voters, holders: vec![founder], ..Position::default() };
        Self::new(by, Kind::Promise, History::new(next, Origin::Unknown), position)
    }

    /// Returns this journal as a continuation of `history`, if its release does not name one.
    pub fn continuing(mut self, history: &History) -> Self {
        if self.position.leader.is_none() {
            let epoch = self.formation().epoch.max(history.formation.epoch);
            self.history = history.for_formation(FormationId { epoch, ..history.formation });
        }
        self
    }

    pub const fn formation(&self) -> FormationId {
        self.history.formation
    }

    pub const fn has_state(&self) -> bool {
        matches!(self.kind, Kind::Log | Kind::Memory | Kind::Stored { .. })
    }

    /// Returns `true` if the record marks a position that its history has reached.
    pub const fn has_position(&self) -> bool {
        !matches!(self.kind, Kind::Promise | Kind::Durable)
    }

    pub const fn is_stored(&self) -> bool {
        matches!(self.kind, Kind::Stored { .. })
    }

    /// Returns a text for the operator if this copy, the newest of `records`, may lack acknowledged
    /// writes because a journal is incomplete.
    ///
    /// A voter acknowledges a write once it has applied it, which can be before any other has. So
    /// one incomplete journal is enough, unless every majority has a voter that still runs.
    pub fn possible_loss(&self, records: &[&Self]) -> Option<&'static str> {
        let voters = &self.position.voters;
        let runs = |node: &&NodeId| {
            let is_log = |it: &&Self| it.kind == Kind::Log && it.formation() == self.formation();
            records.iter().any(|it| it.node == **node && is_log(it))
        };
        let is_covered = |set: &BTreeSet<NodeId>| set.iter().filter(runs).count() * 2 >= set.len();
        let is_voter = |node| node == self.node || voters.iter().any(|set| set.contains(&node));
        let is_behind = |it: &&Self| it.completeness == Completeness::Behind && is_voter(it.node);
        if !voters.is_empty() && voters.iter().all(is_covered) {
            None
        } else if records.iter().any(is_behind) {
            Some(
                "the cluster continues from an incomplete copy, and may have lost later writes: a voter ended before it could write its journal. Check the free space in its state folder",
            )
        } else {
            (self.completeness == Completeness::Unsynced).then_some("the cluster continues from a journal that was not synced when its machine went down, and may have lost later writes, of a second at most")
        }
    }

    /// Orders two copies. The greater one is the one to continue with.
    ///
    /// On one branch, the epoch decides, then the term, then the index. Terms of different branches
    /// are unrelated, so there the index decides if one copy may continue the other, and otherwise
    /// the rank of the histories. The order is not transitive: use [`newest`] for more than two.
    pub fn compare(&self, other: &Self) -> Ordering {
        let ours = self.formation();
        let theirs = other.formation();
        let by_index = self.position.index.cmp(&other.position.index);
        if ours.branch() == theirs.branch() {
            // As in Raft, a later term beats a longer log.
            let leaders = self.position.leader.zip(other.position.leader);
            let by_term = leaders.map(|(one, two)| (ours.draw, one).cmp(&(theirs.draw, two)));
            return ours.epoch.cmp(&theirs.epoch).then(by_term.unwrap_or(by_index)).then(by_index);
        }
        let (higher, lower, by_rank) = match self.history.outranks(&other.history) {
            true => (&self.history, &other.history, Ordering::Greater),
            false => (&other.history, &self.history, Ordering::Less),
        };
        // Indexes keep growing across forks and restarts, so a continuation has the higher one.
        let may_continue = ours.lineage == theirs.lineage
            || lower.origin == Origin::Unknown && !higher.replaces(lower)
            || !higher.formation.is_some() && !lower.is_provisional();
        if may_continue { by_index.then(by_rank) } else { by_rank }
    }
}

/// Returns the newest copy.
///
/// [`Record::compare`] is not transitive across branches. So the branches are reduced first, then
/// the lineages, in an order that is the same on every node.
pub fn newest<'a>(records: impl IntoIterator<Item = &'a Record>) -> Option<&'a Record> {
    let mut lineages: OrdMap<_, OrdMap<_, Vec<_>>> = OrdMap::new();
    for record in records {
        let formation = record.formation();
        let branches = lineages.entry(formation.lineage).or_default();
        branches.entry(formation.branch()).or_default().push(record);
    }
    let order = |one: &&Record, other: &&Record| one.compare(other);
    let of_branch = |records: Vec<&'a Record>| records.into_iter().max_by(order);
    let of_lineages = lineages.into_values().map(|it| it.into_values().filter_map(of_branch));
    of_lineages.filter_map(|branches| branches.max_by(order)).max_by(order)
}
