//! Messages published through the log, by a script or by a transaction that writes.
//!
//! Other messages never enter the log. Invariant: these commands are created only at level 3 or
//! above, so publishing does not raise the level.

use serde::{Deserialize, Serialize};

use super::reply::Message;

/// A command that publishes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PublishCommand {
    /// Each node delivers the message to its local subscribers when it applies the entry.
    ///
    /// Reply: 0, because subscriptions are not part of the replicated state.
    Send(Message),
}
