//! The frames between a light node and its gateway.
//!
//! Messages to the light node, requests to its responders and their replies are frames of
//! `peers/wire.rs`. Everything else is the byte `0x05` and an [`Up`] or a [`Down`], by codec.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_base::codec;
use quorate_base::ids::{FormationId, GroupId, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::pubsub::peers::wire::{self, Answer, Frame, Question};
use crate::pubsub::{Kind, RequestError};
use crate::transport::{self, Class, Purpose};

pub(crate) const PURPOSE: Purpose =
    Purpose { class: Class::Publish, group: GroupId(1), formation: FormationId::NONE };

const TAG: u8 = 5;

/// Identifies one stream of a light node. Greater means newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Attachment {
    pub(crate) generation: u64,
    pub(crate) number: u64,
}

/// A subscription or a responder's channel on a light node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Topic {
    Messages(Kind, Bytes),
    Requests(Bytes),
}

/// A frame from a light node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Up {
    /// The first frame. `resumes` names a broken stream whose queued messages are still wanted.
    Hello {
        attachment: Attachment,
        resumes: Option<Attachment>,
    },
    /// Sets the number of subscriptions or responders of a topic.
    Listen {
        topic: Topic,
        count: u64,
    },
    /// Ends the initial list of topics.
    Listed,
    /// The light node now uses this stream alone.
    Activate,
    /// Asks for [`Down::Synced`] once all earlier topics are in effect.
    Sync(u64),
    /// Later frames must wait for the log's messages up to this position.
    Behind(u64),
    Call {
        id: u64,
        call: Call,
    },
    /// Asks for all messages still in flight, and those of log entries up to `position`, before the
    /// light node moves away. The answer is `Down::Drained`.
    Drain {
        position: u64,
    },
}

/// Work that a gateway does for a light node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    Publish(Run),
    /// Reports that the light node has dropped messages that it published.
    Lost(Option<u64>),
    Query {
        question: Question,
        only: Option<NodeId>,
    },
    Request {
        channel: Bytes,
        payload: Bytes,
        timeout: Duration,
    },
}

/// Consecutive messages to one channel.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) kind: Kind,
    pub(crate) channel: Bytes,
    pub(crate) payloads: Vec<Bytes>,
    pub(crate) position: u64,
    /// The publisher's sequence number of the first message. See `Stamp::Direct`, also for
    /// `resumed_at`.
    pub(crate) number: u64,
    pub(crate) resumed_at: u64,
    pub(crate) want_count: bool,
    /// The channel on which the publisher awaits one reply.
    pub(crate) reply: Option<Bytes>,
}

/// A frame from a gateway.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Down {
    /// The first frame. Messages are numbered from `next`.
    Welcome {
        is_resumed: bool,
        next: u64,
    },
    /// The initial topics are in effect. The gateway delivers the messages of log entries after
    /// `position`.
    Listed {
        position: u64,
    },
    Synced(u64),
    /// The gateway has passed on all calls up to this id.
    Ack(u64),
    /// A part of the answer to a query.
    Answer {
        id: u64,
        answer: Answer,
    },
    Done {
        id: u64,
        outcome: Outcome,
    },
    /// Reports lost messages. It is numbered like a message, so that its own loss is noticed.
    Lost {
        loss: Loss,
        count: Option<u64>,
    },
    /// No more messages follow. Some may be missing unless `is_complete`.
    Drained {
        is_complete: bool,
    },
}

/// The result of a [`Call`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Counted { counts: Vec<u64>, is_complete: bool, receiver: Option<NodeId> },
    Answered { is_complete: bool },
    Replied(Result<Bytes, RequestError>),
}

/// Which messages were lost.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Loss {
    Link(NodeId),
    Links,
    /// Keyspace notifications, whose channels have these prefixes.
    Keyspace(Vec<Bytes>),
}

/// The reason why a stream has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error(transparent)]
    Transport(#[from] transport::Error),
    #[error(transparent)]
    Wire(#[from] wire::Error),
    #[error(transparent)]
    Limit(#[from] crate::pubsub::Error),
    #[error("an unexpected frame")]
    UnexpectedFrame,
    #[error("this node has given it up")]
    Abandoned,
}

impl StreamError {
    pub(super) fn log(&self, peer: NodeId) {
        if matches!(self, Self::Transport(_) | Self::Abandoned) {
            tracing::debug!(%peer, "the message stream of a light node ended: {self}");
        } else {
            tracing::warn!(%peer, "dropped the message stream of a light node: {self}");
        }
    }
}

pub(super) enum Decoded<T> {
    Light(T),
    Peer(Frame),
}

pub(super) fn encode(frame: &impl Serialize) -> Bytes {
    let mut bytes = BytesMut::with_capacity(32);
    bytes.put_u8(TAG);
    codec::encode_into(frame, &mut bytes);
    bytes.freeze()
}

pub(super) fn decode<T: DeserializeOwned>(frame: Bytes) -> Result<Decoded<T>, wire::Error> {
    match frame.split_first() {
        Some((&TAG, rest)) => Ok(Decoded::Light(codec::decode(rest)?)),
        _ => wire::decode(frame).map(Decoded::Peer),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_bytes_are_decoded_or_refused(
            variant in 0_u8..9,
            rest in prop::collection::vec(any::<u8>(), 0..64),
        ) {
            let frame = Bytes::from([&[TAG, codec::VERSION, variant], &rest[..]].concat());
            let _refused = (decode::<Up>(frame.clone()), decode::<Down>(frame));
        }
    }
}
