//! Wire format of requests and replies. Lookups and refusals use control frames.
//!
//! ```text
//! request   0x02 | attempt u64 | id u64 | channel length u32 | channel | payload          big-endian
//! reply     0x03 | id u64 | payload                                      on the return path
//! ```
//!
//! Invariants: no bytes from a peer cause a panic; decoded data shares its frame's memory.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_base::ids::NodeId;
use serde::{Deserialize, Serialize};

pub(in crate::pubsub) const REQUEST: u8 = 2;
pub(in crate::pubsub) const REPLY: u8 = 3;

/// A request on its way to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::pubsub) struct Request {
    /// The QUIC stream this was queued for. If it arrives on another, the sender has failed it.
    pub(in crate::pubsub) attempt: u64,
    /// The id that the reply must carry.
    pub(in crate::pubsub) id: u64,
    pub(in crate::pubsub) channel: Bytes,
    pub(in crate::pubsub) payload: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::pubsub) struct Reply {
    pub(in crate::pubsub) id: u64,
    pub(in crate::pubsub) payload: Bytes,
}

/// Why there is no reply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::pubsub) enum Refusal {
    /// The channel has no responder here, so the request was not delivered.
    NoResponder,
    /// The responders are too busy; none of them got the request.
    Busy { waiting: u64, limit: u64, is_bytes: bool },
    /// The responder has dropped the request.
    Declined,
    /// The reply is too large to send.
    TooLarge { size: u64, limit: u64 },
    /// The responder's light node has died or lost its stream.
    Gone { node: NodeId },
}

pub(in crate::pubsub) fn request(attempt: u64, id: u64, channel: &[u8], payload: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(1 + 8 + 8 + 4 + channel.len() + payload.len());
    frame.put_u8(REQUEST);
    frame.put_u64(attempt);
    frame.put_u64(id);
    frame.put_u32(u32::try_from(channel.len()).unwrap_or(u32::MAX));
    frame.put_slice(channel);
    frame.put_slice(payload);
    frame.freeze()
}

pub(in crate::pubsub) fn reply(id: u64, payload: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(1 + 8 + payload.len());
    frame.put_u8(REPLY);
    frame.put_u64(id);
    frame.put_slice(payload);
    frame.freeze()
}

/// Decodes a request after its tag byte. Returns `None` if it is truncated.
pub(in crate::pubsub) fn decode_request(mut frame: Bytes) -> Option<Request> {
    let attempt = frame.try_get_u64().ok()?;
    let id = frame.try_get_u64().ok()?;
    let length = usize::try_from(frame.try_get_u32().ok()?).ok()?;
    if length > frame.len() {
        return None;
    }
    let channel = frame.split_to(length);
    Some(Request { attempt, id, channel, payload: frame })
}

/// Decodes a reply after its tag byte. Returns `None` if it is truncated.
pub(in crate::pubsub) fn decode_reply(mut frame: Bytes) -> Option<Reply> {
    let id = frame.try_get_u64().ok()?;
    Some(Reply { id, payload: frame })
}
