//! Keeps a copy of the cluster's state in an object store (an S3 bucket or a folder), so that the
//! state survives the loss of all machines. A lease in the same store ensures that only one side of
//! a network partition serves.
//!
//! One object, the *head*, holds the lease and names the stored copy. It changes only by
//! conditional writes. The copy is a *chain*: a snapshot and the log entries after it. The leader
//! uploads the entries and renews the lease. Each renewal gives it a *permit*, which is the time
//! until which it may serve. A cluster that uses a store is *attached* to it: its replicated state
//! has the store's address.
//!
//! docs/internals/store.md has the rules, and `recovery/machine/acquisition.rs` continues from the
//! copy. The released type `Store` is unrelated: it is a node's data folder.
//!
//! Invariant: a node that has no store in its settings, in a cluster that is not attached, runs no
//! timer and sends no message for any of this.

pub(super) mod access;
pub(super) mod activity;
pub(super) mod addresses;
mod archive;
pub(super) mod audit;
mod cache;
pub(super) mod chain;
mod format;
pub(super) mod hand_over;
mod hand_over_policy;
pub(super) mod head;
pub(super) mod leadership;
pub(super) mod lone_holder;
pub(super) mod member;
mod old_leader;
pub(super) mod options;
pub(super) mod outage;
pub(super) mod owners;
pub(super) mod recovery_edits;
pub(super) mod remote;
mod renewal;
pub(super) mod request;
pub(super) mod shared;
mod space;
pub(super) mod state;
pub(super) mod successor;
#[cfg(test)]
mod tests;
mod upload;
pub(super) mod upload_on_demand;

use std::time::Duration;

use quorate_base::time::timeouts::RESPONSE_TIMEOUT;

/// How long a permit lasts, from before the request that has earned it.
const PERMIT_TIME: Duration = RESPONSE_TIMEOUT.saturating_mul(7);
/// With less than this left of its permit and a late renewal, the leader asks for outage promises.
const PERMIT_LOW: Duration = RESPONSE_TIMEOUT.saturating_mul(4);
/// How long a head must be unchanged before an acquisition, and how long an outage promise holds.
/// It outlasts a permit even if one clock is a tenth fast and the other a tenth slow.
pub(super) const LAPSE_TIME: Duration = RESPONSE_TIMEOUT.saturating_mul(9);
