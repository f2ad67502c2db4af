//! Wire format of an unreliable message.
//!
//! ```text
//! generation u64 | peer stream u64 | number u64 | position u64 | kind u8 | channel length u16 | channel | payload      big-endian
//! ```
//!
//! A flag in `kind` says that `flow u64 | number u48` follows it.
//!
//! Invariants: no bytes from a peer cause a panic; a decoded message shares the datagram's memory.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::pubsub::Kind;
use crate::transport::DATAGRAM_MAX;

const SHARDED: u8 = 1;
const TO_PEER: u8 = 2;
const TO_GATEWAY: u8 = 4;
const TO_LIGHT_NODE: u8 = 8;
const FLOW_NUMBER_LEN: usize = 6;
const FLOW_LEN: usize = 8 + FLOW_NUMBER_LEN;
const HEADER_LEN: usize = 4 * 8 + 1 + 2;
/// Maximum size of an unreliable message's channel name plus payload, in bytes.
pub const UNRELIABLE_MAX: usize = 1_100;

const _: () = assert!(HEADER_LEN + FLOW_LEN + UNRELIABLE_MAX <= DATAGRAM_MAX);

/// Identifies a number sequence by publisher generation and peer stream. Greater means newer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    pub(crate) generation: u64,
    pub(crate) peer_stream: u64,
}

/// The kind of node that a datagram is sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hop {
    Gateway,
    Peer,
    LightNode,
}

/// Orders the messages of one publisher and channel, whichever gateways they pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flow {
    /// A hash of the publisher and the channel.
    pub(crate) id: u64,
    pub(crate) number: u64,
    pub(crate) hop: Hop,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnreliableMessage {
    pub(crate) source: Source,
    /// The sequence number within `source`.
    pub(crate) number: u64,
    pub(crate) flow: Option<Flow>,
    /// The log position of the last write of the publisher's node.
    pub(crate) position: u64,
    pub(crate) kind: Kind,
    pub(crate) channel: Bytes,
    pub(crate) payload: Bytes,
}

/// Encodes a message of at most [`UNRELIABLE_MAX`] bytes, reserving a byte for the transport.
pub(super) fn encode(
    source: Source,
    number: u64,
    flow: Option<Flow>,
    position: u64,
    kind: Kind,
    channel: &[u8],
    payload: &[u8],
) -> BytesMut {
    let mut bytes =
        BytesMut::with_capacity(HEADER_LEN + FLOW_LEN + channel.len() + payload.len() + 1);
    bytes.put_u64(source.generation);
    bytes.put_u64(source.peer_stream);
    bytes.put_u64(number);
    bytes.put_u64(position);
    let flags = flow.map_or(0, |flow| match flow.hop {
        Hop::Gateway => TO_GATEWAY,
        Hop::Peer => TO_PEER,
        Hop::LightNode => TO_LIGHT_NODE,
    });
    bytes.put_u8(if kind == Kind::Sharded { flags | SHARDED } else { flags });
    if let Some(flow) = flow {
        bytes.put_u64(flow.id);
        bytes.put_uint(flow.number, FLOW_NUMBER_LEN);
    }
    bytes.put_u16(u16::try_from(channel.len()).unwrap_or(u16::MAX));
    bytes.put_slice(channel);
    bytes.put_slice(payload);
    bytes
}

pub(super) fn decode(mut bytes: Bytes) -> Option<UnreliableMessage> {
    let source =
        Source { generation: bytes.try_get_u64().ok()?, peer_stream: bytes.try_get_u64().ok()? };
    let number = bytes.try_get_u64().ok()?;
    let position = bytes.try_get_u64().ok()?;
    let flags = bytes.try_get_u8().ok()?;
    let kind = if flags & SHARDED == 0 { Kind::Channel } else { Kind::Sharded };
    let mut read_flow = |hop| {
        let id = bytes.try_get_u64().ok()?;
        Some(Flow { id, number: bytes.try_get_uint(FLOW_NUMBER_LEN).ok()?, hop })
    };
    let flow = match flags & !SHARDED {
        0 => None,
        TO_GATEWAY => Some(read_flow(Hop::Gateway)?),
        TO_PEER => Some(read_flow(Hop::Peer)?),
        TO_LIGHT_NODE => Some(read_flow(Hop::LightNode)?),
        _ => return None,
    };
    let length = usize::from(bytes.try_get_u16().ok()?);
    if length > bytes.len() {
        return None;
    }
    let channel = bytes.split_to(length);
    Some(UnreliableMessage { source, number, flow, position, kind, channel, payload: bytes })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn format_is_golden() {
        let source = Source { generation: 1, peer_stream: 2 };
        let bytes = encode(source, 3, None, 4, Kind::Sharded, b"ch", b"p").freeze();
        let golden = "00000000000000010000000000000002000000000000000300000000000000040100026368\
                      70";
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, golden.replace(' ', ""));
        let channel = Bytes::from_static(b"ch");
        let payload = Bytes::from_static(b"p");
        let number = 3;
        let position = 4;
        let kind = Kind::Sharded;
        let decoded =
            UnreliableMessage { source, number, flow: None, position, kind, channel, payload };
        assert_eq!(decode(bytes.clone()), Some(decoded));
        for end in 0..HEADER_LEN + 2 {
            assert_eq!(decode(bytes.slice(..end)), None);
        }
    }

    #[test]
    fn the_largest_message_fits() {
        let channel = [0; UNRELIABLE_MAX];
        let bytes = encode(Source::default(), 0, None, 0, Kind::Channel, &channel, b"");
        assert!(bytes.len() <= DATAGRAM_MAX);
        assert_eq!(decode(bytes.freeze()).unwrap().channel.len(), UNRELIABLE_MAX);
    }

    proptest! {
        #[test]
        fn any_bytes_are_decoded_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _refused = decode(Bytes::from(bytes));
        }
    }
}
