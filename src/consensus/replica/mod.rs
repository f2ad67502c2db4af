//! One replica: the `openraft` engine, its log, snapshots and state, and its links to other
//! members.
//!
//! The lowest layer of consensus. Only log entries and snapshots change the state.

pub(super) mod acks;
mod append_stream;
pub(super) mod background_drop;
pub(super) mod budget;
pub(super) mod cluster_time;
pub(super) mod copy;
pub(super) mod elections;
pub(super) mod endings;
pub(super) mod engine;
pub(super) mod feed_wire;
pub(super) mod feeds;
pub(super) mod history;
pub(super) mod known_users;
pub(super) mod lease;
pub(super) mod links;
pub(super) mod log;
pub(super) mod long_entry;
pub(super) mod machine;
pub(super) mod mirror;
pub(super) mod network;
pub(super) mod outbox;
pub(super) mod peers;
pub(super) mod permit;
pub(super) mod raft;
pub(super) mod record;
pub(super) mod recorder;
pub(super) mod replay;
pub(super) mod restart;
pub(super) mod role;
pub(super) mod roster;
pub(super) mod settings;
pub(super) mod shared;
pub(super) mod snapshots;
pub(super) mod state;
pub(super) mod store;
pub(super) mod unreadable;
pub(super) mod uplink;
pub(super) mod wire;
pub mod witness;
pub(super) mod yield_promise;
