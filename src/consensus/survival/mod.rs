//! Bootstrap, and recovery from a dead leader, a lost majority or an obsolete formation.
//!
//! Every change of formation happens here. Within its branch, a formation has at most one successor
//! that acknowledges writes.

pub(super) mod arbiter;
pub(super) mod bootstrap_promise;
pub(super) mod census;
pub(super) mod deaths;
pub(super) mod decision;
pub(super) mod formation;
pub(super) mod loss;
pub(super) mod manual_recovery;
pub(super) mod moved_nodes;
pub(super) mod probe;
pub(super) mod proof;
pub(super) mod rebase;
pub(super) mod recovery;
pub(super) mod reform;
pub(super) mod resume;
pub(super) mod retiming;
mod rollback;
pub(super) mod shared;
pub(super) mod silence;
pub(super) mod split;
pub(super) mod survey;
pub(super) mod takeover;
