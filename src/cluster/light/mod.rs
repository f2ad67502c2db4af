//! Lets a cluster grow to many nodes by giving only a few of them a copy of the state.
//!
//! A *replica* has a copy, and is a voter or an observer. The other nodes are *light nodes*.
//! A light node has a session and a link to one replica, its *gateway*, and
//! takes no part in gossip or in the mesh of links between replicas. The gateway passes its writes
//! to the leader, runs its reads, and sends it the results on an ordered stream, the *feed*.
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
//! Invariant: the replicated state records a role for each session, which only the leader changes,
//! and only by compare-and-set.
//!
//! | question | file |
//! |---|---|
//! | the two ends of a feed | `attach.rs`, `gateway.rs` |
//! | the way of writes and session renewals | `route.rs`, `leader.rs` |
//! | which nodes are replicas, and how a node changes its role | `voters/copies.rs`, `roles.rs` |
//! | how a new node learns its role, and what happens when all replicas die | `lookup.rs` |
//! | the messages of light nodes, which take a stream of their own | `net/pubsub/light/mod.rs` |

pub(super) mod attach;
pub(super) mod gateway;
pub(super) mod leader;
pub(super) mod lookup;
pub(super) mod roles;
pub(super) mod route;
pub(super) mod shared;
