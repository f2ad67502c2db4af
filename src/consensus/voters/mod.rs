//! The choice of voters: the plan, the leader's task that carries it out, and planned leaves.
//!
//! Makes every change to the Raft membership of a healthy cluster. `survival` handles a lost
//! majority. Invariant: changes are made one at a time, each to the membership that its plan has
//! seen.

pub(super) mod leave;
pub(super) mod manager;
pub(super) mod observation;
pub(super) mod plan;
pub(super) mod shared;
pub(super) mod tracker;
