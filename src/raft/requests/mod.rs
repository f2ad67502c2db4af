//! Client requests: writes on their way into the log, linearizable reads, sessions, and Unix time.
//!
//! Has both the requesting node's side and the leader's side. Invariant: one node's writes enter
//! the log in the order of their serials.

pub(crate) mod clearance;
pub(crate) mod departed;
mod endings;
mod eviction;
pub(crate) mod features;
pub(crate) mod index_queue;
pub(crate) mod lease;
mod order;
mod path;
pub(crate) mod propose;
pub(crate) mod read_index;
pub(crate) mod reads;
mod script_timer;
pub(crate) mod session_clocks;
pub(crate) mod sessions;
pub(crate) mod shared;
pub(crate) mod speculative;
pub(crate) mod submit;
pub(crate) mod unix_time;
pub(crate) mod writer;
