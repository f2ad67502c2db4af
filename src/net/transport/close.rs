//! Close codes for connections and streams, and the conversion of QUIC errors to [`Error`].
//!
//! Invariant: text from an unauthenticated peer is shortened and escaped before it is logged.

use std::net::SocketAddr;

use quinn::{ConnectionError, ReadError, VarInt, WriteError};

use super::{DialError, DialErrorKind, Error};

/// A clean shutdown: the node is leaving or stopping.
pub(super) const GOODBYE: VarInt = VarInt::from_u32(0);
/// The peer was refused. The close reason explains why.
pub(super) const REFUSED: VarInt = VarInt::from_u32(1);
/// The peer violated the protocol.
pub(super) const MALFORMED: VarInt = VarInt::from_u32(2);
/// The peer has newer connections than this one.
pub(super) const SUPERSEDED: VarInt = VarInt::from_u32(3);
/// A stream was dropped before its end.
pub(super) const ABANDONED: VarInt = VarInt::from_u32(4);

/// The closing node was stalled for so long that its peer has probably timed out.
pub(super) const STALLED: VarInt = VarInt::from_u32(5);
/// The closing node has received no response for too long.
pub(super) const SILENT: VarInt = VarInt::from_u32(6);
/// The dialler has closed an idle connection to or from a light node (`mesh.rs`).
pub(super) const UNUSED: VarInt = VarInt::from_u32(7);
/// Both ends of the connection are the same node.
pub(super) const SELF_DIAL: VarInt = VarInt::from_u32(8);

/// The error reason when a dialled node is alive but at its handshake limit.
const BUSY: &str = "it has too many handshakes under way";

/// Maximum length of a close reason, in bytes.
const REASON_MAX: usize = 500;

pub(super) fn sanitize(bytes: &[u8]) -> String {
    let truncated = bytes.get(..REASON_MAX).unwrap_or(bytes);
    escape_controls(&String::from_utf8_lossy(truncated))
}

/// Escapes control characters, which could break a log line or control a terminal.
fn escape_controls(raw: &str) -> String {
    let mut text = String::with_capacity(raw.len());
    for c in raw.chars() {
        if c.is_control() { text.extend(c.escape_default()) } else { text.push(c) }
    }
    text
}

/// Shortens a reason so that it fits the closing packet.
pub(super) fn truncate(reason: &str) -> &[u8] {
    let mut end = reason.len().min(REASON_MAX);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    reason.as_bytes().get(..end).unwrap_or_default()
}

/// Returns `true` if a QUIC error code is an alert of the TLS handshake.
fn is_alert(code: quinn::TransportErrorCode) -> bool {
    (0x100..0x200).contains(&u64::from(code))
}

/// Extracts the message of a `verify::Verdict` from the `Debug` text that rustls wraps it in.
fn extract_verdict(reason: &str) -> String {
    let Some((_, message)) = reason.split_once("Verdict(\"") else {
        return reason.to_owned();
    };
    message.strip_suffix("\")))").unwrap_or(message).replace("\\\"", "\"").replace("\\\\", "\\")
}

pub(super) fn connection_error(error: &ConnectionError, address: SocketAddr) -> Error {
    match error {
        ConnectionError::ApplicationClosed(close)
            if [REFUSED, SELF_DIAL].contains(&close.error_code) =>
        {
            Error::Refused { address, reason: sanitize(&close.reason) }
        }
        ConnectionError::ApplicationClosed(close) => {
            let reason = sanitize(&close.reason);
            Error::closed(match close.error_code {
                GOODBYE => format!("{address} said goodbye: {reason}"),
                SUPERSEDED => format!("{address} has a newer connection"),
                UNUSED => format!("{address} no longer needs the connection"),
                STALLED => format!("{address} had stood still"),
                SILENT => format!("{address} has had no answer from this node"),
                MALFORMED => format!("{address} could not read what this node sent: {reason}"),
                other => format!("{address} closed the connection with code {other}: {reason}"),
            })
        }
        ConnectionError::TransportError(e) if is_alert(e.code) => {
            Error::Refused { address, reason: escape_controls(&extract_verdict(&e.reason)) }
        }
        ConnectionError::ConnectionClosed(close) if is_alert(close.error_code) => Error::Refused {
            address,
            reason: format!(
                "the other side refused this node: {}",
                extract_verdict(&sanitize(&close.reason))
            ),
        },
        ConnectionError::ConnectionClosed(close)
            if close.error_code == quinn::TransportErrorCode::CONNECTION_REFUSED =>
        {
            Error::Unreachable { address, reason: BUSY.into() }
        }
        ConnectionError::VersionMismatch => {
            Error::Refused { address, reason: "it speaks another version of QUIC".into() }
        }
        ConnectionError::LocallyClosed => Error::closed(format!(
            "this node has closed its link to {address}, perhaps for silence"
        )),
        ConnectionError::TransportError(_)
        | ConnectionError::ConnectionClosed(_)
        | ConnectionError::Reset
        | ConnectionError::TimedOut
        | ConnectionError::CidsExhausted => Error::closed(format!("{address}: {error}")),
    }
}

/// Like [`connection_error`], but reports a connection that never came up as unreachable.
pub(super) fn dial_error(cause: &ConnectionError, address: SocketAddr) -> DialError {
    let mut error = connection_error(cause, address);
    if let Error::Closed { reason } = error {
        error = Error::Unreachable { address, reason };
    }
    let is_busy = matches!(cause, ConnectionError::ConnectionClosed(close)
        if close.error_code == quinn::TransportErrorCode::CONNECTION_REFUSED);
    DialError { error, kind: if is_busy { DialErrorKind::Busy } else { DialErrorKind::Other } }
}

/// Returns `true` if this node has closed the other end of `connection`.
pub(super) fn is_self_dial(connection: &quinn::Connection) -> bool {
    matches!(connection.close_reason(), Some(ConnectionError::ApplicationClosed(close))
        if close.error_code == SELF_DIAL)
}

pub(super) fn read_error(error: &ReadError, address: SocketAddr) -> Error {
    match error {
        ReadError::ConnectionLost(e) => connection_error(e, address),
        ReadError::Reset(_)
        | ReadError::ClosedStream
        | ReadError::IllegalOrderedRead
        | ReadError::ZeroRttRejected => Error::closed(format!("{address}: {error}")),
    }
}

pub(super) fn write_error(error: &WriteError, address: SocketAddr) -> Error {
    match error {
        WriteError::ConnectionLost(e) => connection_error(e, address),
        WriteError::Stopped(_) | WriteError::ClosedStream | WriteError::ZeroRttRejected => {
            Error::closed(format!("{address}: {error}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_is_extracted_from_rustls_error() {
        let wrapped = "invalid peer certificate: Other(OtherError(Verdict(\"another secret\")))";
        assert_eq!(extract_verdict(wrapped), "another secret");
        assert_eq!(
            extract_verdict("invalid peer certificate: Expired"),
            "invalid peer certificate: Expired"
        );
    }
}
