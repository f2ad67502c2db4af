//! Client requests: writes on their way into the log, linearizable reads, sessions, and Unix time.
//!
//! Has both the requesting node's side and the leader's side. Invariant: one node's writes enter
//! the log in the order of their serials.

pub mod departed;
mod eviction;
pub mod features;
pub mod index_queue;
pub(crate) mod lease;
pub mod long_entry_clearance;
mod order;
mod path;
pub mod propose;
pub mod read_index;
pub mod reads;
mod script_timer;
pub mod session_clocks;
mod session_ends;
pub mod sessions;
pub mod shared;
pub mod speculative;
pub mod submit;
pub mod unix_time;
pub mod writer;
