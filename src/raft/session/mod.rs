//! This node's session in the replicated state: its callers' unanswered requests and their bound
//! state.
//!
//! Holds the pending batches, the clients with bound writes, the receipts, and the notices for the
//! node. Sends nothing and does not know Raft. Invariant: a reply comes only from an entry that
//! this node has applied.

pub(crate) mod batch;
pub(crate) mod clients;
mod failed_removals;
pub(crate) mod followers;
mod inheritance;
pub(crate) mod lost_bindings;
pub(crate) mod notices;
pub(crate) mod notifications;
pub(crate) mod pending;
pub(crate) mod progress;
pub(crate) mod readers;
pub(crate) mod receipts;
pub(crate) mod removals;
pub(crate) mod tracking;
