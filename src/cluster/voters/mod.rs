//! Chooses the Raft voters automatically as nodes join, die and leave.
//!
//! It has the planner, the leader's task that executes the planner's steps, and graceful leaves.
//! All Raft membership changes of a healthy cluster happen here; `recovery` handles a lost
//! majority. Changes are made one at a time, each to the membership it was planned for.

pub(super) mod copies;
pub(super) mod leave;
mod machines;
pub(super) mod manager;
pub(super) mod observation;
pub(super) mod plan;
mod reasons_to_stay;
pub(super) mod shared;
pub(super) mod tracker;
