//! Minimal RESP2 and NATS wire formats for the fan-out benchmark.
//!
//! All messages of a measurement have the same length, so listeners need no parser.

use crate::harness::client::encode;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::quoted;

/// Payload length in bytes: an 8-byte sequence number, then padding.
pub const PAYLOAD_LEN: usize = 128;
/// Sequence number of probe messages, which check that a subscription is active.
pub const PROBE: u64 = u64::MAX;

/// A client protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// RESP2.
    Resp,
    /// The text protocol of NATS.
    Nats,
}

/// Returns the payload for a sequence number.
#[must_use]
pub fn payload(number: u64) -> [u8; PAYLOAD_LEN] {
    let mut payload = [b'x'; PAYLOAD_LEN];
    if let Some(head) = payload.first_chunk_mut() {
        *head = number.to_be_bytes();
    }
    payload
}

/// Returns the sequence number of a payload.
#[must_use]
pub fn number(payload: &[u8]) -> Option<u64> {
    payload.first_chunk().map(|head| u64::from_be_bytes(*head))
}

impl Dialect {
    /// Returns the handshake and the last bytes of its expected reply. A publisher passes `None`.
    #[must_use]
    pub fn handshake(self, listens_to: Option<&str>) -> (Vec<u8>, Vec<u8>) {
        match (self, listens_to) {
            (Self::Resp, Some(channel)) => {
                (encode(&[b"SUBSCRIBE", channel.as_bytes()]), b":1\r\n".to_vec())
            }
            (Self::Resp, None) => (encode(&[b"PING"]), b"+PONG\r\n".to_vec()),
            (Self::Nats, channel) => {
                let options = r#"{"verbose":false,"pedantic":false,"tls_required":false,"lang":"rust","version":"0"}"#;
                let subscribe = channel.map(|channel| format!("SUB {channel} 1\r\n"));
                let text =
                    format!("CONNECT {options}\r\n{}PING\r\n", subscribe.unwrap_or_default());
                (text.into_bytes(), b"PONG\r\n".to_vec())
            }
        }
    }

    /// Appends a publish command to `out`. RESP always replies, NATS only if `wants_answer`.
    pub fn publish(self, channel: &str, sequence: u64, wants_answer: bool, out: &mut Vec<u8>) {
        let payload = payload(sequence);
        match self {
            Self::Resp => {
                let length = channel.len();
                let head =
                    format!("*3\r\n$7\r\nPUBLISH\r\n${length}\r\n{channel}\r\n${PAYLOAD_LEN}\r\n");
                out.extend_from_slice(head.as_bytes());
                out.extend_from_slice(&payload);
                out.extend_from_slice(b"\r\n");
            }
            Self::Nats => {
                out.extend_from_slice(format!("PUB {channel} {PAYLOAD_LEN}\r\n").as_bytes());
                out.extend_from_slice(&payload);
                out.extend_from_slice(b"\r\n");
                if wants_answer {
                    out.extend_from_slice(b"PING\r\n");
                }
            }
        }
    }

    /// Returns a byte that occurs exactly once in each reply to a publisher, and nowhere else.
    #[must_use]
    pub const fn reply_marker(self) -> u8 {
        match self {
            Self::Resp => b':',
            // The `O` of `PONG`, which the server's own `PING` lacks.
            Self::Nats => b'O',
        }
    }

    /// Returns the layout of messages received on `channel`.
    #[must_use]
    pub fn frame(self, channel: &str) -> Frame {
        let head = match self {
            Self::Resp => {
                let length = channel.len();
                format!("*3\r\n$7\r\nmessage\r\n${length}\r\n{channel}\r\n${PAYLOAD_LEN}\r\n")
            }
            Self::Nats => format!("MSG {channel} 1 {PAYLOAD_LEN}\r\n"),
        };
        Frame { length: head.len() + PAYLOAD_LEN + 2, head: head.into_bytes() }
    }
}

/// The layout of a received message: a fixed header, then the payload.
#[derive(Debug, Clone)]
pub struct Frame {
    head: Vec<u8>,
    length: usize,
}

impl Frame {
    /// Calls `visit` with each complete message's number, and returns the bytes consumed.
    ///
    /// # Errors
    /// When the bytes are not a message, or `visit` fails.
    pub fn parse(&self, bytes: &[u8], mut visit: impl FnMut(u64) -> Outcome) -> Outcome<usize> {
        const PING: &[u8] = b"PING\r\n";
        let mut rest = bytes;
        while rest.len() >= PING.len() {
            if let Some(after) = rest.strip_prefix(PING) {
                // NATS keep-alives are so rare that they can go unanswered.
                rest = after;
                continue;
            }
            let Some((message, after)) = rest.split_at_checked(self.length) else { break };
            let number = message.strip_prefix(self.head.as_slice()).and_then(number);
            let Some(number) = number else {
                return Err(Failure::new(format!("no message begins with {}", quoted(message))));
            };
            visit(number)?;
            rest = after;
        }
        Ok(bytes.len() - rest.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_wherever_the_stream_is_cut() {
        let payload = |number| String::from_utf8(payload(number).to_vec()).unwrap();
        for (dialect, header, ping) in [
            (Dialect::Resp, "*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$128\r\n", ""),
            (Dialect::Nats, "MSG c 1 128\r\n", "PING\r\n"),
        ] {
            let text = format!("{header}{}\r\n{ping}{header}{}\r\n", payload(7), payload(8));
            let bytes = text.as_bytes();
            for cut in 0..=bytes.len() {
                let (mut numbers, frame) = (Vec::new(), dialect.frame("c"));
                let mut visit = |number| {
                    numbers.push(number);
                    Ok(())
                };
                let used = frame.parse(&bytes[..cut], &mut visit).unwrap();
                let all = frame.parse(&bytes[used..], &mut visit).unwrap();
                assert_eq!((numbers, used + all), (vec![7, 8], bytes.len()), "cut at {cut}");
            }
        }
        assert!(Dialect::Resp.frame("c").parse(&[b'-'; 300], |_| Ok(())).is_err());
    }
}
