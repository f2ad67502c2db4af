//! Keeps a copy of the cluster's state in an object store (an S3 bucket or a folder), so that the
//! state survives the loss of all machines. A lease in the same store ensures that only one side of
//! a network partition serves.
//!
//! One object, the *head*, holds the lease and names the stored copy. It changes only by
//! conditional writes, so it also fences out a cluster that has lost the lease. The leader uploads
//! new log entries in the background, and renews the lease with each upload. When all nodes have
//! gone, or most are out of reach, another node waits for the lease to expire, takes the head, and
//! continues from the newest copy that it can reach.
//!
//! A write waits for the store only while one machine has most of the votes
//! (`src/cluster/durability.rs`), and the cluster keeps serving while the store is down
//! (`outage.rs`). The price is that a loss of several machines can cost the last seconds of writes,
//! and that new nodes must sometimes wait for a seed that does not answer.
//!
//! The type `Store` is unrelated: it is a node's data folder.
//!
//! Invariant: a node that has no store in its settings, in a cluster that is not attached, runs no
//! timer and sends no message for any of this.
//!
//! # Terms
//!
//! | term | meaning |
//! |---|---|
//! | formation | One unbroken Raft history. Each restart of the cluster begins a new one, with a higher *epoch*; see `src/cluster/recovery/mod.rs`. |
//! | chain | The stored copy: a snapshot and the committed log entries after it. |
//! | acquisition | The write of the head by which a node takes the lease, and with it the right to begin a formation. |
//! | tenure | The formations from one acquisition to the next. Elections, and recoveries that lose nothing, stay within a tenure. |
//! | renewal | A write of the head by the leader that keeps the lease, and that the store has confirmed. |
//! | permit | The time, on a node's monotonic clock, until which no other tenure can serve. |
//! | ticket | A process's right to take an expired lease while other nodes are silent. The head and the replicated state each have a *ticket list*. |
//! | outage promise | A process's promise not to take the lease for 9 s. |
//! | attached | Said of a cluster whose replicated state names a store. The *attachment* has the store's address, the tenure, the ticket list and a random *permit id*. |
//!
//! # Assumptions
//!
//! | assumption | if it does not hold |
//! |---|---|
//! | Reads and conditional writes of the head are linearizable, and only the fleet changes it. | Two sides can serve, and the stored copy can go back. |
//! | Monotonic clocks differ in rate by less than 10 %, and no machine is paused together with its clock. | The old side can serve for up to 7 s more. |
//! | While a cluster serves through an outage of the store, the seeds of every node that has made it no outage promise list a member of it, also during a partition. This is not needed where a replica knows that it may be cut off from most voters. | A node that reaches the store takes the lease. Both sides serve until the old one reaches the store or the new side, and is deposed. The old side cannot change the stored copy. |
//! | With a URL that names no hosts, no other container reaches the store while the running ones reach neither the store nor that container, and have not yet read its notice there. Reading the notice takes up to 10 s. | Both sides serve. The new one reports that writes may be lost. The old one stops when it reaches the store again, reports that two sides have served, and saves what differs in a file. |
//! | If a data folder has gone back to an earlier state, its node reads the store before its log grows past the stored copy, or its log still has an entry of another term at that copy's end. | The folder's history continues or replaces the stored copy, without a report. |
//! | No two running machines have the same boot id, host name and address, as clones of one snapshot might. | One may take the other for dead, and both serve for up to 7 s. |
//! | The platform ends the old containers only once the new ones are ready. | After a deploy with a wrong key, nothing serves, and the old containers' last writes are only in memory until the next deploy. |
//! | Wall clocks differ by less than an hour. | The epoch of a new claim can be below that of a claim that was lost. |
//!
//! # Where to find what
//!
//! | question | place |
//! |---|---|
//! | which objects a store has | `remote.rs` |
//! | who may serve | [`PERMIT_TIME`], `src/raft/replica/serving_permit.rs` |
//! | who may take the lease | `src/cluster/recovery/machine/decision/store.rs` |
//! | when a running holder gives it away | `hand_over_policy.rs` |
//! | what a takeover can lose | docs/fleet/persistence.md |

pub(super) mod access;
pub(super) mod activity;
pub(super) mod addresses;
mod archive;
pub(super) mod audit;
mod cache;
pub(super) mod chain;
mod format;
pub(super) mod hand_over;
mod hand_over_policy;
pub(super) mod head;
pub(super) mod leadership;
pub(super) mod lone_holder;
pub(super) mod member;
pub(super) mod options;
pub(super) mod outage;
pub(super) mod owners;
pub(super) mod recovery_edits;
pub(super) mod remote;
mod renewal;
pub(super) mod request;
pub(super) mod shared;
mod space;
pub(super) mod state;
pub(super) mod successor;
// `cluster-tests/run sim model` checks the rules for the lease in
// `cluster-tests/sim/model/store.pml`, and those for hand-overs in `handover.pml` beside it. Each
// model says what it leaves out. `cluster-tests/run sim --restarts --store` runs the real code
// instead.
#[cfg(test)]
mod tests;
mod upload;
pub(super) mod upload_on_demand;

use std::time::Duration;

use quorate_base::time::timeouts::RESPONSE_TIMEOUT;

/// How long a permit lasts, from before the request that has earned it.
///
/// A permit has three sources:
///
/// - A renewal gives 7 s, counted from before it was sent (`renewal.rs`).
/// - An outage promise from the holder of every ticket gives 7 s, counted from before the leader
///   began to collect them. This carries a cluster through an outage of the store of any length
///   (`outage.rs`).
/// - Once a second, each replica asks its leader, and gets four fifths of the rest of the leader's
///   permit, counted from before it asked. This lets a new leader serve at once (`member.rs`).
const PERMIT_TIME: Duration = RESPONSE_TIMEOUT.saturating_mul(7);
/// With less than this left of its permit and a late renewal, the leader asks for outage promises.
const PERMIT_LOW: Duration = RESPONSE_TIMEOUT.saturating_mul(4);
/// How long a head must be unchanged before an acquisition, and how long an outage promise holds.
/// It outlasts a permit even if one clock is a tenth fast and the other a tenth slow.
///
/// The lease has this one length, whatever `store_loss` says. Every node can therefore judge every
/// head, and a takeover always takes the same time. The price is that even an idle cluster writes
/// the head every few seconds.
pub(super) const LAPSE_TIME: Duration = RESPONSE_TIMEOUT.saturating_mul(9);
