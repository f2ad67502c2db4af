//! Commands on state that is bound to a session or to one of its clients.
//!
//! Only the node submits them, so they have no row in the command table. Their effect is in
//! `keyspace/bound`. `entry.rs` defines how an operation is bound.
//!
//! The matchmaker's driver writes the listings of rooms with `SetField` and `Exchange`. A plain
//! bound `HSET` would make its writer the owner, so a process that locks another process's room
//! would take over that room's row. The price is that an exchange carries the old text of the row,
//! and must be repeated if the row has changed.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A compare-and-swap on one hash field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// The field.
    pub field: Bytes,
    /// The expected value.
    pub held: Bytes,
    /// The new value, or `None` to remove the field.
    pub value: Option<Bytes>,
}

/// A command on bound state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BoundCommand {
    /// Removes all state bound to a disconnected client of the submitting session.
    ///
    /// Reply: the number of items released. Cost: O(B log N) to release B of N bound items.
    Release {
        /// The client, as in [`Binding::Client`](crate::command::entry::Binding::Client); 0 for the
        /// node itself.
        client: u64,
    },
    /// Sets a hash field, unless it is bound to the live session of another node.
    ///
    /// Reply: 1 if new, 0 if updated, nil if another node owns it. Cost: O(log bound items).
    SetField {
        /// The key.
        key: Bytes,
        /// The field.
        field: Bytes,
        /// The value.
        value: Bytes,
    },
    /// Writes or removes each hash field that has its expected value. Bindings are preserved.
    ///
    /// Reply: the number of fields written or removed. Cost: O(1) per field.
    Exchange {
        /// The key.
        key: Bytes,
        /// The fields.
        fields: Vec<Exchange>,
    },
}

impl BoundCommand {
    /// Returns `true` if the command may change the state.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Release { .. } | Self::SetField { .. } | Self::Exchange { .. } => true,
        }
    }
}
