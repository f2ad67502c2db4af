//! Client requests: writes on their way into the log, linearizable reads, sessions, and Unix time.
//!
//! Has both the requesting node's side and the leader's side. Invariant: one node's writes enter
//! the log in the order of their serials.

pub(super) mod clearance;
pub(super) mod departed;
mod endings;
mod eviction;
pub(super) mod features;
pub(super) mod index_queue;
pub(super) mod lease;
mod order;
mod path;
pub(super) mod propose;
pub(super) mod read_index;
pub(super) mod reads;
mod script_timer;
pub(super) mod session_clocks;
pub(super) mod sessions;
pub(super) mod shared;
pub(super) mod speculative;
pub(super) mod submit;
pub(super) mod unix_time;
pub(super) mod writer;
