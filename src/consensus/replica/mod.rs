//! One replica: the engine `openraft`, its log and snapshots, the state that it applies entries to, and the way to other members.
//!
//! Owns what every task stands on. Does not know who asks for entries, who follows, or who shall vote. Invariant: the state
//! changes only by the entries of the log and by snapshots.

pub(super) mod acks;
mod append_stream;
pub(super) mod background_drop;
pub(super) mod budget;
pub(super) mod cluster_time;
pub(super) mod engine;
pub(super) mod lease;
pub(super) mod links;
pub(super) mod log;
pub(super) mod long;
pub(super) mod machine;
pub(super) mod network;
pub(super) mod outbox;
pub(super) mod peers;
pub(super) mod raft;
pub(super) mod recorder;
pub(super) mod replay;
pub(super) mod restart;
pub(super) mod settings;
pub(super) mod shared;
pub(super) mod snapshots;
pub(super) mod state;
pub(super) mod store;
pub(super) mod unreadable;
pub(super) mod wire;
pub mod witness;
pub(super) mod yield_promise;
