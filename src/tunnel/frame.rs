//! The frames that the two ends of a link exchange about their streams.
//!
//! Invariant: variants keep their order, because nodes of different releases share links.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// How many bytes of one stream may be on their way or unread.
pub(super) const WINDOW: usize = 64 * 1024;
/// The most bytes that one stream sends in its turn.
pub(super) const DATA_MAX: usize = 16 * 1024;

/// The number of a stream, which the dialling end chooses, and what is told of it.
pub(super) type Frame = (u64, Message);

/// What is told of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Message {
    /// The dialling end asks for a service.
    Open(Bytes),
    /// The service has the stream.
    Accept,
    /// It has not, for this reason.
    Refuse(String),
    /// Bytes, within the window.
    Data(Bytes),
    /// So many bytes were read, and may be sent anew.
    Credit(u32),
    /// No more bytes follow.
    End,
    /// No more bytes follow, and none are read.
    Close,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn the_bytes_of_frames_never_change() {
        let messages = [
            Message::Open("s".into()),
            Message::Accept,
            Message::Refuse("r".into()),
            Message::Data("d".into()),
            Message::Credit(9),
            Message::End,
            Message::Close,
        ];
        let bytes: Vec<u8> =
            messages.into_iter().flat_map(|it| codec::encode(&(7_u64, it))).collect();
        let golden = b"\x01\x07\x00\x01s\x01\x07\x01\x01\x07\x02\x01r\x01\x07\x03\x01d\x01\x07\x04\x09\x01\x07\x05\x01\x07\x06";
        assert_eq!(bytes, golden);
    }
}
