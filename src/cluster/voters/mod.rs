//! Chooses the Raft voters automatically as nodes join, die and leave.
//!
//! It has the planner, the leader's task that executes the planner's steps, and graceful leaves.
//! All Raft membership changes of a healthy cluster happen here; `recovery` handles a lost
//! majority. Changes are made one at a time, each to the membership it was planned for.
//!
//! # Terms
//!
//! A *voter* takes part in elections and commits. A *learner* is a replica in the Raft group that
//! has no vote, usually because it is catching up in order to become a voter. A node *drains* when
//! it expects to be shut down but still serves, and it *leaves* when it shuts down on purpose. A
//! node that joins the cluster does not change the Raft group by itself. It follows the log from
//! outside the group, until the leader wants it as a voter.
//!
//! # Where to read
//!
//! | question | file |
//! |---|---|
//! | which nodes vote, and when a dead voter is replaced | `plan/choice.rs`, `plan/view.rs` |
//! | the order of the steps in a change of voters | `plan/mod.rs` |
//! | what counts as one machine | `machines.rs` |
//! | what happens to the vote of a draining node | `plan/drains.rs` |
//! | the steps and timeouts of a leave | `leave.rs` |
//! | why a leaving node may have to wait | `reasons_to_stay.rs` |
//! | which nodes keep a copy of the state | `copies.rs` |

pub(super) mod copies;
pub(super) mod leave;
mod machines;
pub(super) mod manager;
pub(super) mod observation;
pub(super) mod plan;
mod reasons_to_stay;
pub(super) mod shared;
pub(super) mod tracker;
