//! Observers: nodes that follow the log without a vote. Has the choice of sources and both ends of
//! the stream.
//!
//! Tracks this node's source, the nodes that it feeds, and when it last heard of a leader. Does not
//! decide who votes. Invariant: a node follows at most one source at a time.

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
