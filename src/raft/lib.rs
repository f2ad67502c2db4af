//! Puts all writes into one order with Raft, and provides reads that see that order.
//!
//! This code runs the `openraft` engine and this node's session, within one unbroken Raft history
//! (a *formation*); `cluster` recovers when that cannot continue. A reply comes only from an entry
//! that this node has applied. Only `cluster` uses this folder, and only these two use `openraft`.
//!
//! ```text
//!   submit ─► writer ─► propose ─► openraft ─► machine ─► state ─► pending ─► caller
//!    (this node)        (leader)   (all)       (every node applies; this one replies)
//!   confirm ─► reads ─► read index at the leader ─► applied here ─► caller reads state
//! ```
//!
//! The *engine* is a node's instance of openraft, which can restart while the node runs.
//! A *replica* is a node that has a copy of the state. It is either a *voter*, a *learner* that is
//! catching up in order to become a voter, or an *observer* outside the Raft group. A *light node*
//! has no copy, and works through a replica, its *gateway*.
//!
//! Start with `requests/mod.rs` for the steps of a write and of a read, `replica/cluster_time.rs`
//! for the clocks, and `observers/mod.rs` for observers.
//!
//! | folder | owns |
//! |---|---|
//! | `session` | this node's pending requests, and what its callers have bound |
//! | `session/pending` | the writes that await their entry, and are sent again after a failover |
//! | `replica` | the Raft engine, its snapshots and state machine, and the messages between members |
//! | `replica/log` | the Raft log and vote, and the storage interface that openraft uses |
//! | `observers` | nodes that follow without a vote, and their sources; contact with the leader; idle heartbeats; log compaction |
//! | `requests` | writes on their way into the log, linearizable reads, sessions, Unix time |
//! | `requests/features` | what the members support; when the feature level rises and a new configuration takes effect |
//!
//! | where is | place |
//! |---|---|
//! | eviction | when and how much: `src/raft/requests/eviction.rs`; which keys: `src/data/keyspace/eviction`; reports of reads: `src/node/redis_clients/cache.rs` |
//! | the count of votes | in openraft, which `src/raft/replica/engine.rs` sets up |
//! | what a leader sends at once, and what a follower may conclude | `src/raft/replica/outbox.rs`, `src/raft/replica/acks.rs` |
//! | who feeds an observer | `src/raft/observers/sources.rs` |
//! | what a test can watch | `src/raft/replica/test_hook.rs` |

#![expect(
    missing_docs,
    missing_debug_implementations,
    unnameable_types,
    clippy::missing_errors_doc,
    clippy::len_without_is_empty,
    reason = "most items are public only for the layers above"
)]

pub mod config;
pub mod error;

// This crate has layers of its own: `session`, `replica`, `observers` and `requests`, from the
// lowest to the highest. The shared struct of each layer holds the lower ones in named fields, so
// the compiler refuses a call to a higher layer. That makes some expressions longer. The `cluster`
// crate is built in the same way.
pub mod observers;
pub mod replica;
pub mod requests;
pub mod session;
