//! One replica: the `openraft` engine, its log, snapshots and state, and its links to other
//! members.
//!
//! The lowest layer of consensus. Only log entries and snapshots change the state.
//! `append_stream.rs` sends entries, and `machine.rs` applies them to `state.rs`.

pub(crate) mod acks;
mod append_stream;
pub(crate) mod background_drop;
pub mod budget;
pub mod cluster_time;
pub mod copy;
pub mod elections;
pub mod engine;
pub mod feed_wire;
pub mod feeds;
pub mod history;
pub mod known_users;
mod large_frame;
pub mod lease;
pub mod links;
pub mod log;
pub mod long_entry;
pub mod machine;
pub(crate) mod mirror;
pub(crate) mod network;
pub mod outbox;
pub mod peers;
pub mod raft;
pub mod record;
pub mod recorder;
pub(crate) mod replay;
pub mod restart;
pub mod role;
pub mod roster;
mod runtime;
pub mod serving_permit;
pub(crate) mod session_ends;
pub mod settings;
pub mod shared;
pub(crate) mod snapshots;
pub mod state;
pub mod store;
pub mod test_hook;
pub mod unreadable;
pub mod uplink;
mod watch_channel;
pub mod wire;
pub mod yield_promise;
