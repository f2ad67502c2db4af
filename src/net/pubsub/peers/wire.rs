//! The frames of a peer stream.
//!
//! ```text
//! message   0x00 | kind u8 | count id u64 | position u64 | channel length u32 | channel | payload       big-endian
//! control   0x01 | Control, by codec                                                     at most 1 MiB
//! request, reply   0x02 and 0x03, see `requests/frame.rs`
//! stamped message  0x04 | stamp | the rest of a message
//! ```
//!
//! A message's frame is the same for every peer, so it is encoded once. Its sequence number comes
//! from the preceding [`Control::Run`]. Invariants: no bytes from a peer cause a panic; a decoded
//! message shares its frame's memory.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_base::codec;
use quorate_base::ids::NodeId;
use serde::{Deserialize, Serialize};

use crate::pubsub::Kind;
use crate::pubsub::interest::Name;
use crate::pubsub::light::stamp::{STAMP_LEN, Stamp};
use crate::pubsub::light::wire::Attachment;
use crate::pubsub::requests::frame;
use crate::pubsub::subscribers::deliver::MessageRef;

const MESSAGE: u8 = 0;
const CONTROL: u8 = 1;
const STAMPED: u8 = 4;
const CHANNEL: u8 = 0;
const SHARDED: u8 = 1;
const HEADER_LEN: usize = 1 + 1 + 8 + 8 + 4;
/// Maximum size of a control frame, which also bounds the allocations for decoding it.
const CONTROL_MAX: usize = 1024 * 1024;
/// Approximate chunk size in bytes for splitting lists across control frames.
pub(crate) const CHUNK_BYTES: usize = 256 * 1024;
/// Maximum number of names in one prune or graft.
pub(crate) const NAMES_MAX: usize = CHUNK_BYTES / 8 + 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    Message(Publication),
    Control(Control),
    Request(frame::Request),
    Reply(frame::Reply),
}

/// A message on its way to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Publication {
    pub(crate) stamp: Option<Stamp>,
    pub(crate) kind: Kind,
    /// Nonzero if the publisher wants the receiver count. The messages of a run share one id.
    pub(crate) count_id: u64,
    /// The log position of the last write of the publisher's node.
    pub(crate) position: u64,
    pub(crate) channel: Bytes,
    pub(crate) payload: Bytes,
}

impl Publication {
    pub(crate) fn publisher(&self) -> Option<NodeId> {
        self.stamp.and_then(Stamp::publisher)
    }

    pub(crate) fn as_message(&self) -> MessageRef<'_> {
        MessageRef { channel: &self.channel, payload: &self.payload, position: self.position }
    }
}

/// A control frame. `Counts`, `Answer`, `SeekReply`, `Refused`, `Prune`, `Graft` and `Received`
/// travel back to the publisher; the publisher sends all others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Control {
    /// Never sent. It keeps the indexes of the other variants.
    Retired,
    /// The following messages are numbered consecutively from `first`.
    Run {
        first: u64,
    },
    /// Asks the receiver to open a peer stream back and send [`Control::Attached`] on it.
    Attach {
        id: u64,
    },
    /// Confirms that the sender's later messages will arrive on this peer stream.
    Attached {
        id: u64,
    },
    /// A query about the receiver's subscriptions.
    Query {
        id: u64,
        question: Question,
    },
    /// Pairs of count id and number of subscriptions reached, one per message.
    Counts(Vec<(u64, u64)>),
    /// One chunk of the answer to a query.
    Answer {
        id: u64,
        answer: Answer,
        is_last: bool,
    },
    /// Asks whether the receiver has a responder for `channel`.
    Seek {
        id: u64,
        channel: Bytes,
    },
    SeekReply {
        id: u64,
        has_responder: bool,
    },
    /// There will be no reply to a request.
    Refused {
        id: u64,
        refusal: frame::Refusal,
    },
    /// Asks the publisher to stop sending these channels.
    Prune {
        names: Vec<Name>,
    },
    /// Asks the publisher to resume sending these channels and to acknowledge that.
    Graft {
        id: u64,
        names: Vec<Name>,
    },
    /// Acknowledges a graft. Valid only on the stream `attempt`, on which the graft arrived.
    Grafted {
        attempt: u64,
        id: u64,
    },
    /// Later frames must wait for the log's messages up to `position`.
    Behind {
        position: u64,
    },
    /// The next message on `channel` is a call: route its answer on `reply` to the sender only.
    ReplyTo {
        channel: Bytes,
        reply: Bytes,
    },
    /// The sender now serves the subscribers of `node`.
    Serves {
        node: NodeId,
        attachment: Attachment,
    },
    /// The sender's stream with `node` has broken.
    Detached {
        node: NodeId,
        attachment: Attachment,
    },
    /// Messages of a light node are lost. Has a number like a message.
    Lost {
        publisher: NodeId,
        count: Option<u64>,
    },
    /// The first frame of each QUIC stream of a peer stream.
    Resume {
        hello: Hello,
        repeat: Repeat,
    },
    /// The receiver needs no message before `next` again.
    Received {
        next: u64,
    },
}

/// Identifies a QUIC stream of a peer stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The publisher's generation. Streams are ordered by generation, then by `attempt`.
    pub(crate) generation: u64,
    /// Grows with every stream that the publisher opens.
    pub(crate) attempt: u64,
    /// The id of the peer stream. Sequence numbers continue across its QUIC streams.
    pub(crate) peer_stream: u64,
    /// The sequence number at which this stream starts.
    pub(crate) next: u64,
}

/// The messages that a stream sends again. The receiver skips those that it may have delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Repeat {
    /// The id of the peer stream that began the numbering. The one to a returning peer has a new id
    /// but continues the numbers.
    pub(crate) origin: u64,
    /// The number of the first repeated message. They end before [`Hello::next`].
    pub(crate) first: u64,
}

/// A query about a node's local subscribers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Lists the names that have a subscriber.
    Names { kind: Kind, pattern: Option<Bytes> },
    /// Counts the direct subscribers of each channel.
    Counts { kind: Kind, channels: Vec<Bytes> },
    /// Counts the subscriptions, including patterns, that match each name.
    Receivers { names: Vec<Name> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    Names(Vec<Bytes>),
    /// Answers [`Question::Counts`] or [`Question::Receivers`], in the order asked.
    Counts(Vec<u64>),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("message frame of {0} bytes is cut short")]
    Truncated(usize),
    #[error("unknown frame {0}")]
    Unknown(u8),
    #[error("control frame of {0} bytes exceeds the limit of {CONTROL_MAX} bytes")]
    TooLarge(usize),
    #[error("malformed control frame: {0}")]
    Malformed(#[from] codec::Error),
}

#[cfg(test)]
pub(crate) fn message(
    kind: Kind,
    count_id: u64,
    position: u64,
    channel: &[u8],
    payload: &[u8],
) -> Bytes {
    messages(kind, count_id, channel, [(None, position, payload)].into_iter()).remove(0)
}

/// Encodes a run of `(stamp, position, payload)` messages into frames that share one allocation.
pub(crate) fn messages<'a>(
    kind: Kind,
    count_id: u64,
    channel: &[u8],
    run: impl Iterator<Item = (Option<Stamp>, u64, &'a [u8])> + Clone,
) -> Vec<Bytes> {
    let sizes = run.clone().map(|(stamp, _, payload)| {
        stamp.map_or(0, |_| STAMP_LEN) + HEADER_LEN + channel.len() + payload.len()
    });
    let mut buffer = Vec::with_capacity(sizes.clone().sum());
    for (stamp, position, payload) in run {
        buffer.push(if stamp.is_some() { STAMPED } else { MESSAGE });
        if let Some(stamp) = stamp {
            stamp.encode(&mut buffer);
        }
        buffer.push(if kind == Kind::Sharded { SHARDED } else { CHANNEL });
        buffer.extend(count_id.to_be_bytes());
        buffer.extend(position.to_be_bytes());
        buffer.extend(u32::try_from(channel.len()).unwrap_or(u32::MAX).to_be_bytes());
        buffer.extend_from_slice(channel);
        buffer.extend_from_slice(payload);
    }
    let mut buffer = Bytes::from(buffer);
    sizes.map(|size| buffer.split_to(size)).collect()
}

pub(crate) fn control(control: &Control) -> Bytes {
    let mut frame = BytesMut::with_capacity(32);
    frame.put_u8(CONTROL);
    codec::encode_into(control, &mut frame);
    frame.freeze()
}

pub(crate) fn decode(mut frame: Bytes) -> Result<Frame, Error> {
    let size = frame.len();
    match frame.try_get_u8().map_err(|_| Error::Truncated(size))? {
        tag @ (MESSAGE | STAMPED) => {
            decode_publication(tag, frame).ok_or(Error::Truncated(size)).map(Frame::Message)
        }
        CONTROL if size > CONTROL_MAX => Err(Error::TooLarge(size)),
        CONTROL => Ok(Frame::Control(codec::decode(&frame)?)),
        frame::REQUEST => {
            frame::decode_request(frame).ok_or(Error::Truncated(size)).map(Frame::Request)
        }
        frame::REPLY => frame::decode_reply(frame).ok_or(Error::Truncated(size)).map(Frame::Reply),
        other => Err(Error::Unknown(other)),
    }
}

fn decode_publication(tag: u8, mut frame: Bytes) -> Option<Publication> {
    let stamp = if tag == STAMPED { Some(Stamp::decode(&mut frame)?) } else { None };
    let kind = match frame.try_get_u8().ok()? {
        CHANNEL => Kind::Channel,
        SHARDED => Kind::Sharded,
        _ => return None,
    };
    let count_id = frame.try_get_u64().ok()?;
    let position = frame.try_get_u64().ok()?;
    let length = usize::try_from(frame.try_get_u32().ok()?).ok()?;
    if length > frame.len() {
        return None;
    }
    let channel = frame.split_to(length);
    Some(Publication { stamp, kind, count_id, position, channel, payload: frame })
}

/// Splits a list into chunks of about [`CHUNK_BYTES`] bytes and at most [`NAMES_MAX`] names. Always
/// returns at least one chunk, which may be empty.
pub(crate) fn chunks<T>(names: Vec<T>, length: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut chunks = Vec::new();
    let mut chunk = Vec::new();
    let mut size = 0;
    for name in names {
        if size > CHUNK_BYTES {
            chunks.push(std::mem::take(&mut chunk));
            size = 0;
        }
        size += length(&name) + size_of::<u64>();
        chunk.push(name);
    }
    chunks.push(chunk);
    chunks
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[track_caller]
    fn check(frame: Frame, golden: &str) {
        let bytes = match &frame {
            Frame::Message(m) => message(m.kind, m.count_id, m.position, &m.channel, &m.payload),
            Frame::Control(c) => control(c),
            Frame::Request(r) => frame::request(r.attempt, r.id, &r.channel, &r.payload),
            Frame::Reply(r) => frame::reply(r.id, &r.payload),
        };
        assert_eq!(hex(&bytes), golden);
        assert_eq!(decode(bytes).unwrap(), frame);
    }

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn format_is_golden() {
        let channel = bytes("news");
        let payload = bytes("hi");
        let publication = Publication {
            stamp: None,
            kind: Kind::Channel,
            count_id: 0,
            position: 0,
            channel,
            payload,
        };
        check(
            Frame::Message(publication),
            "000000000000000000000000000000000000000000046e6577736869",
        );
        let channel = bytes("");
        let payload = bytes("");
        let publication = Publication {
            stamp: None,
            kind: Kind::Sharded,
            count_id: 258,
            position: 3,
            channel,
            payload,
        };
        check(Frame::Message(publication), "00010000000000000102000000000000000300000000");
        let hello = Hello { generation: 300, attempt: 2, peer_stream: 1, next: 7 };
        let repeat = Repeat { origin: 1, first: 5 };
        check(Frame::Control(Control::Resume { hello, repeat }), "010112fb2c010201070105");
        check(Frame::Control(Control::Received { next: 7 }), "01011307");
        check(Frame::Control(Control::Run { first: 5 }), "01010105");
        check(Frame::Control(Control::Attach { id: 9 }), "01010209");
        check(Frame::Control(Control::Attached { id: 9 }), "01010309");
        let question = Question::Names { kind: Kind::Channel, pattern: Some(bytes("a*")) };
        check(Frame::Control(Control::Query { id: 1, question }), "0101040100000102612a");
        let question = Question::Counts { kind: Kind::Sharded, channels: vec![bytes("a")] };
        check(
            Frame::Control(Control::Query { id: 1, question }),
            "0101040101020101 61".replace(' ', "").as_str(),
        );
        check(Frame::Control(Control::Counts(vec![(1, 2), (3, 4)])), "0101050201020304");
        let answer = Answer::Names(vec![bytes("a"), bytes("")]);
        check(
            Frame::Control(Control::Answer { id: 1, answer, is_last: true }),
            "0101060100020161 0001".replace(' ', "").as_str(),
        );
        let answer = Answer::Counts(vec![3]);
        check(
            Frame::Control(Control::Answer { id: 1, answer, is_last: false }),
            "0101060101010300",
        );
        let names = vec![(Kind::Channel, bytes("a")), (Kind::Sharded, bytes("bc"))];
        check(Frame::Control(Control::Prune { names: names.clone() }), "01010a0200016102026263");
        check(Frame::Control(Control::Graft { id: 5, names }), "01010b050200016102026263");
        check(Frame::Control(Control::Grafted { attempt: 300, id: 5 }), "01010cfb2c0105");
        let channel = Bytes::from_static(b"a");
        let reply = Bytes::from_static(b"bc");
        check(Frame::Control(Control::ReplyTo { channel, reply }), "01010e0161026263");
    }

    #[test]
    fn largest_chunk_fits_a_frame() {
        for length in [0, 1, 7, 1_000, 512 * 1024] {
            let name = (Kind::Channel, Bytes::from(vec![7; length]));
            let names = vec![name; (1 << 20) / length.max(8)];
            for names in chunks(names, |(_, name)| name.len()) {
                assert!(names.len() <= NAMES_MAX, "{}", names.len());
                assert!(decode(control(&Control::Graft { id: u64::MAX, names })).is_ok());
            }
        }
    }

    #[test]
    fn large_lists_go_in_pieces_that_fit() {
        let names: Vec<Bytes> = (0..20).map(|_| Bytes::from(vec![7; 64 * 1024])).collect();
        let chunks = chunks(names.clone(), Bytes::len);
        assert!(chunks.len() > 1);
        assert_eq!(chunks.concat(), names);
        for chunk in chunks {
            let answer = Answer::Names(chunk);
            let frame = control(&Control::Answer { id: 1, answer, is_last: false });
            assert!(decode(frame).is_ok());
        }
        assert_eq!(super::chunks(Vec::new(), Bytes::len), [Vec::<Bytes>::new()]);
    }

    proptest! {
        #[test]
        fn any_bytes_are_decoded_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _refused = decode(Bytes::from(bytes));
        }

        #[test]
        fn any_control_like_bytes_are_decoded_or_refused(
            variant in 0_u8..18,
            rest in prop::collection::vec(any::<u8>(), 0..64),
        ) {
            let _refused = decode(Bytes::from([&[CONTROL, codec::VERSION, variant], &rest[..]].concat()));
        }
    }
}
