//! Pub/sub messages that are published through the log.
//!
//! Their count is part of the state. The messages of the current entry are kept only until the node
//! takes them. Invariant: a node that skips entries by a snapshot can tell whether it has missed
//! messages.
//!
//! # What subscribers see
//!
//! A message that a script publishes is replicated together with the script's writes. The same
//! applies to a transaction that writes or watches keys. Such messages arrive after their writes
//! and in the same order, even if the node that received the command dies.
//!
//! - Later messages from the same client wait for the replicated one, for up to
//!   `pubsub.causal_wait_max`.
//! - In Rust, if an ordinary message must arrive before the replicated one, first await its count
//!   of receivers. If the connection to a node breaks just then, the replicated message may still
//!   reach that node first.
//! - A node that lags behind can deliver the message to a client that subscribed just after it was
//!   published.
//! - The message is reported as lost, with the cause `link`, in three cases: a node catches up from
//!   a snapshot and so skips it, a node has 64 MiB of such messages queued, or it exceeds the
//!   node's `pubsub.message_max` or `pubsub.name_max`.
//! - The order is not guaranteed for a transaction that also subscribes or unsubscribes, or that a
//!   bridge sends to Redis. Such a transaction publishes ordinary messages after its writes.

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
pub struct LoggedMessage {
    /// The number of the entry's keyspace notifications that precede this message.
    pub after: usize,
    pub message: Message,
}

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
