//! The identity of a cluster's history, and how two histories relate. Pure.
//!
//! A history keeps its identity when all nodes restart, which distinguishes an older copy from a
//! diverged one. Invariant: `a.replaces(b)` and `b.replaces(a)` are never both true.
//!
//! A *lineage* is everything that descends from one empty start or restored backup. Each recovery
//! begins a new *formation* of it, with a higher epoch. If the old formation may have continued
//! elsewhere, the new one also begins a *branch*, whose writes can diverge from its parent's.
//!
//! When two clusters meet, a fixed rank decides which one yields. Their size or load would change
//! while they compare them, and both could then yield. The price is that an old cluster of one node
//! beats a young one of thirty. `src/cluster/recovery/machine/decision` has the full rules.

use quorate_base::ids::{Branch, FormationId};
use serde::{Deserialize, Serialize};

/// How many forks a history remembers. The oldest are dropped.
const FORKS_MAX: usize = 16;

/// How a lineage began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// Bootstrapped while a seed was silent, so the fleet may have another state.
    Provisional,
    /// Confirmed by the seeds, or restored from a backup.
    Established,
    /// May continue another lineage: releases up to 0.3.0 began a new one after each full stop.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The point where a branch left its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    pub(crate) parent: Branch,
    /// The last revision of the keyspace that both share.
    pub(crate) revision: u64,
}

/// A formation and its ancestry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub formation: FormationId,
    pub origin: Origin,
    /// The forks that lead to the formation's branch, oldest first.
    pub forks: Vec<Fork>,
}

impl History {
    pub const fn new(formation: FormationId, origin: Origin) -> Self {
        Self { formation, origin, forks: Vec::new() }
    }

    /// Returns the history of `formation`, keeping as much of this ancestry as applies to it.
    pub fn for_formation(&self, formation: FormationId) -> Self {
        if formation.branch() == self.formation.branch() {
            return Self { formation, ..self.clone() };
        }
        let is_related = formation.lineage == self.formation.lineage;
        Self::new(formation, if is_related { self.origin } else { Origin::Unknown })
    }

    /// Returns the history of `next`, which begins with this history's state at `revision`.
    pub fn continued_as(&self, next: FormationId, revision: u64) -> Self {
        let mut history = self.for_formation(next);
        let parent = self.formation.branch();
        if next.follows(self.formation) && next.branch() != parent {
            let kept = self.forks.iter().rev().take(FORKS_MAX - 1).rev().copied();
            history.forks = kept.chain([Fork { parent, revision }]).collect();
        }
        history
    }

    pub fn is_provisional(&self) -> bool {
        self.origin == Origin::Provisional
    }

    /// Returns `true` if `other` is obsolete: `self` is a later formation of the same branch, or
    /// was restored from a backup after `other` began.
    pub fn replaces(&self, other: &Self) -> bool {
        let ours = self.formation;
        let other = other.formation;
        if ours.lineage == other.lineage {
            return ours.branch() == other.branch() && ours.outranks(other);
        }
        ours.is_restored() && ours.founded_at() > other.founded_at()
    }

    /// Returns `true` if `other` must yield to this history when both clusters are running.
    pub fn outranks(&self, other: &Self) -> bool {
        debug_assert!(
            !(self.replaces(other) && other.replaces(self)),
            "two histories must not replace each other"
        );
        let is_related = self.formation.lineage == other.formation.lineage;
        if self.replaces(other) || other.replaces(self) {
            self.replaces(other)
        } else if !is_related && self.is_provisional() != other.is_provisional() {
            other.is_provisional()
        } else {
            self.formation.outranks(other.formation)
        }
    }

    /// Returns the revision after which this history's changes can be merged into `winner`.
    ///
    /// Returns `None` if that could revive something that `winner` has deleted.
    pub fn diverged_at(&self, winner: &Self) -> Option<u64> {
        if winner.replaces(self) || winner.formation.branch() == self.formation.branch() {
            return None;
        }
        if winner.formation.lineage != self.formation.lineage {
            let is_older = self.formation.founded_at() < winner.formation.founded_at();
            let may_continue =
                !self.formation.is_some() || is_older && winner.origin == Origin::Unknown;
            return (self.is_provisional() || !may_continue).then_some(0);
        }
        // Find the latest common branch. The histories agree until the first of them left it.
        self.path().rev().find_map(|ours| {
            let theirs = winner.path().find(|theirs| theirs.parent == ours.parent)?;
            Some(ours.revision.min(theirs.revision))
        })
    }

    /// Returns each branch that this history has been on, with the revision at which it left.
    fn path(&self) -> impl DoubleEndedIterator<Item = Fork> {
        let current = Fork { parent: self.formation.branch(), revision: u64::MAX };
        self.forks.iter().copied().chain([current])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_after_the_last_common_fork_are_carried() {
        let fork = |from: &History, draw, revision| {
            from.continued_as(from.formation.branch_off(1, draw << 16), revision)
        };
        let trunk = History::new(FormationId::founded(1_000, 1), Origin::Established);
        let left = fork(&trunk, 1_u64, 10);
        let right = fork(&trunk, 2, 20);
        let twig = fork(&left, 3, 30);
        for (one, other, revision) in [(&trunk, &twig, 10), (&right, &twig, 10), (&left, &twig, 30)]
        {
            assert_eq!([one.diverged_at(other), other.diverged_at(one)], [Some(revision); 2]);
        }
        let restored = History::new(FormationId::restored(2_000, 1), Origin::Established);
        let restarted = History::new(FormationId::founded(2_000, 1), Origin::Unknown);
        for winner in [trunk.for_formation(trunk.formation.next(1)), restored.clone(), restarted] {
            assert_eq!(trunk.diverged_at(&winner), None);
        }
        let newcomer = History::new(FormationId::founded(3_000, 1), Origin::Provisional);
        assert_eq!(newcomer.diverged_at(&restored), Some(0));
    }
}
