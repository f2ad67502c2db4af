//! How a cluster begins, and how it goes on when processes die: a dead leader, a lost majority, a formation that others left behind.
//!
//! Owns every change of the formation. Invariant: of one formation at most one other of its branch follows that acknowledges writes.

pub(super) mod arbiter;
pub(super) mod deaths;
pub(super) mod first_promise;
pub(super) mod formation;
pub(super) mod inherit;
pub(super) mod loss;
pub(super) mod moved;
pub(super) mod probe;
pub(super) mod proof;
pub(super) mod rebase;
pub(super) mod recovery;
pub(super) mod reform;
pub(super) mod retiming;
pub(super) mod shared;
pub(super) mod silence;
pub(super) mod split;
pub(super) mod survey;
pub(super) mod takeover;
