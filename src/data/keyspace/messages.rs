//! Pub/sub messages that are published through the log.
//!
//! Their count is part of the state. The messages of the current entry are kept only until the node
//! takes them. Invariant: a node that skips entries by a snapshot can tell whether it has missed
//! messages.

use serde::{Deserialize, Serialize};

use super::Keyspace;
use crate::command::reply::Message;
use crate::command::{PublishCommand, Reply};

/// The number of messages published through the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageCount {
    count: u64,
    /// The revision of the last message. Distinguishes two histories with the same count.
    revision: u64,
}

impl MessageCount {
    pub(super) const fn is_any(&self) -> bool {
        self.count > 0
    }

    /// Returns the number of messages since `before`, or `None` if `self` cannot follow it.
    pub fn since(self, before: Self) -> Option<u64> {
        let is_later = self.count > before.count && self.revision > before.revision;
        (is_later || self == before).then(|| self.count.saturating_sub(before.count))
    }
}

/// A message published by the last applied entry.
#[derive(Debug)]
#[doc(hidden)]
pub struct LoggedMessage {
    /// The number of the entry's keyspace notifications that precede this message.
    pub after: usize,
    pub message: Message,
}

#[doc(hidden)]
impl Keyspace {
    pub(super) fn publish(&mut self, command: &PublishCommand) -> Reply {
        let PublishCommand::Send(message) = command;
        let count = self.messages.count.saturating_add(1);
        self.messages = MessageCount { count, revision: self.revision };
        self.notifications.publish(message.clone());
        Reply::Integer(0)
    }

    pub const fn message_count(&self) -> MessageCount {
        self.messages
    }

    pub fn take_published(&mut self) -> Vec<LoggedMessage> {
        self.notifications.take_published()
    }
}
