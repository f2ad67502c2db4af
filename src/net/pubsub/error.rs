//! Pub/sub errors. An error about a limit states both the limit and the actual value.

use std::time::Duration;

use quorate_base::ids::NodeId;

/// An error from subscribing, publishing or attaching to a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The subscriber fell too far behind and was dropped along with its queue. Close its
    /// connection, or resubscribe and assume that messages were missed.
    #[error(
        "subscriber is too slow: {messages} messages of {bytes} bytes waited, the limit is {limit} bytes"
    )]
    Overflow {
        /// The number of queued messages that were lost.
        messages: u64,
        /// The total size of the lost messages in bytes.
        bytes: u64,
        /// The limit that was exceeded: the hard one, or the soft one for too long.
        limit: u64,
    },
    /// This node has stopped. Use another node.
    #[error("this node has stopped")]
    Closed,
    /// The message is too large. Do not retry.
    #[error("message of {size} bytes exceeds message_max of {limit} bytes")]
    MessageTooLarge {
        /// The size of channel and payload in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The message is too large for a datagram. Publish it reliably instead.
    #[error("unreliable message of {size} bytes exceeds the limit of {limit} bytes")]
    DatagramTooLarge {
        /// The size of channel and payload in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The channel name or pattern is too long. Do not retry.
    #[error("name of {size} bytes exceeds name_max of {limit} bytes")]
    NameTooLong {
        /// The name's length in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The subscriber has too many subscriptions. Unsubscribe from some first.
    #[error(
        "{count} subscriptions of this subscriber reach subscriptions_per_subscriber_max of {limit}"
    )]
    SubscriberFull {
        /// The subscriber's current number of subscriptions.
        count: usize,
        /// The limit.
        limit: usize,
    },
    /// The node has too many subscriptions. Use another node.
    #[error("{count} subscriptions of this node reach subscriptions_max of {limit}")]
    TableFull {
        /// The node's current number of subscriptions.
        count: usize,
        /// The limit.
        limit: usize,
    },
    /// The peer did not open its stream to this node. Retry for as long as it is a member.
    #[error("no peer stream from node {peer} within {} ms", waited.as_millis())]
    NotAttached {
        /// The member that was asked.
        peer: NodeId,
        /// The timeout that applied.
        waited: Duration,
    },
}
