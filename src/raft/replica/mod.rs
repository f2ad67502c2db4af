//! One replica: the `openraft` engine, its log, snapshots and state, and its links to other
//! members.
//!
//! The lowest layer of consensus. Only log entries and snapshots change the state.

pub(crate) mod acks;
mod append_stream;
pub(crate) mod background_drop;
pub(crate) mod budget;
pub(crate) mod cluster_time;
pub(crate) mod copy;
pub(crate) mod elections;
pub(crate) mod endings;
pub(crate) mod engine;
pub(crate) mod feed_wire;
pub(crate) mod feeds;
pub(crate) mod history;
pub(crate) mod known_users;
pub(crate) mod lease;
pub(crate) mod links;
pub(crate) mod log;
pub(crate) mod long_entry;
pub(crate) mod machine;
pub(crate) mod mirror;
pub(crate) mod network;
pub(crate) mod outbox;
pub(crate) mod peers;
pub(crate) mod permit;
pub(crate) mod raft;
pub(crate) mod record;
pub(crate) mod recorder;
pub(crate) mod replay;
pub(crate) mod restart;
pub(crate) mod role;
pub(crate) mod roster;
mod runtime;
pub(crate) mod settings;
pub(crate) mod shared;
pub(crate) mod snapshots;
pub(crate) mod state;
pub(crate) mod store;
pub(crate) mod unreadable;
pub(crate) mod uplink;
mod watch_channel;
pub(crate) mod wire;
pub mod witness;
pub(crate) mod yield_promise;
