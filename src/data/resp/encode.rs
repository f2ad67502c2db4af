//! Encodes replies into a write buffer, in the client's protocol version.
//!
//! Falls back to RESP2 equivalents for RESP3 types. CR and LF in a status or error become spaces,
//! so that no text can inject an extra reply.

use bytes::{BufMut, BytesMut};
use quorate_base::codec::double;

/// A version of the protocol, as `HELLO` chooses it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// The default, until a client sends `HELLO 3`.
    #[default]
    Resp2,
    /// With maps, sets, pushes, doubles and one null.
    Resp3,
}

/// Appends replies to a buffer.
///
/// An aggregate is its header followed by its elements: `array(2)`, then two more calls.
#[derive(Debug)]
pub struct Encoder<'a> {
    out: &'a mut BytesMut,
    version: Version,
}

impl<'a> Encoder<'a> {
    /// Creates an encoder that appends to `out`.
    #[inline]
    pub const fn new(out: &'a mut BytesMut, version: Version) -> Self {
        Self { out, version }
    }

    /// Returns the current protocol version.
    #[must_use]
    #[inline]
    pub const fn version(&self) -> Version {
        self.version
    }

    /// Sets the protocol version for subsequent replies.
    pub const fn set_version(&mut self, version: Version) {
        self.version = version;
    }

    /// Writes `+OK`.
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// Writes a short text such as `+QUEUED`.
    pub fn status(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// Writes an error; `text` begins with its error code.
    pub fn error(&mut self, text: &str) {
        self.line(b'-', text.as_bytes());
    }

    /// Writes a number.
    pub fn integer(&mut self, number: i64) {
        self.header(b':', number);
    }

    /// Writes an unsigned integer, saturating at `i64::MAX`.
    pub fn unsigned(&mut self, number: impl TryInto<i64>) {
        self.integer(number.try_into().unwrap_or(i64::MAX));
    }

    /// Writes a string of bytes.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.out.reserve(bytes.len().saturating_add(HEADER_MAX));
        self.length(b'$', bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a bulk string header. The caller writes `length` bytes, then [`Encoder::bulk_end`].
    pub fn bulk_header(&mut self, length: usize) {
        self.length(b'$', length);
    }

    /// Writes the CRLF that ends a bulk string.
    pub fn bulk_end(&mut self) {
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a null.
    pub fn nil(&mut self) {
        match self.version {
            Version::Resp2 => self.out.extend_from_slice(b"$-1\r\n"),
            Version::Resp3 => self.out.extend_from_slice(b"_\r\n"),
        }
    }

    /// Writes a null array.
    pub fn nil_array(&mut self) {
        match self.version {
            Version::Resp2 => self.out.extend_from_slice(b"*-1\r\n"),
            Version::Resp3 => self.out.extend_from_slice(b"_\r\n"),
        }
    }

    /// Begins an array of `count` elements.
    pub fn array(&mut self, count: usize) {
        self.length(b'*', count);
    }

    /// Writes a complete array of bulk strings.
    pub fn bulk_array(&mut self, items: impl ExactSizeIterator<Item = impl AsRef<[u8]>>) {
        self.array(items.len());
        items.for_each(|item| self.bulk(item.as_ref()));
    }

    /// Begins a map of `count` keys, each followed by its value; a flat array in RESP2.
    pub fn map(&mut self, count: usize) {
        match self.version {
            Version::Resp2 => self.length(b'*', count.saturating_mul(2)),
            Version::Resp3 => self.length(b'%', count),
        }
    }

    /// Writes a map entry whose value is a bulk string.
    pub fn field(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.bulk(name.as_bytes());
        self.bulk(value.as_ref());
    }

    /// Writes a map entry whose value is an unsigned integer.
    pub fn unsigned_field(&mut self, name: &str, number: impl TryInto<i64>) {
        self.bulk(name.as_bytes());
        self.unsigned(number);
    }

    /// Begins a set of `count` elements; an array in RESP2.
    pub fn set(&mut self, count: usize) {
        self.aggregate(b'~', count);
    }

    /// Begins an out-of-band push of `count` elements; an array in RESP2.
    pub fn push(&mut self, count: usize) {
        self.aggregate(b'>', count);
    }

    /// Writes a floating-point number; a string in RESP2.
    pub fn double(&mut self, number: f64) {
        self.double_text(&double::text(number));
    }

    /// Writes a longitude or a latitude; a bulk in RESP2.
    pub fn coordinate(&mut self, degrees: f64) {
        self.double_text(&double::coordinate(degrees));
    }

    fn double_text(&mut self, text: &str) {
        match self.version {
            Version::Resp2 => self.bulk(text.as_bytes()),
            Version::Resp3 => self.line(b',', text.as_bytes()),
        }
    }

    /// Writes a boolean; 1 or 0 in RESP2.
    pub fn boolean(&mut self, value: bool) {
        match (self.version, value) {
            (Version::Resp2, value) => self.integer(i64::from(value)),
            (Version::Resp3, true) => self.out.extend_from_slice(b"#t\r\n"),
            (Version::Resp3, false) => self.out.extend_from_slice(b"#f\r\n"),
        }
    }

    /// Writes plain text meant for people; a string in RESP2.
    pub fn verbatim(&mut self, text: &[u8]) {
        match self.version {
            Version::Resp2 => self.bulk(text),
            Version::Resp3 => {
                self.length(b'=', text.len().saturating_add(4));
                self.out.extend_from_slice(b"txt:");
                self.out.extend_from_slice(text);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    fn aggregate(&mut self, prefix: u8, count: usize) {
        match self.version {
            Version::Resp2 => self.length(b'*', count),
            Version::Resp3 => self.length(prefix, count),
        }
    }

    #[inline]
    fn length(&mut self, prefix: u8, length: usize) {
        self.header(prefix, i64::try_from(length).unwrap_or(i64::MAX));
    }

    /// Writes a header line. Small numbers take a fast path with fixed-size copies.
    #[inline(always)]
    fn header(&mut self, prefix: u8, number: i64) {
        let Ok(small) = u8::try_from(number) else { return self.long_header(prefix, number) };
        let (a, b, c) = (b'0' | (small / 100), b'0' | (small / 10 % 10), b'0' | (small % 10));
        match small {
            0..10 => self.out.extend_from_slice(&[prefix, c, b'\r', b'\n']),
            10..100 => self.out.extend_from_slice(&[prefix, b, c, b'\r', b'\n']),
            100.. => self.out.extend_from_slice(&[prefix, a, b, c, b'\r', b'\n']),
        }
    }

    fn long_header(&mut self, prefix: u8, number: i64) {
        let mut line = [0u8; HEADER_MAX];
        let mut at = HEADER_MAX;
        let mut put = |byte: u8| {
            at = at.saturating_sub(1);
            if let Some(slot) = line.get_mut(at) {
                *slot = byte;
            }
        };
        put(b'\n');
        put(b'\r');
        let mut rest = number.unsigned_abs();
        loop {
            put(b'0'.wrapping_add(u8::try_from(rest % 10).unwrap_or_default()));
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        if number < 0 {
            put(b'-');
        }
        put(prefix);
        self.out.extend_from_slice(line.get(at..).unwrap_or_default());
    }

    fn line(&mut self, prefix: u8, text: &[u8]) {
        self.out.reserve(text.len().saturating_add(3));
        self.out.put_u8(prefix);
        if memchr::memchr2(b'\r', b'\n', text).is_none() {
            self.out.extend_from_slice(text);
        } else {
            self.out.extend(text.iter().map(|byte| match byte {
                b'\r' | b'\n' => b' ',
                other => *other,
            }));
        }
        self.out.extend_from_slice(b"\r\n");
    }
}

/// The longest header: a type byte, a sign, 19 digits, CR and LF; rounded up.
const HEADER_MAX: usize = 32;
