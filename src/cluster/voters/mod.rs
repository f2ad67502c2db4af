//! Voter selection: the planner, the leader task that executes its steps, and graceful leaves.
//!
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
