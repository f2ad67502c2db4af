//! Observers: nodes that follow the log without a vote.
//!
//! Covers the choice of a source and both ends of the relay stream. A node follows at most one
//! source at a time.

pub(crate) mod compaction;
pub(crate) mod contact;
pub mod follow;
pub(crate) mod followers;
pub mod idle_timer;
pub mod intake;
pub mod lag;
pub mod relay;
pub mod ring_buffer;
pub mod shared;
pub mod sources;
pub(crate) mod upstream;
