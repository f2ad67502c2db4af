//! Observers: nodes that follow the log without a vote.
//!
//! Covers the choice of a source and both ends of the relay stream. A node follows at most one
//! source at a time.

pub(crate) mod compaction;
pub(crate) mod contact;
pub(crate) mod follow;
pub(crate) mod followers;
pub(crate) mod idle_timer;
pub(crate) mod intake;
pub(crate) mod lag;
pub(crate) mod relay;
pub(crate) mod ring;
pub(crate) mod shared;
pub(crate) mod sources;
pub(crate) mod upstream;
