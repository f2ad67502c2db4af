//! The replies and errors of commands.
//!
//! Has Redis' exact error texts. Does not know RESP: the Redis port encodes a [`Reply`] in the
//! client's protocol version. Invariant: the text of an [`Error`] is API, because Redis clients
//! read it.

use bytes::Bytes;
use quorate_base::ids::WaitId;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::inspect::{MEMORY_HELP, OBJECT_HELP};
use super::stream_group::{GROUP_HELP, INFO_HELP};

/// The reply to one command, independent of the protocol version.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// `+OK`.
    Ok,
    /// A short status such as `+string`.
    Status(&'static str),
    /// No value.
    Nil,
    /// A null array: `*-1` in RESP2, `_` in RESP3.
    NilArray,
    /// A number.
    Integer(i64),
    /// A string of bytes.
    Bulk(Bytes),
    /// An array of replies.
    Array(Vec<Self>),
    /// Distinct replies; an array in RESP2.
    Set(Vec<Self>),
    /// Alternating keys and values: a flat array in RESP2, a map in RESP3.
    Map(Vec<Self>),
    /// Alternating keys and values: a flat array in RESP2, an array of pairs in RESP3
    /// (`HRANDFIELD … WITHVALUES`).
    Pairs(Vec<Self>),
    /// The command was refused.
    Error(Error),
    /// The command is blocked; the real reply follows when the wait is served or cancelled.
    Blocked(WaitId),
    /// A score, never NaN: a double in RESP3, its text in RESP2.
    Double(f64),
    /// A status line returned by a script.
    Text(String),
    /// True or false; 1 or 0 in RESP2. Only scripts reply with it.
    Boolean(bool),
    /// A script's reply with the messages that it published, used below level 3. The caller's node
    /// sends the messages before it replies.
    Published(Vec<Message>, Box<Self>),
    /// Alternating keys and values: an array of pairs in RESP2, a map in RESP3 (`XREAD`).
    Keyed(Vec<Self>),
    /// A longitude or a latitude: like a score, but printed with 17 decimals.
    Coordinate(f64),
}

/// A message that a script or a transaction has published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Whether `channel` is a shard channel.
    pub is_sharded: bool,
    /// The channel name.
    pub channel: Bytes,
    /// The message body.
    pub payload: Bytes,
}

impl Reply {
    /// Returns the integer reply for a count.
    ///
    /// # Panics
    /// Never: no collection holds 2^63 elements.
    #[must_use]
    pub fn count(count: usize) -> Self {
        Self::Integer(
            i64::try_from(count).expect("a collection in memory has fewer than 2^63 elements"),
        )
    }

    /// Returns an integer reply, which is `i64::MAX` if `number` does not fit.
    pub(crate) fn integer(number: impl TryInto<i64>) -> Self {
        Self::Integer(number.try_into().unwrap_or(i64::MAX))
    }

    /// Returns the integer reply `1` for `true` and `0` for `false`.
    #[must_use]
    pub fn flag(flag: bool) -> Self {
        Self::Integer(i64::from(flag))
    }

    /// Returns a bulk reply, or nil for `None`.
    #[must_use]
    pub fn bulk_or_nil(value: Option<Bytes>) -> Self {
        value.map_or(Self::Nil, Self::Bulk)
    }

    /// Returns the approximate size in bytes, at least the total length of the bulk strings.
    #[must_use]
    pub fn size(&self) -> usize {
        /// Estimated overhead per reply, on the wire or in memory.
        const HEADER: usize = 24;
        let inner = match self {
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(items)
            | Self::Set(items)
            | Self::Map(items)
            | Self::Pairs(items)
            | Self::Keyed(items) => {
                // Most elements are strings, and need no call.
                let size = |item: &Self| {
                    if let Self::Bulk(bytes) = item { bytes.len() + HEADER } else { item.size() }
                };
                items.iter().map(size).fold(0, usize::saturating_add)
            }
            Self::Text(text) => text.len(),
            Self::Published(messages, reply) => {
                let size = |message: &Message| message.channel.len() + message.payload.len();
                messages.iter().map(size).fold(reply.size(), usize::saturating_add)
            }
            Self::Ok
            | Self::Status(_)
            | Self::Nil
            | Self::NilArray
            | Self::Integer(_)
            | Self::Double(_)
            | Self::Coordinate(_)
            | Self::Boolean(_)
            | Self::Error(_)
            | Self::Blocked(_) => 0,
        };
        inner.saturating_add(HEADER)
    }

    /// Returns the elements of an aggregate. Any other reply has none.
    #[doc(hidden)]
    #[inline]
    pub fn items(&self) -> &[Self] {
        match self {
            Self::Array(items)
            | Self::Set(items)
            | Self::Map(items)
            | Self::Pairs(items)
            | Self::Keyed(items) => items,
            Self::Ok
            | Self::Status(_)
            | Self::Nil
            | Self::NilArray
            | Self::Integer(_)
            | Self::Double(_)
            | Self::Coordinate(_)
            | Self::Text(_)
            | Self::Boolean(_)
            | Self::Published(..)
            | Self::Bulk(_)
            | Self::Error(_)
            | Self::Blocked(_) => &[],
        }
    }

    /// Groups alternating keys and values into two-element arrays.
    #[must_use]
    pub fn in_pairs(items: Vec<Self>) -> Vec<Self> {
        let mut items = items.into_iter();
        std::iter::from_fn(|| Some(Self::Array(vec![items.next()?, items.next()?]))).collect()
    }

    /// Converts a result into a reply, mapping `Err` to an error reply.
    #[must_use]
    pub fn from_result(result: Result<Self, Error>) -> Self {
        result.unwrap_or_else(Self::Error)
    }
}

/// An error from parsing or applying a command. Displays as in Redis 7, error code first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// The key holds another type.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// Too few or too many arguments. Holds the lowercase name, such as `get` or `config|get`.
    #[error("ERR wrong number of arguments for '{0}' command")]
    WrongArity(String),
    /// An unknown, repeated or conflicting option.
    #[error("ERR syntax error")]
    Syntax,
    /// Not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// Not a float.
    #[error("ERR value is not a valid float")]
    NotFloat,
    /// A hash field that does not hold an integer.
    #[error("ERR hash value is not an integer")]
    HashNotInteger,
    /// A hash field that does not hold a float.
    #[error("ERR hash value is not a float")]
    HashNotFloat,
    /// The sum overflows 64 bits.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// `DECRBY` by the smallest integer.
    #[error("ERR decrement would overflow")]
    DecrementOverflow,
    /// The sum is NaN or infinite.
    #[error("ERR increment would produce NaN or Infinity")]
    NotFinite,
    /// The increment for a hash field is NaN or infinite.
    #[error("ERR value is NaN or Infinity")]
    ValueNotFinite,
    /// A time to live that is not positive or too large. Holds the lowercase command name.
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpire(String),
    /// A source key that does not exist.
    #[error("ERR no such key")]
    NoSuchKey,
    /// An index outside a list.
    #[error("ERR index out of range")]
    IndexOutOfRange,
    /// A count that must not be negative.
    #[error("ERR value is out of range, must be positive")]
    NotPositive,
    /// A database number that does not exist.
    #[error("ERR DB index is out of range")]
    DatabaseOutOfRange,
    /// The result would exceed the maximum value size.
    #[error(
        "ERR string exceeds maximum allowed size (proto-max-bulk-len): {size} bytes, limit {limit}; raise cluster.value_max to allow it"
    )]
    TooLong {
        /// The size of the result, in bytes.
        size: u64,
        /// The maximum size, in bytes.
        limit: u64,
    },
    /// Any other error, with its full text.
    #[error("{0}")]
    Text(std::borrow::Cow<'static, str>),
}

impl Error {
    /// Creates an error from its full text, which starts with the error code.
    #[must_use]
    pub const fn text(text: &'static str) -> Self {
        Self::Text(std::borrow::Cow::Borrowed(text))
    }
}

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

/// The maximum nesting depth of a script's reply.
pub const SCRIPT_DEPTH_MAX: usize = 32;

/// Maximum nesting depth of any reply: a script's reply, inside `Published`, inside `EXEC`'s array.
const DEPTH_MAX: usize = SCRIPT_DEPTH_MAX + 3;

/// One token of a flattened reply. Decoding a recursive type could overflow the stack.
#[derive(Serialize, Deserialize)]
enum Token {
    Ok,
    Status(String),
    Nil,
    NilArray,
    Integer(i64),
    Bulk(Bytes),
    Array(u32),
    Set(u32),
    Map(u32),
    Pairs(u32),
    Error(Error),
    Blocked(WaitId),
    Double(f64),
    Text(String),
    Boolean(bool),
    /// The reply itself follows.
    Published(Vec<Message>),
    Keyed(u32),
    Coordinate(f64),
}

impl Serialize for Reply {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let mut tokens = Vec::new();
        flatten(self, &mut tokens);
        tokens.serialize(out)
    }
}

impl<'de> Deserialize<'de> for Reply {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let tokens = Vec::<Token>::deserialize(input)?;
        let mut tokens = tokens.into_iter();
        let reply = unflatten(&mut tokens, DEPTH_MAX).map_err(de::Error::custom)?;
        match tokens.next() {
            None => Ok(reply),
            Some(_) => Err(de::Error::custom("tokens left over behind a reply")),
        }
    }
}

fn flatten(reply: &Reply, tokens: &mut Vec<Token>) {
    let length = |items: &[Reply]| u32::try_from(items.len()).unwrap_or(u32::MAX);
    let (token, items): (Token, &[Reply]) = match reply {
        Reply::Ok => (Token::Ok, &[]),
        Reply::Status(text) => (Token::Status((*text).to_owned()), &[]),
        Reply::Nil => (Token::Nil, &[]),
        Reply::NilArray => (Token::NilArray, &[]),
        Reply::Integer(number) => (Token::Integer(*number), &[]),
        Reply::Bulk(bytes) => (Token::Bulk(bytes.clone()), &[]),
        Reply::Array(items) => (Token::Array(length(items)), items),
        Reply::Set(items) => (Token::Set(length(items)), items),
        Reply::Map(items) => (Token::Map(length(items)), items),
        Reply::Pairs(items) => (Token::Pairs(length(items)), items),
        Reply::Keyed(items) => (Token::Keyed(length(items)), items),
        Reply::Error(error) => (Token::Error(error.clone()), &[]),
        Reply::Blocked(wait) => (Token::Blocked(*wait), &[]),
        Reply::Double(number) => (Token::Double(*number), &[]),
        Reply::Coordinate(degrees) => (Token::Coordinate(*degrees), &[]),
        Reply::Text(text) => (Token::Text(text.clone()), &[]),
        Reply::Boolean(value) => (Token::Boolean(*value), &[]),
        Reply::Published(messages, reply) => {
            (Token::Published(messages.clone()), std::slice::from_ref(&**reply))
        }
    };
    tokens.push(token);
    for item in items {
        flatten(item, tokens);
    }
}

fn unflatten(tokens: &mut std::vec::IntoIter<Token>, depth: usize) -> Result<Reply, &'static str> {
    let token = tokens.next().ok_or("a reply ends in the middle")?;
    let mut items = |count: u32| -> Result<Vec<Reply>, &'static str> {
        let depth = depth.checked_sub(1).ok_or("a reply nests too deep")?;
        (0..count).map(|_| unflatten(tokens, depth)).collect()
    };
    Ok(match token {
        Token::Ok => Reply::Ok,
        Token::Status(text) => Reply::Status(known_status(&text)?),
        Token::Nil => Reply::Nil,
        Token::NilArray => Reply::NilArray,
        Token::Integer(number) => Reply::Integer(number),
        Token::Bulk(bytes) => Reply::Bulk(bytes),
        Token::Array(count) => Reply::Array(items(count)?),
        Token::Set(count) => Reply::Set(items(count)?),
        Token::Map(count) => Reply::Map(items(count)?),
        Token::Pairs(count) => Reply::Pairs(items(count)?),
        Token::Keyed(count) => Reply::Keyed(items(count)?),
        Token::Error(error) => Reply::Error(error),
        Token::Blocked(wait) => Reply::Blocked(wait),
        Token::Double(number) => Reply::Double(number),
        Token::Coordinate(degrees) => Reply::Coordinate(degrees),
        Token::Text(text) => Reply::Text(text),
        Token::Boolean(value) => Reply::Boolean(value),
        Token::Published(messages) => {
            let reply = items(1)?.pop().ok_or("messages without a reply")?;
            Reply::Published(messages, Box::new(reply))
        }
    })
}

/// All status replies of keyspace commands, other than help lines.
const STATUSES: [&str; 8] = ["string", "list", "set", "hash", "none", "OK", "zset", "stream"];

fn known_status(text: &str) -> Result<&'static str, &'static str> {
    let known = STATUSES.iter().chain(OBJECT_HELP).chain(MEMORY_HELP);
    let known = known.chain(GROUP_HELP).chain(INFO_HELP);
    known.copied().find(|known| *known == text).ok_or("an unknown status")
}

#[cfg(test)]
mod tests {
    use quorate_base::codec;

    use super::*;

    #[test]
    fn a_nested_reply_survives_the_wire() {
        let reply = Reply::Array(vec![
            Reply::Status("hash"),
            Reply::Map(vec![Reply::Bulk(Bytes::from_static(b"f")), Reply::Integer(-1)]),
            Reply::Error(Error::WrongArity("get".to_owned())),
            Reply::Array(vec![Reply::Nil, Reply::NilArray, Reply::Ok]),
        ]);
        assert_eq!(codec::decode::<Reply>(&codec::encode(&reply)).unwrap(), reply);
    }

    #[test]
    fn a_reply_that_nests_too_deep_is_refused() {
        let deep = (0..100_000).map(|_| Token::Array(1)).chain([Token::Nil]).collect::<Vec<_>>();
        assert!(codec::decode::<Reply>(&codec::encode(&deep)).is_err());
        assert!(codec::decode::<Reply>(&codec::encode(&vec![Token::Array(u32::MAX)])).is_err());
    }
}
