//! Request errors, classified by how the caller can react.
//!
//! Invariant: [`RequestError::effect_is_none`] is true only if no responder has received the
//! request, and none ever will.

use std::fmt;
use std::time::Duration;

use quorate_base::ids::NodeId;
use serde::{Deserialize, Serialize};

/// The reason a request got no reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RequestError {
    /// Neither this node nor any linked peer has a responder for the channel.
    #[error("no responders")]
    NoResponders,
    /// The responder's process died or its link broke. The request may have been handled.
    #[error("the responder on node {node} is gone")]
    Gone {
        /// The responder's node.
        node: NodeId,
    },
    /// The responder took the request and dropped it without a reply.
    #[error("the responder declined to reply")]
    Declined,
    /// There was no reply in time.
    #[error("no reply within {} ms{}", waited.as_millis(), unsent(*was_sent))]
    Timeout {
        /// The timeout that elapsed.
        waited: Duration,
        /// Whether a responder may have received the request.
        was_sent: bool,
    },
    /// All responders on the chosen node are at their limit. Retry later.
    #[error("responder is busy: {waiting} {unit} wait, the limit is {limit}")]
    Busy {
        /// The responder's current load, measured in `unit`.
        waiting: u64,
        /// `responder_requests_max` or `responder_bytes_max`.
        limit: u64,
        /// The unit of `waiting` and `limit`.
        unit: Unit,
    },
    /// This node has too many requests in flight. Retry later.
    #[error("too much is asked at once: {waiting} {unit} wait for replies, the limit is {limit}")]
    TooMany {
        /// The amount in flight, measured in `unit`.
        waiting: u64,
        /// `requests_max` or `requests_bytes_max`.
        limit: u64,
        /// The unit of `waiting` and `limit`.
        unit: Unit,
    },
    /// The outbox to the responder's node is full. Retry later.
    #[error("{waiting} bytes wait for node {node}, the limit is {limit}")]
    LinkFull {
        /// The responder's node.
        node: NodeId,
        /// The bytes currently queued.
        waiting: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The request is too large. Do not retry.
    #[error("request of {size} bytes exceeds message_max of {limit} bytes")]
    TooLarge {
        /// The size of channel and payload in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The channel name is too long. Do not retry.
    #[error("name of {size} bytes exceeds name_max of {limit} bytes")]
    NameTooLong {
        /// The name's length in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The responder replied, but the reply exceeds `message_max` or the free space to send it
    /// back.
    #[error("reply of {size} bytes exceeds the {limit} bytes that there is room for")]
    ReplyTooLarge {
        /// The reply's size in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// This node has stopped. Use another node.
    #[error("this node has stopped{}", unsent(*was_sent))]
    Closed {
        /// Whether a responder may have received the request.
        was_sent: bool,
    },
}

const fn unsent(was_sent: bool) -> &'static str {
    if was_sent { "" } else { ", and the request was not sent" }
}

/// The unit of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unit {
    /// Number of requests.
    Requests,
    /// Bytes of the requests' channels and payloads.
    Bytes,
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Requests => "requests",
            Self::Bytes => "bytes",
        })
    }
}

impl RequestError {
    /// Returns `true` if no responder has received or will receive the request, so a retry is safe.
    #[must_use]
    pub const fn effect_is_none(&self) -> bool {
        match self {
            Self::NoResponders | Self::Busy { .. } | Self::TooMany { .. } => true,
            Self::LinkFull { .. } | Self::TooLarge { .. } | Self::NameTooLong { .. } => true,
            Self::Timeout { was_sent, .. } | Self::Closed { was_sent } => !*was_sent,
            Self::Gone { .. } | Self::Declined | Self::ReplyTooLarge { .. } => false,
        }
    }
}
