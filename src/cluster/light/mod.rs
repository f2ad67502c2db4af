//! Lets a cluster grow to many nodes by giving only a few of them a copy of the state.
//!
//! A *replica* has a copy, and is a voter or an observer. The other nodes are *light nodes*. A
//! light node has a session and a link to one replica, its *gateway*, and takes no part in gossip
//! or in the mesh of links between replicas. The gateway passes its writes to the leader, runs its
//! reads, and sends it the results on an ordered stream, the *feed*. This module has both ends of
//! that stream, the changes between the two roles, and the call by which a new node learns its
//! role. Light nodes need feature level 4.
//!
//! ```text
//! light node ── writes, queries, renewals ──► gateway ── writes, renewals of all ──► leader
//!            ◄─ replies, answers, sessions ──         ◄──────────── log ────────────
//! ```
//!
//! In place of a copy, a light node keeps a *mirror* (`raft/replica/mirror.rs`): the last log
//! position that it has seen, and its *excerpt*. The excerpt is the part of the state that belongs
//! to its session, namely its cached replies, waits, claims and bound values. A feed begins with
//! the excerpt, and then keeps the claims and bound values current.
//!
//! # Roles
//!
//! The replicated state records a role for each session. Only the leader changes a role, and it
//! does so by compare-and-set. `voters/copies.rs` chooses the replicas, and `roles.rs` makes a node
//! follow its role.
//!
//! | role | copy | which nodes have it |
//! |---|---|---|
//! | `Pinned` | yes | a node with `copy=always`, `lost_majority=continue`, a data folder, or a call that needs a copy; one node of a far region; every new replica at first |
//! | `Replica` | yes | a node that may give up its copy |
//! | `Light` | no | a node that may take a copy |
//! | `Reserve` | no | a node that drains or is far from the leader; it takes a copy only if no other node can |
//! | `Never` | no | a node with `copy=never`, or one that is not pinned and has too little memory or no right to vote |
//!
//! # Calls
//!
//! Writes keep their session and serial number. The gateway passes them to the leader, and never
//! sends one twice (`route.rs`). When it applies the entry, it sends the outcome on the feed. After
//! any break the light node sends its pending batches again, and the state filters out the repeats.
//!
//! Reads run at the gateway, which confirms them as it does its own. An answer travels on the feed,
//! behind the outcomes of all entries that the read has seen (`gateway.rs`).
//!
//! Session renewals go to the gateway, which reports those of all its light nodes to the leader
//! together. The silence of a light node may therefore be its gateway's fault. So the leader waits
//! three session timeouts instead of one while the gateway is silent, and also for a light node
//! that reports a lack of CPU time. `raft/requests/session_clocks.rs` extends this to ten in a
//! large fleet.
//!
//! # When the replicas die
//!
//! A light node records the position of the log and the nodes that hold it, as an observer does.
//! When it has no leader, it asks other nodes for directions like a new node, and may join gossip
//! (`lookup.rs`). It can then prove deaths, offer the journals on its machine, and continue from
//! one of them. `recovery` decides which copy is the newest. A fleet counts as running while a
//! light node runs.
//!
//! | all replicas die at once, and | result |
//! |---|---|
//! | each voter's machine has its journal, and runs or starts a process that may have a copy | After a pause, the fleet continues from the newest journal, with every acknowledged write. |
//! | a voter's machine is gone | The fleet waits. `quorate recover` continues from the newest journal that is left. |
//! | no journal or data folder is left | All keys and saved states are lost. An empty cluster begins once every replica is proven dead, or after `quorate recover`, and its founder reports the loss. Each light node restores its bound state there. |
//!
//! Replicas that leave on purpose cause none of this, even if all leave at once, because a voter
//! stays until a successor has the state and votes (`voters/reasons_to_stay.rs`).
//! `node/fleet/capacity.rs` warns if the state has grown too large for such a hand-over.
//!
//! The messages of light nodes take a stream of their own; see `net/pubsub/light/mod.rs`.

pub(super) mod attach;
pub(super) mod gateway;
pub(super) mod leader;
pub(super) mod lookup;
pub(super) mod roles;
pub(super) mod route;
pub(super) mod shared;
