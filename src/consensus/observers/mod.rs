//! Nodes that follow without a vote: who feeds whom, and both ends of the stream.
//!
//! Owns the source of this node, the nodes that it feeds, and how fresh its knowledge of a leader is. Does not decide who votes.
//! Invariant: a node follows at most one source at a time.

pub(super) mod compaction;
pub(super) mod contact;
pub(super) mod follow;
pub(super) mod followers;
pub(super) mod intake;
pub(super) mod lag;
pub(super) mod pulse;
pub(super) mod relay;
pub(super) mod ring;
pub(super) mod shared;
pub(super) mod sources;
pub(super) mod upstream;
