//! Decodes requests from a read buffer, and can resume at any byte.
//!
//! Handles multibulk and inline requests, their limits, and Redis' error texts. Invariants: memory
//! grows with the bytes received, never with a declared length; no byte is scanned twice; a value
//! is copied at most once.
//!
//! No argument keeps the read buffer alive, which would let a client hold 64 KiB with a few bytes.
//! Short arguments share a small buffer that is reused, so they need no allocation; code that keeps
//! many of them takes them through `arguments::owned`. A longer argument is copied into its own
//! allocation. An argument of [`LARGE_BULK`] bytes or more that is still arriving gets its own read
//! buffer instead. The part that has arrived is copied there, the rest is read in place, and the
//! whole is taken without another copy.

use bytes::{Buf, Bytes, BytesMut};
use quorate_base::codec::{SHARED_LEN_MIN, parse_integer};

use super::inline;

/// The size of a buffer for short arguments.
const SHORT_WORDS_BYTES: usize = 2 * SHARED_LEN_MIN;

/// Minimum size at which a partly received argument gets its own buffer, to avoid a copy.
pub(super) const LARGE_BULK: usize = 32 * 1024;

/// Redis' default `proto-max-bulk-len`.
const REDIS_BULK_MAX: i64 = 512 * 1024 * 1024;

/// Per-argument overhead counted against [`Limits::request_max`].
const ARGUMENT_COST: usize = 32;

/// Request size limits. Each is checked as soon as a header declares a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of one argument, in bytes.
    pub bulk_max: usize,
    /// The maximum number of arguments, including the command name.
    pub arguments_max: usize,
    /// The maximum size of an inline request or a header line, in bytes.
    pub inline_max: usize,
    /// The maximum size of a request, in bytes, counting 32 extra bytes per argument.
    pub request_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            bulk_max: 16 * 1024 * 1024,
            arguments_max: 1024 * 1024,
            inline_max: 64 * 1024,
            request_max: 64 * 1024 * 1024,
        }
    }
}

/// Maximum number of arguments before authentication. Source: Redis 7.2, `networking.c`.
const UNAUTHENTICATED_ARGUMENTS_MAX: usize = 10;
const UNAUTHENTICATED_BULK_MAX: usize = 16 * 1024;

/// A malformed request. Send the text to the client (unless [`ProtocolError::is_silent`]) and close
/// the connection, since the stream cannot be resynchronized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The argument count is not a number, or is out of range.
    #[error("ERR Protocol error: invalid multibulk length")]
    MultibulkLength,
    /// More arguments than allowed.
    #[error(
        "ERR Protocol error: invalid multibulk length: request of {count} arguments exceeds limit of {limit}; send several requests or raise resp.arguments_max"
    )]
    ArgumentsExceeded {
        /// The declared number of arguments.
        count: i64,
        /// The maximum number of arguments.
        limit: usize,
    },
    /// An argument length is not a number, or is out of range.
    #[error("ERR Protocol error: invalid bulk length")]
    BulkLength,
    /// A longer argument than allowed.
    #[error(
        "ERR Protocol error: invalid bulk length: argument of {size} bytes exceeds limit of {limit}; raise resp.bulk_max to allow it"
    )]
    BulkExceeded {
        /// The declared size, in bytes.
        size: i64,
        /// The maximum size, in bytes.
        limit: usize,
    },
    /// The total size of the arguments exceeds the limit.
    #[error(
        "ERR Protocol error: request of {size} bytes exceeds limit of {limit}; raise resp.request_max to allow it"
    )]
    RequestExceeded {
        /// The request size including the last declared argument.
        size: usize,
        /// The maximum size, in bytes.
        limit: usize,
    },
    /// An argument starts with this byte instead of `$`.
    #[error("ERR Protocol error: expected '$', got '{}'", char::from(*.0))]
    Expected(u8),
    /// An inline request has unbalanced quotes.
    #[error("ERR Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// An inline request exceeds the line limit.
    #[error("ERR Protocol error: too big inline request")]
    InlineExceeded,
    /// A multibulk header exceeds the line limit.
    #[error("ERR Protocol error: too big mbulk count string")]
    MultibulkHeaderExceeded,
    /// A bulk header exceeds the line limit.
    #[error("ERR Protocol error: too big bulk count string")]
    BulkHeaderExceeded,
    /// More than 10 arguments before authentication.
    #[error("ERR Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// An argument of more than 16,384 bytes before authentication.
    #[error("ERR Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// The request looks like HTTP from a browser. Earlier requests of the same read get no reply.
    #[error("possible cross-protocol attack: the request begins with POST or Host:")]
    CrossProtocol,
}

impl ProtocolError {
    /// Returns `true` if the connection must be closed without a reply.
    #[must_use]
    pub const fn is_silent(&self) -> bool {
        matches!(self, Self::CrossProtocol)
    }
}

/// An incremental decoder for requests.
///
/// ```text
/// request   = multibulk | inline
/// multibulk = "*" count CRLF count × ("$" length CRLF bytes CRLF)
/// inline    = word *(space word) [CR] LF
/// ```
///
/// Like Redis, skips empty requests and does not verify the CRLF after an argument.
#[derive(Debug)]
pub struct Decoder {
    limits: Limits,
    authenticated: bool,
    words: Vec<Bytes>,
    /// The space for further short arguments. Allocated with the first one.
    short_words: Option<BytesMut>,
    /// Arguments of the current request that are still to come; zero between requests.
    missing: usize,
    /// The length of the argument whose header was read.
    bulk: Option<usize>,
    /// Whether the current argument was moved to its own buffer.
    has_own_buffer: bool,
    /// Number of buffered bytes already searched for the end of the line.
    scanned: usize,
    /// Size of the current request so far, as counted against `request_max`.
    size: usize,
}

enum Step {
    Continue,
    NeedInput,
    Request(Vec<Bytes>),
}

impl Decoder {
    /// Creates a decoder that treats the client as authenticated.
    #[must_use]
    pub const fn new(limits: Limits) -> Self {
        Self {
            limits,
            authenticated: true,
            words: Vec::new(),
            short_words: None,
            missing: 0,
            bulk: None,
            has_own_buffer: false,
            scanned: 0,
            size: 0,
        }
    }

    /// Sets whether the client is authenticated. Lower limits apply while it is not.
    pub const fn set_authenticated(&mut self, authenticated: bool) {
        self.authenticated = authenticated;
    }

    /// Returns the buffer size needed for the large argument being received, if any.
    pub fn pending_bulk_len(&self) -> Option<usize> {
        self.bulk.filter(|_| self.has_own_buffer).map(|length| length.saturating_add(2))
    }

    /// Removes the next request from `buffer` and returns its words, starting with the command
    /// name. Returns `None` if the request is incomplete: append more bytes and call again.
    ///
    /// Cost: linear in the bytes that are new since the last call.
    ///
    /// # Errors
    /// Fails on a protocol violation. The decoder must not be used afterwards.
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        loop {
            let step = match (self.missing, buffer.first()) {
                (0, None) => Step::NeedInput,
                (0, Some(b'*')) => self.multibulk_header(buffer)?,
                (0, Some(_)) => self.inline(buffer)?,
                _ => self.arguments(buffer)?,
            };
            match step {
                Step::Continue => {}
                Step::NeedInput => return Ok(None),
                Step::Request(words) => {
                    refuse_http(&words)?;
                    return Ok(Some(words));
                }
            }
        }
    }

    fn multibulk_header(&mut self, buffer: &mut BytesMut) -> Result<Step, ProtocolError> {
        let too_long = ProtocolError::MultibulkHeaderExceeded;
        let Some(end) = self.find_header_end(buffer, too_long)? else { return Ok(Step::NeedInput) };
        let count = parse_integer(buffer.get(1..end).unwrap_or_default());
        buffer.advance(end.saturating_add(2));
        let count = count
            .filter(|count| i32::try_from(*count).is_ok())
            .ok_or(ProtocolError::MultibulkLength)?;
        let Ok(missing) = usize::try_from(count) else { return Ok(Step::Continue) };
        if missing > UNAUTHENTICATED_ARGUMENTS_MAX && !self.authenticated {
            return Err(ProtocolError::UnauthenticatedMultibulkLength);
        }
        if missing > self.limits.arguments_max {
            return Err(ProtocolError::ArgumentsExceeded {
                count,
                limit: self.limits.arguments_max,
            });
        }
        self.missing = missing;
        self.size = 0;
        // Do not trust the declared count: grow as the arguments arrive.
        self.words = Vec::with_capacity(missing.min(16));
        Ok(Step::Continue)
    }

    fn inline(&mut self, buffer: &mut BytesMut) -> Result<Step, ProtocolError> {
        let unscanned = buffer.get(self.scanned..).unwrap_or_default();
        let line_end = memchr::memchr(b'\n', unscanned).map(|at| self.scanned.saturating_add(at));
        if line_end.unwrap_or(buffer.len()) > self.limits.inline_max {
            return Err(ProtocolError::InlineExceeded);
        }
        let Some(end) = line_end else {
            self.scanned = buffer.len();
            return Ok(Step::NeedInput);
        };
        self.scanned = 0;
        let line = buffer.get(..end).unwrap_or_default();
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let words = inline::split(line).map_err(|_| ProtocolError::UnbalancedQuotes)?;
        buffer.advance(end.saturating_add(1));
        Ok(if words.is_empty() { Step::Continue } else { Step::Request(words) })
    }

    /// Consumes the buffered arguments of the current request.
    fn arguments(&mut self, buffer: &mut BytesMut) -> Result<Step, ProtocolError> {
        if self.has_own_buffer
            && let Some(length) =
                self.bulk.take_if(|length| buffer.len() >= length.saturating_add(2))
        {
            self.words.push(buffer.split_to(length).freeze());
            buffer.advance(2);
            if buffer.is_empty() {
                // The empty buffer shares the value's allocation and would keep it alive.
                *buffer = BytesMut::new();
            }
            (self.has_own_buffer, self.missing) = (false, self.missing.saturating_sub(1));
        }
        let mut rest = &buffer[..];
        let copied = self.copy_arguments(&mut rest);
        buffer.advance(buffer.len() - rest.len());
        copied?;
        if self.missing == 0 {
            return Ok(Step::Request(std::mem::take(&mut self.words)));
        }
        if self.bulk.is_some_and(|length| length >= LARGE_BULK) && !self.has_own_buffer {
            *buffer = BytesMut::from(&buffer[..]);
            self.has_own_buffer = true;
        }
        Ok(Step::NeedInput)
    }

    /// Consumes the complete arguments at the start of `rest`, and the header of the next one.
    fn copy_arguments(&mut self, rest: &mut &[u8]) -> Result<(), ProtocolError> {
        while self.missing > 0 {
            if self.bulk.is_none() {
                self.bulk = self.argument_header(rest)?;
            }
            let Some(length) = self.bulk else { break };
            let Some(with_crlf) = rest.split_off(..length.saturating_add(2)) else { break };
            let word = self.copy(with_crlf.get(..length).unwrap_or_default());
            self.words.push(word);
            (self.bulk, self.missing) = (None, self.missing.saturating_sub(1));
        }
        Ok(())
    }

    fn copy(&mut self, word: &[u8]) -> Bytes {
        if word.len() >= SHARED_LEN_MIN {
            return Bytes::copy_from_slice(word);
        }
        let space = self.short_words.get_or_insert_default();
        if space.capacity() < word.len() && !space.try_reclaim(SHORT_WORDS_BYTES) {
            *space = BytesMut::with_capacity(SHORT_WORDS_BYTES);
        }
        space.extend_from_slice(word);
        space.split().freeze()
    }

    fn argument_header(&mut self, buffer: &mut &[u8]) -> Result<Option<usize>, ProtocolError> {
        let too_long = ProtocolError::BulkHeaderExceeded;
        let Some(end) = self.find_header_end(buffer, too_long)? else { return Ok(None) };
        match buffer.first() {
            Some(b'$') => {}
            other => return Err(ProtocolError::Expected(other.copied().unwrap_or(b' '))),
        }
        let claimed = parse_integer(buffer.get(1..end).unwrap_or_default())
            .filter(|size| *size <= REDIS_BULK_MAX || self.allows(*size))
            .ok_or(ProtocolError::BulkLength)?;
        let length = usize::try_from(claimed).map_err(|_| ProtocolError::BulkLength)?;
        if length > UNAUTHENTICATED_BULK_MAX && !self.authenticated {
            return Err(ProtocolError::UnauthenticatedBulkLength);
        }
        if !self.allows(claimed) {
            let limit = self.limits.bulk_max;
            return Err(ProtocolError::BulkExceeded { size: claimed, limit });
        }
        self.size = self.size.saturating_add(length).saturating_add(ARGUMENT_COST);
        if self.size > self.limits.request_max {
            let limit = self.limits.request_max;
            return Err(ProtocolError::RequestExceeded { size: self.size, limit });
        }
        buffer.advance(end.saturating_add(2));
        Ok(Some(length))
    }

    fn allows(&self, size: i64) -> bool {
        usize::try_from(size).is_ok_and(|size| size <= self.limits.bulk_max)
    }

    /// Returns the offset of the CR that ends the header, once the next byte has arrived too.
    #[inline]
    fn find_header_end(
        &mut self,
        buffer: &[u8],
        too_long: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let unscanned = buffer.get(self.scanned..).unwrap_or_default();
        // Headers are too short to benefit from `memchr`.
        let line_end = unscanned
            .iter()
            .position(|byte| *byte == b'\r')
            .map(|at| self.scanned.saturating_add(at));
        if line_end.unwrap_or(buffer.len()) > self.limits.inline_max {
            return Err(too_long);
        }
        match line_end {
            Some(end) if end.saturating_add(1) < buffer.len() => {
                self.scanned = 0;
                Ok(Some(end))
            }
            Some(end) => {
                self.scanned = end;
                Ok(None)
            }
            None => {
                self.scanned = buffer.len();
                Ok(None)
            }
        }
    }
}

fn refuse_http(words: &[Bytes]) -> Result<(), ProtocolError> {
    let Some(name) = words.first() else { return Ok(()) };
    if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
        return Err(ProtocolError::CrossProtocol);
    }
    Ok(())
}
