//! Starts a cluster, and gets it running again when Raft alone cannot: after the loss of the
//! majority, a stop of all nodes, or a split into two clusters. Also replaces a dead leader without
//! waiting for a timeout.
//!
//! Raft cannot continue without a majority of its voters. One survivor therefore starts a new Raft
//! history from the newest state that it can find, as the only voter, and the others join it. The
//! difficulty is to know that the old history has ended. A silent node may be alive behind a
//! network partition, and a wrong guess splits the cluster. So the survivors prefer to wait. They
//! continue when the missing nodes are proven dead (`machine/proof.rs`). If the majority is merely
//! silent, running nodes continue in only five cases:
//!
//! - They take the lease in the object store (`machine/decision/store.rs`).
//! - DNS has dropped the addresses of the silent nodes (`machine/decision/removal.rs`).
//! - One of two voters on the same machine stalls (`machine/fast_path.rs`).
//! - The setting `lost_majority` is `continue`.
//! - An operator runs `quorate recover` (`manual_recovery.rs`).
//!
//! The price is that any other loss of a running cluster's majority halts it until the nodes
//! return.
//!
//! # Terms
//!
//! - A *formation* is one unbroken Raft history, from one start or recovery to the next. Its number
//!   is the *epoch*. Nodes refuse the Raft traffic of another formation.
//! - The *founder* is the node that starts a formation, either empty (a *bootstrap*) or from a copy
//!   of the state.
//! - A *lineage* is all formations that descend from one empty start or one restored backup. Its id
//!   contains the date of that start.
//! - A *branch* is a line of formations within a lineage. A new one begins when a cluster continues
//!   although it may have continued elsewhere too. Within its branch, a formation has at most one
//!   successor that acknowledges writes.
//! - A *copy* of the state is a running member's log, a data folder, or a *journal*: the file of
//!   writes that a process has left in its machine's state folder.
//!
//! `machine/decision` defines *records* and their *holders*, and says when a cluster *yields* to
//! another.
//!
//! # Files
//!
//! `machine` decides every change of formation, and `driver` is the one task that performs it. The
//! other files gather evidence, answer other nodes, or send requests to the driver:
//!
//! | question | file |
//! |---|---|
//! | what happens when a leader is killed | `deaths.rs`; all detectors of deaths: docs/reference/design.md |
//! | what survivors on one machine do | `machine/fast_path.rs`, `machine/fast_decision` |
//! | what happens after a full stop, or across machines | `machine/slow_path.rs`, `machine/decision` |
//! | who continues with a store | `machine/decision/store.rs`, `machine/acquisition.rs` |
//! | what happens when two clusters meet | `machine/decision`, `machine/moves.rs`, `merges.rs` |
//! | how a cluster begins, and how a node joins | `formation.rs` |
//! | `quorate recover` | `manual_recovery.rs` |
//! | what each fault costs | docs/reference/guarantees.md, docs/fleet/recovery.md |
//!
//! The rules also have Promela models, which `cluster-tests/sim/model/run.sh` lists. They are
//! separate from the code, so a change of a rule must change its model too.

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
