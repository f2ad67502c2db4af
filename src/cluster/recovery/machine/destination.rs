//! Remembers which cluster a node is moving to, between dropping its old log and receiving that
//! cluster's snapshot.
//!
//! In that time nothing else on the node names the new cluster, and gossip forgets its members
//! during a partition. A recovery could then overlook it, and continue from an older state.
//! Invariant: the node keeps reporting those members, so that `decision` waits for them.
//!
//! Until the snapshot arrives, the node also keeps its former state. If it is cut off meanwhile, it
//! waits for those members and for the holders of its former state, as a member would. If they are
//! proven dead and have left no copy, the former state continues on a new branch. That state ends
//! with the last entry that the node had applied, so the node reports that later writes may be lost.
//!
//! A member that has left without a record cannot be proven dead, so a wait for it needs
//! `quorate recover`. The list of members is only in memory, and after a restart the rules for a
//! full stop apply.

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_raft::replica::record::Record;
use serde::{Deserialize, Serialize};

use super::facts::Candidate;

/// Maximum number of members that a node remembers.
const MEMBERS_MAX: usize = 64;

/// A formation that has begun, and the nodes that were seen in it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Destination {
    pub(crate) formation: FormationId,
    pub(crate) members: Vec<(NodeId, Placement)>,
}

impl Destination {
    /// Returns `formation` with those of `others` that are in it.
    pub(crate) fn new(formation: FormationId, others: &[Candidate]) -> Self {
        let mut destination = Self { formation, members: Vec::new() };
        destination.add_members(others);
        destination
    }

    /// Returns `true` if one of `records` names the holders of this formation or of a successor.
    /// They are then awaited instead of `members`, some of which may have left since.
    pub(super) fn is_described_by(&self, records: &[&Record]) -> bool {
        let known = records.iter().filter(|it| it.has_position() && !it.position.voters.is_empty());
        known.map(|it| it.formation()).any(|it| it == self.formation || it.succeeds(self.formation))
    }

    /// Adds those of `others` that are in this formation.
    pub(super) fn add_members(&mut self, others: &[Candidate]) {
        for other in others.iter().filter(|it| it.formation == Some(self.formation)) {
            let is_known = self.members.iter().any(|(node, _)| *node == other.node);
            if !is_known && self.members.len() < MEMBERS_MAX {
                self.members.push((other.node, other.placement.clone()));
            }
        }
    }
}
