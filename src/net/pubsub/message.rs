//! Messages, the three kinds of subscription, and loss reports.
//!
//! Invariant: a large payload is shared, never copied per subscriber.

use bytes::Bytes;
use quorate_base::ids::NodeId;
use serde::{Deserialize, Serialize};

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// An exact channel: `SUBSCRIBE`.
    Channel,
    /// A glob over channels: `PSUBSCRIBE`.
    Pattern,
    /// A sharded channel, in a separate namespace: `SSUBSCRIBE`.
    Sharded,
}

/// A message to publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    /// The channel's namespace. [`Kind::Pattern`] is treated as [`Kind::Channel`].
    pub kind: Kind,
    /// The channel to publish to.
    pub channel: Bytes,
    /// The message body.
    pub payload: Bytes,
}

/// A message as delivered to a subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The kind of the matching subscription. A message is delivered once per matching
    /// subscription.
    pub kind: Kind,
    /// The pattern that matched, for [`Kind::Pattern`].
    pub pattern: Option<Bytes>,
    /// The channel that the message was published to.
    pub channel: Bytes,
    /// The message body.
    pub payload: Bytes,
    /// The log position of the publishing node's last write before this message, or 0 if none.
    pub position: u64,
    /// `true` if causal delivery timed out before this node applied [`Message::position`], so a
    /// local read may miss the publisher's writes. Always `false` for non-causal subscribers.
    pub is_ahead: bool,
    /// The number of unreceived messages that this one replaced under
    /// [`Policy::LatestOnly`](super::Policy::LatestOnly). Always 0 under other policies.
    pub replaced: u64,
}

/// An item received by a subscriber: a message or a loss report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// A message.
    Message(Message),
    /// Messages were lost. The report overtakes queued messages, so the gap may lie before, between
    /// or after them. Unreported losses with the same cause are summed.
    Lost(Lost),
}

impl Delivery {
    /// Returns the message, or `None` for a loss report.
    #[must_use]
    pub fn message(self) -> Option<Message> {
        match self {
            Self::Message(message) => Some(message),
            Self::Lost(_) => None,
        }
    }
}

/// A report of lost messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    /// Where the messages were lost.
    pub cause: Cause,
    /// The number of lost messages, or `None` if unknown because the publisher died or its link
    /// broke. If only some losses can be counted, a report with `None` follows the counted one.
    pub count: Option<u64>,
}

/// Where messages were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// In this subscriber's own queue, because it was too slow.
    Slow,
    /// In transit, because the publisher's link to this node broke or its outbox overflowed. The
    /// messages may have been for channels that this subscriber is not subscribed to.
    Link {
        /// The node that published the messages.
        publisher: NodeId,
    },
    /// Like [`Cause::Link`], but from too many publishers to list, or from nodes that came and went
    /// while this node was out of the cluster. Also covers messages of scripts and transactions
    /// whose log entries this node skipped or could not keep up with, and those lost on the way
    /// from a gateway.
    Links,
    /// Keyspace notifications were skipped because their queue overflowed, or because this node
    /// installed a snapshot (with an unknown count). They may concern keys that this subscriber
    /// does not watch.
    Keyspace,
}
