//! This node's session in the replicated state: its callers' unanswered requests and their bound
//! state.
//!
//! Holds the pending batches, the clients with bound writes, the receipts, and the notices for the
//! node. Sends nothing and does not know Raft. Invariant: a reply comes only from an entry that
//! this node has applied.

pub(super) mod batch;
pub(super) mod clients;
mod failed_removals;
pub(super) mod followers;
pub(super) mod lost_bindings;
pub(super) mod notices;
pub(super) mod notifications;
pub(super) mod pending;
pub(super) mod progress;
pub(super) mod readers;
pub(super) mod receipts;
pub(super) mod removals;
pub(super) mod tracking;
