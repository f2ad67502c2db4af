//! Starts a cluster, and gets it running again when Raft alone cannot: after the loss of the
//! majority, a stop of all nodes, or a split into two clusters. Also replaces a dead leader without
//! waiting for a timeout.
//!
//! A *formation* is one unbroken Raft history. Raft cannot continue without a majority, so a
//! survivor (the *founder*) then starts a new formation as its only voter, and the others join it.
//! If the old formation may have continued elsewhere, the new one begins a *branch*. Within its
//! branch, a formation has at most one successor that acknowledges writes.
//!
//! `machine` decides every such change, and `driver` is the one task that performs it. The other
//! files gather evidence, answer other nodes, or send requests to the driver:
//!
//! | question | file |
//! |---|---|
//! | what happens when a leader is killed | `deaths.rs` |
//! | what survivors on one machine do | `machine/fast_path.rs`, `machine/fast_decision` |
//! | what happens after a full stop, or across machines | `machine/slow_path.rs`, `machine/decision` |
//! | who continues with a store | `machine/decision/store.rs`, `machine/acquisition.rs` |
//! | what happens when two clusters meet | `machine/moves.rs`, `merges.rs` |
//! | how a cluster begins, and how a node joins | `formation.rs` |
//! | `quorate recover` | `manual_recovery.rs` |
//!
//! The glossary in docs/internals/glossary.md defines the other terms.

pub(super) mod answers;
pub(super) mod bootstrap_promise;
pub(super) mod deaths;
pub(super) mod driver;
pub(super) mod formation;
pub(super) mod machine;
pub(super) mod manual_recovery;
pub(super) mod merges;
pub(super) mod moved_nodes;
pub(super) mod probe;
pub(super) mod quorum;
pub(super) mod retiming;
pub(super) mod shared;
pub(super) mod store_watch;
mod survivors;
