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
//! | attached | Said of a cluster whose replicated state names a store. The *attachment* has the store's address, the tenure, the ticket list and a random *permit id*. It needs feature level 5. |
//!
//! # The objects in a store
//!
//! | object | contents | file |
//! |---|---|---|
//! | `head` | The lease, and the current and the previous chain. The lease is `held`, `released` or `retired`. The head also has a sequence number, the tenure, the writer's formation, term and id, the ticket list, the number of acquisitions that may have lost writes, the services that own the store, whether the holder's server listens, and the kernel locks of a holder that is the only replica. | `head.rs` |
//! | `head.spare` | A copy of the head from after the last snapshot or change of leader, which an operator can copy over a damaged head. A conditional write replaces it, and only with a higher sequence number. | `remote.rs` |
//! | `head.waiting` | The notice of a node that reaches no cluster and waits for the lease. | `successor.rs` |
//! | `head.asking` | A process's request that the holder hand the lease over. | `request.rs` |
//! | `head.seeds` | The replicas' addresses, and a hash of their service. | `addresses.rs` |
//! | `head.analysis` | A cache for the analysis of a game's code. Any process of the fleet may replace it, and nothing depends on it. | `cache.rs` |
//! | `data/SEQUENCE-ID/NUMBER` | Up to 4 MiB of a snapshot, or of the committed entries after it. `ID` is random, and has 16 hexadecimal digits. A name never gets other contents. | `chain.rs` |
//! | `history/END-SEQUENCE-SECONDS` | The record of a chain that has been replaced. The name gives the time up to which that chain was the cluster's state, the sequence number of its snapshot, and how long it is kept. | `archive.rs` |
//! | `check/ID` | A short-lived object on which a process tests conditional writes. | `src/disk/object_store/check.rs` |
//!
//! Objects are written before the head that names them, and every head has a chain. All objects
//! except those in `check/` are encrypted and bound to their names. Each chain has a random key,
//! which is in the head, and any of the writer's secrets opens the head. So the next renewal
//! completes a change of secret; see `format.rs`.
//!
//! In a folder, each object is a file with `+` in place of each slash. The folder also has `.work`
//! and `.lock`, which make writes atomic (`src/disk/object_store/folder.rs`), and `.holder`
//! (`src/disk/locks/kernel.rs`).
//!
//! # Who may serve
//!
//! The leader of an attached cluster accepts a batch of writes or confirms a read only while it has
//! a permit for the attachment's permit id. That check only reads a clock. A call that has passed
//! it may be answered later, like any call with a slow reply. The leader's own entries, such as
//! changes of sessions, of voters and of the ticket list, need no permit.
//!
//! A permit has three sources:
//!
//! - A renewal gives 7 s, counted from before it was sent (`renewal.rs`).
//! - An outage promise from the holder of every ticket gives 7 s, counted from before the leader
//!   began to collect them. This carries a cluster through an outage of the store of any length
//!   (`outage.rs`).
//! - Once a second, each replica asks its leader, and gets four fifths of the rest of the leader's
//!   permit, counted from before it asked. This lets a new leader serve at once (`member.rs`).
//!
//! Another node takes a held lease only after the head has been unchanged for 9 s, which outlasts
//! all of these. `src/cluster/recovery/machine/decision/store.rs` has the rules for that, and
//! `src/cluster/recovery/machine/acquisition.rs` says what an acquisition can lose. Where
//! containers cannot reach each other, a running holder can also give the lease away; see
//! `hand_over_policy.rs`.
//!
//! The lease has this one length, whatever `store_loss` says. Every release can therefore judge
//! every head, and a takeover always takes the same time. The price is that even an idle cluster
//! writes the head every few seconds.
//!
//! # Assumptions
//!
//! | assumption | if it does not hold |
//! |---|---|
//! | Reads and conditional writes of the head are linearizable, and only the fleet changes it. | Two sides can serve, and the stored copy can go back. |
//! | Monotonic clocks differ in rate by less than 10 %, and no machine is paused together with its clock. | The old side can serve for the rest of its permit. |
//! | While a cluster serves on outage promises, the seeds of every node without a ticket list a member of that cluster, also during a partition. This is not needed where a replica knows that it may be cut off from most voters. | A node that reaches the store takes the lease. Both sides serve until the old one reaches the store or the new side, and is deposed. The stored copy stays fenced. |
//! | With a URL that names no hosts, no other container reaches the store while the running ones reach neither the store nor that container, and have not yet read its notice. Reading the notice takes up to 10 s. | Both sides serve. The new one reports that writes may be lost. The old one stops when it reaches the store again, reports that two sides have served, and saves what differs in a file. |
//! | If a data folder has gone back to an earlier state, its node reads the store before its log grows past the chain, or its log still has an entry of another term at the chain's end. | The folder's history continues or replaces the chain, without a report. |
//! | No two running machines have the same boot id, host name and address, as clones of one snapshot might. | One may take the other for dead, and both serve for up to 7 s. |
//! | The platform ends the old containers only once the new ones are ready. | After a deploy with a wrong key, nothing serves, and the old containers' last writes are only in memory until the next deploy. |
//! | Wall clocks differ by less than an hour. | The epoch of a new claim can be below that of a claim that was lost. |
//!
//! # Tests
//!
//! `cluster-tests/run sim model` checks the rules for the lease in
//! `cluster-tests/sim/model/store.pml`, and those for hand-overs in `handover.pml` beside it. Each
//! model says what it leaves out. `cluster-tests/run sim --restarts --store` runs the real code
//! instead.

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
#[cfg(test)]
mod tests;
mod upload;
pub(super) mod upload_on_demand;

use std::time::Duration;

use quorate_base::time::timeouts::RESPONSE_TIMEOUT;

/// How long a permit lasts, from before the request that has earned it.
const PERMIT_TIME: Duration = RESPONSE_TIMEOUT.saturating_mul(7);
/// With less than this left of its permit and a late renewal, the leader asks for outage promises.
const PERMIT_LOW: Duration = RESPONSE_TIMEOUT.saturating_mul(4);
/// How long a head must be unchanged before an acquisition, and how long an outage promise holds.
/// It outlasts a permit even if one clock is a tenth fast and the other a tenth slow.
pub(super) const LAPSE_TIME: Duration = RESPONSE_TIMEOUT.saturating_mul(9);
