//! Observers: nodes that follow the log without a vote.
//!
//! Covers the choice of a source and both ends of the relay stream. A node follows at most one
//! source at a time.

pub(super) mod compaction;
pub(super) mod contact;
pub(super) mod follow;
pub(super) mod followers;
pub(super) mod idle_timer;
pub(super) mod intake;
pub(super) mod lag;
pub(super) mod relay;
pub(super) mod ring;
pub(super) mod shared;
pub(super) mod sources;
pub(super) mod upstream;
