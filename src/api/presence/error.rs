//! Errors of `Presence` calls, grouped by how the caller can handle them.
//!
//! Invariant: [`Error::effect_is_none`] says whether the command certainly had no effect.

use std::time::Duration;

use quorate_data::command;
use quorate_net::pubsub;

use crate::node;

/// An error from a presence call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The command was rejected, and retrying will not help. The text is the Redis error.
    #[error("{text}")]
    Refused {
        /// `WRONGTYPE Operation against …`, `ERR value is not an integer or out of range`, …
        text: String,
    },
    /// No node or server accepted the command in time, so it had no effect. Retry later.
    #[error("{text}; given up after {} ms", waited.as_millis())]
    Unavailable {
        /// The error of the last attempt.
        text: String,
        /// The time spent retrying.
        waited: Duration,
    },
    /// The command may have taken effect: it was in flight during a stall, a timeout or a
    /// disconnect. Check before retrying.
    #[error("{text}")]
    Unknown {
        /// The error of the last attempt.
        text: String,
    },
    /// Pub/sub rejected a topic or message. The text names the exceeded limit.
    #[error("{0}")]
    Messages(#[from] pubsub::Error),
    /// The [`Queue`](super::Queue) is full, so the call had no effect. Await earlier calls first.
    #[error("{waiting} calls wait, which is the limit of the queue")]
    QueueFull {
        /// The capacity of the queue.
        waiting: usize,
    },
    /// The presence is shut down or its node has stopped. The call had no effect.
    #[error("this presence is shut down")]
    ShutDown,
    /// The reply has the wrong shape for the command, so the server is not Redis-compatible.
    #[error("unexpected reply to {command}: {reply}")]
    Unexpected {
        /// The name of the command.
        command: String,
        /// The reply that was received.
        reply: String,
    },
    /// A setting is invalid.
    #[error("{text}")]
    Setting {
        /// The setting's name and the problem.
        text: String,
    },
}

impl Error {
    /// Returns `true` if the call certainly had no effect.
    #[must_use]
    pub const fn effect_is_none(&self) -> bool {
        match self {
            Self::Refused { .. }
            | Self::Unavailable { .. }
            | Self::Messages(_)
            | Self::QueueFull { .. }
            | Self::ShutDown
            | Self::Setting { .. } => true,
            Self::Unknown { .. } | Self::Unexpected { .. } => false,
        }
    }

    pub(super) fn from_node(error: &node::Error, waited: Duration) -> Self {
        let text = error.to_string();
        match error {
            node::Error::TryAgain | node::Error::ClusterDown { .. } => {
                Self::Unavailable { text, waited }
            }
            node::Error::Unknown => Self::Unknown { text },
            node::Error::TooLarge { .. } => Self::Refused { text },
            node::Error::Stopped => Self::ShutDown,
        }
    }
}

impl From<command::Error> for Error {
    fn from(error: command::Error) -> Self {
        Self::Refused { text: error.to_string() }
    }
}
