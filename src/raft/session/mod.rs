//! This node's session in the replicated state: its callers' unanswered requests and their bound
//! state.
//!
//! Holds the pending batches, the clients with bound writes, the receipts, and the notices for the
//! node. Sends nothing and does not know Raft. Invariant: a reply comes only from an entry that
//! this node has applied.

pub mod batch;
pub mod clients;
mod failed_removals;
pub mod followers;
mod inheritance;
pub mod interest;
pub mod lost_bindings;
pub mod notices;
pub mod notifications;
pub mod pending;
pub mod progress;
pub mod readers;
pub mod receipts;
pub mod removals;
pub mod tracking;
