//! Bootstrap, and recovery from a dead leader, a lost majority or an obsolete formation.
//!
//! Every change of formation happens here. Within its branch, a formation has at most one successor
//! that acknowledges writes.
//!
//! A formation is one unbroken Raft history. Raft cannot continue without a majority, so a survivor
//! then starts a new formation as its only voter, and the others join it. `recovery` and `arbiter`
//! do that when this machine's lock files prove the deaths; `census`, `decision` and `resume`
//! handle the general case. The glossary in docs/README.md defines the other terms.

pub(super) mod arbiter;
pub(super) mod bootstrap_promise;
pub(super) mod census;
pub(super) mod deaths;
pub(super) mod decision;
pub(super) mod destination;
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
pub(super) mod take;
pub(super) mod takeover;
