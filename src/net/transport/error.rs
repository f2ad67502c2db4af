//! Transport errors, classified by how the caller can react.
//!
//! Invariant: [`Error::effect_is_none`] is true only if the peer has certainly not seen the data,
//! and never will.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Class;

/// An error in communicating with a peer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The peer did not answer the dial. Retry later.
    #[error("{address} cannot be reached: {reason}")]
    Unreachable {
        /// The dialled address.
        address: SocketAddr,
        /// The underlying network error.
        reason: String,
    },
    /// One side rejected the other because the secret, cluster, settings, version or node id
    /// differ. Either an operator must act, or the expected node is no longer at that address.
    #[error("refused between this node and {address}: {reason}")]
    Refused {
        /// The peer's address.
        address: SocketAddr,
        /// An explanation for the operator.
        reason: String,
    },
    /// The stream or its connection ended. Open a new one; recent data may or may not have arrived.
    #[error("link closed: {reason}")]
    Closed {
        /// The reason the stream ended.
        reason: String,
    },
    /// The stream or its connection ended before anything was sent. Retry.
    #[error("not sent: {reason}")]
    NotSent {
        /// The reason nothing was sent.
        reason: String,
    },
    /// A frame exceeds the limit of its class. Do not retry. An incoming one also ends the stream.
    #[error("{class} frame of {size} bytes exceeds the limit of {limit} bytes")]
    TooLarge {
        /// The class of the stream.
        class: Class,
        /// The frame's actual or declared size in bytes.
        size: u64,
        /// The limit of the class in bytes.
        limit: u64,
    },
    /// The peer violated the protocol. Abandon the stream.
    #[error("malformed {what} from the peer")]
    Malformed {
        /// The kind of message that was expected.
        what: &'static str,
    },
    /// The call timed out. Retry only if the request is idempotent or `is_sent` is `false`.
    #[error("no answer within {} ms{}", waited.as_millis(), if *is_sent { "" } else { ", and the request was not sent" })]
    Deadline {
        /// The timeout that elapsed.
        waited: Duration,
        /// Whether the request may have reached the peer.
        is_sent: bool,
    },
    /// The peer received the request but declined to reply.
    #[error("the peer declined to answer")]
    NoAnswer,
    /// An unrecoverable error, such as a port in use or a bad secret file. Stop the node.
    #[error("{what}")]
    Fatal {
        /// A description of the problem.
        what: String,
        /// The underlying I/O error, if any.
        #[source]
        source: Option<Arc<io::Error>>,
    },
}

impl Error {
    /// Returns `true` if the peer has certainly not received the data.
    #[must_use]
    pub fn effect_is_none(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Refused { .. } | Self::Fatal { .. } => true,
            Self::TooLarge { .. } | Self::NotSent { .. } => true,
            Self::Deadline { is_sent, .. } => !is_sent,
            Self::Closed { .. } | Self::Malformed { .. } | Self::NoAnswer => false,
        }
    }

    pub(super) fn closed(reason: impl Into<String>) -> Self {
        Self::Closed { reason: reason.into() }
    }

    pub(super) fn fatal(what: impl Into<String>) -> Self {
        Self::Fatal { what: what.into(), source: None }
    }

    pub(super) fn fatal_io(what: impl Into<String>, source: io::Error) -> Self {
        let what = format!("{}: {source}", what.into());
        Self::Fatal { what, source: Some(Arc::new(source)) }
    }
}

/// The error of a dial, with what the dialler can learn from it about the address.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{error}")]
pub struct DialError {
    pub error: Error,
    pub kind: DialErrorKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialErrorKind {
    /// A node is there, but has too many handshakes under way.
    Busy,
    /// The address is this node's own.
    ThisNode,
    /// The node there keeps its state in another store, and so belongs to another fleet.
    OtherStore,
    Other,
}

impl From<Error> for DialError {
    fn from(error: Error) -> Self {
        Self { error, kind: DialErrorKind::Other }
    }
}

impl From<DialError> for Error {
    fn from(failure: DialError) -> Self {
        failure.error
    }
}
