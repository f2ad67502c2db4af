//! The frames that the two ends of a link exchange about their streams.
//!
//! Invariant: variants keep their order, because nodes of different releases share links.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Maximum bytes per stream that are in flight or unread.
pub(super) const WINDOW: usize = 64 * 1024;
/// The window of a stream that carries the traffic of many players.
pub(super) const WIDE_WINDOW: usize = 4 * 1024 * 1024;
/// A stream is wide if the name of its service begins with this.
pub const WIDE_PREFIX: &str = "quorate:wide:";
/// Maximum bytes that a stream sends per round-robin turn.
pub(super) const DATA_MAX: usize = 16 * 1024;

/// A stream ID, chosen by the dialling end, and a message about that stream. Messages about the
/// whole link have the ID 0.
pub(super) type Frame = (u64, Message);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Message {
    /// Handled like `Connect`. Only 0.8.0 sends it, while its link is paused.
    Open(Bytes),
    Accept,
    Refuse(String),
    /// Payload, which must fit the receiver's window.
    Data(Bytes),
    /// The receiver consumed this many bytes, so the sender may send as many more.
    Credit(u32),
    /// The sender has finished writing.
    End,
    /// The sender has finished both writing and reading.
    Close,
    /// The stream has failed at the sender.
    Reset,
    /// The first frame of a link, with a number that the dialling end has chosen.
    Begin(u64),
    /// The first frame of a later transport stream of `link`. `received` is as in `Received`.
    Resume {
        link: u64,
        received: u64,
    },
    /// The sender has received this many frames about streams. It is also the reply to `Resume`.
    Received(u64),
    /// Opens a stream to the named service. Sent by the dialling end.
    Connect(Bytes),
    /// Like `Refuse`, if the service has no listener.
    NoListener,
}

#[cfg(test)]
mod tests {
    use quorate_base::codec;

    use super::*;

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
        let resume = Message::Resume { link: 1, received: 2 };
        let messages = [Message::Reset, Message::Begin(1), resume, Message::Received(2)];
        let bytes: Vec<u8> =
            messages.into_iter().flat_map(|it| codec::encode(&(0_u64, it))).collect();
        assert_eq!(bytes, b"\x01\x00\x07\x01\x00\x08\x01\x01\x00\x09\x01\x02\x01\x00\x0a\x02");
        let messages = [Message::Connect("s".into()), Message::NoListener];
        let bytes: Vec<u8> =
            messages.into_iter().flat_map(|it| codec::encode(&(7_u64, it))).collect();
        assert_eq!(bytes, b"\x01\x07\x0b\x01s\x01\x07\x0c");
    }
}
