//! Stream entry IDs: a time in milliseconds, and a sequence number within that millisecond.
//!
//! Defines their order and their text form. Invariant: the parser accepts the same texts as Redis.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::reply::{Error, Reply};

/// The longest text that is read as an ID. Source: Redis 7.2, `streamGenericParseIDOrReply`.
const TEXT_MAX: usize = 127;

/// The ID of an entry.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct StreamId {
    /// Unix time in milliseconds, unless a client chose another number.
    pub millis: u64,
    /// The sequence number within the millisecond.
    pub number: u64,
}

impl StreamId {
    /// The smallest ID, `0-0`, which no entry can have.
    pub const MIN: Self = Self { millis: 0, number: 0 };

    /// The largest ID.
    pub const MAX: Self = Self { millis: u64::MAX, number: u64::MAX };

    /// Returns the next ID, or `None` for [`Self::MAX`].
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        match (self.number.checked_add(1), self.millis.checked_add(1)) {
            (Some(number), _) => Some(Self { number, ..self }),
            (None, Some(millis)) => Some(Self { millis, number: 0 }),
            (None, None) => None,
        }
    }

    /// Returns the previous ID, or `None` for [`Self::MIN`].
    #[must_use]
    pub const fn previous(self) -> Option<Self> {
        match (self.number.checked_sub(1), self.millis.checked_sub(1)) {
            (Some(number), _) => Some(Self { number, ..self }),
            (None, Some(millis)) => Some(Self { millis, number: u64::MAX }),
            (None, None) => None,
        }
    }

    /// Parses `<millis>-<number>`, or `<millis>` with `default_seq` as the sequence number.
    ///
    /// # Errors
    /// Returns Redis' error if `text` is not a valid ID.
    pub fn parse(text: &[u8], default_seq: u64) -> Result<Self, Error> {
        let (millis, number) = split_id(text)?;
        let number =
            number.map_or(Ok(default_seq), |number| parse_number(number).ok_or(INVALID_ID))?;
        Ok(Self { millis, number })
    }

    /// Parses the ID argument of `XADD`.
    pub(in crate::command) fn parse_new(text: &[u8]) -> Result<NewId, Error> {
        match split_id(text)? {
            (millis, Some(b"*")) => Ok(NewId::Within(millis)),
            _ => Self::parse(text, 0).map(NewId::Exactly),
        }
    }

    /// Parses the start of a range into an inclusive ID. A leading `(` excludes the given ID.
    pub(in crate::command) fn parse_start(text: &[u8]) -> Result<Self, Error> {
        match parse_bound(text, 0)? {
            (id, false) => Ok(id),
            (id, true) => id.next().ok_or(Error::text("ERR invalid start ID for the interval")),
        }
    }

    /// Parses the end of a range into an inclusive ID. A leading `(` excludes the given ID.
    pub(in crate::command) fn parse_stop(text: &[u8]) -> Result<Self, Error> {
        match parse_bound(text, u64::MAX)? {
            (id, false) => Ok(id),
            (id, true) => id.previous().ok_or(Error::text("ERR invalid end ID for the interval")),
        }
    }
}

/// The ID argument of `XADD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewId {
    /// Generated from the cluster's time, and always above the last ID (`*`).
    Next,
    /// The next sequence number within the given millisecond (`<millis>-*`).
    Within(u64),
    /// An explicit ID.
    Exactly(StreamId),
}

const INVALID_ID: Error = Error::text("ERR Invalid stream ID specified as stream command argument");

/// Splits an ID into its milliseconds and its unparsed sequence number, if any.
fn split_id(text: &[u8]) -> Result<(u64, Option<&[u8]>), Error> {
    if text.len() > TEXT_MAX {
        return Err(INVALID_ID);
    }
    let dash = text.iter().position(|byte| *byte == b'-');
    let (millis, number) = match dash.and_then(|dash| text.split_at_checked(dash)) {
        None => (text, None),
        Some((millis, number)) => (millis, number.get(1..)),
    };
    Ok((parse_number(millis).ok_or(INVALID_ID)?, number))
}

/// Parses an unsigned 64-bit integer. Source: Redis 7.2, `string2ull`.
fn parse_number(text: &[u8]) -> Option<u64> {
    let is_digits = !text.is_empty() && text.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(text).ok().filter(|_| is_digits)?.parse().ok()
}

/// Parses a range bound into `(id, is_exclusive)`.
fn parse_bound(text: &[u8], default_seq: u64) -> Result<(StreamId, bool), Error> {
    match text {
        b"-" => Ok((StreamId::MIN, false)),
        b"+" => Ok((StreamId::MAX, false)),
        [b'(', rest @ ..] if !rest.is_empty() => Ok((StreamId::parse(rest, default_seq)?, true)),
        _ => Ok((StreamId::parse(text, default_seq)?, false)),
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis, self.number)
    }
}

impl From<StreamId> for Reply {
    fn from(id: StreamId) -> Self {
        Self::Bulk(Bytes::from(id.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(millis: u64, number: u64) -> StreamId {
        StreamId { millis, number }
    }

    #[test]
    fn ids_are_read_as_redis_reads_them() {
        for (text, expected) in [
            ("5", Some(id(5, 7))),
            ("5-1", Some(id(5, 1))),
            ("007-01", Some(id(7, 1))),
            ("18446744073709551615-18446744073709551615", Some(StreamId::MAX)),
            ("18446744073709551616", None),
            ("", None),
            ("-", None),
            ("+", None),
            ("5-", None),
            ("-5", None),
            ("5-1-1", None),
            ("5-*", None),
            ("+5", None),
            ("a", None),
        ] {
            assert_eq!(StreamId::parse(text.as_bytes(), 7).ok(), expected, "{text}");
        }
        assert!(StreamId::parse(&[b'0'; 128], 0).is_err());
        assert_eq!(StreamId::parse_new(b"5-*"), Ok(NewId::Within(5)));
        assert_eq!(StreamId::parse_new(b"5"), Ok(NewId::Exactly(id(5, 0))));
        assert_eq!(id(5, 1).to_string(), "5-1");
    }

    #[test]
    fn the_ends_of_ranges_may_be_open() {
        let start = |text: &str| StreamId::parse_start(text.as_bytes());
        let stop = |text: &str| StreamId::parse_stop(text.as_bytes());
        assert_eq!((start("-"), stop("+")), (Ok(StreamId::MIN), Ok(StreamId::MAX)));
        assert_eq!((start("5"), stop("5")), (Ok(id(5, 0)), Ok(id(5, u64::MAX))));
        assert_eq!((start("(5"), stop("(5")), (Ok(id(5, 1)), Ok(id(5, u64::MAX - 1))));
        assert_eq!(
            (start("(5-18446744073709551615"), stop("(5-0")),
            (Ok(id(6, 0)), Ok(id(4, u64::MAX)))
        );
        for text in ["(-", "(+", "(", "x"] {
            assert_eq!(start(text), Err(INVALID_ID), "{text}");
        }
        assert!(start("(18446744073709551615-18446744073709551615").is_err());
        assert!(stop("(0-0").is_err());
    }
}
