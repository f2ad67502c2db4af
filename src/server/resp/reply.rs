//! Encodes a [`Reply`] of the keyspace in the client's protocol version, at once or in parts.
//!
//! Invariant: one reply becomes exactly one RESP reply.

use bytes::{Bytes, BytesMut};
use quorate_data::command::Reply;
use quorate_data::resp::{Encoder, Version};

use super::time_slice::TimeSlice;

/// Approximate number of bytes of a large reply to encode at a time.
pub(super) const CHUNK_BYTES: usize = 32 * 1024;
/// Values of at least this size in a large reply are written without copying.
const ZERO_COPY_MIN: usize = 32 * 1024;
/// Number of elements to measure between yield checks.
const MEASURE_BATCH_LEN: usize = 2_048;

pub(super) fn write(reply: &Reply, to: &mut Encoder<'_>) {
    write_head(reply, to);
    let items = reply.items();
    let is_paired = is_paired(reply, to.version());
    for (at, item) in items.iter().enumerate() {
        if is_paired && at % 2 == 0 {
            to.array(2);
        }
        // Most elements are strings, and need no call.
        if let Reply::Bulk(bytes) = item { to.bulk(bytes) } else { write(item, to) }
    }
}

/// Writes a scalar reply, or the header of an aggregate.
fn write_head(reply: &Reply, to: &mut Encoder<'_>) {
    match reply {
        Reply::Ok => to.ok(),
        Reply::Status(text) => to.status(text),
        Reply::Nil => to.nil(),
        Reply::NilArray => to.nil_array(),
        Reply::Integer(number) => to.integer(*number),
        Reply::Bulk(bytes) => to.bulk(bytes),
        Reply::Double(number) => to.double(*number),
        Reply::Coordinate(degrees) => to.coordinate(*degrees),
        Reply::Text(text) => to.status(text),
        Reply::Boolean(value) => to.boolean(*value),
        Reply::Error(error) => to.error(&error.to_string()),
        // The node resolves blocked commands before it replies.
        Reply::Blocked(_) => to.error("ERR this command cannot wait here"),
        // The node has already published the messages.
        Reply::Published(_, reply) => write(reply, to),
        Reply::Array(items) => to.array(items.len()),
        Reply::Set(items) => to.set(items.len()),
        Reply::Map(items) => to.map(items.len() / 2),
        Reply::Keyed(items) if to.version() == Version::Resp3 => to.map(items.len() / 2),
        Reply::Pairs(items) | Reply::Keyed(items) if is_paired(reply, to.version()) => {
            to.array(items.len() / 2);
        }
        Reply::Pairs(items) | Reply::Keyed(items) => to.array(items.len()),
    }
}

/// Returns `true` if the elements are encoded as nested two-element arrays.
const fn is_paired(reply: &Reply, version: Version) -> bool {
    matches!(
        (reply, version),
        (Reply::Pairs(_), Version::Resp3) | (Reply::Keyed(_), Version::Resp2)
    )
}

/// Computes [`Reply::size`], yielding periodically for large aggregates.
pub(super) async fn size(reply: &Reply, budget: &mut TimeSlice) -> usize {
    let items = reply.items();
    if items.len() < MEASURE_BATCH_LEN {
        return reply.size();
    }
    let mut size = Reply::Nil.size();
    for chunk in items.chunks(MEASURE_BATCH_LEN) {
        size = chunk.iter().map(Reply::size).fold(size, usize::saturating_add);
        budget.spend(chunk.len() / 32).await;
    }
    size
}

/// Encodes a large reply incrementally, freeing each element as it goes.
pub(super) struct ReplyEncoder {
    version: Version,
    /// The remaining elements of each open aggregate, innermost last.
    stack: Vec<Items>,
    /// Whether a zero-copy value still needs its terminator.
    is_value_open: bool,
}

struct Items {
    rest: std::vec::IntoIter<Reply>,
    is_paired: bool,
}

impl ReplyEncoder {
    pub(super) fn new(reply: Reply, version: Version) -> Self {
        let all = Items { rest: vec![reply].into_iter(), is_paired: false };
        Self { version, stack: vec![all], is_value_open: false }
    }

    /// Encodes about [`CHUNK_BYTES`]. Stops at a large value and returns it for a zero-copy write.
    pub(super) fn encode(&mut self, out: &mut BytesMut) -> Option<Bytes> {
        let version = self.version;
        out.reserve(CHUNK_BYTES);
        if std::mem::take(&mut self.is_value_open) {
            Encoder::new(out, version).bulk_end();
        }
        while out.len() < CHUNK_BYTES
            && let Some(items) = self.stack.last_mut()
        {
            let left = items.rest.len();
            let Some(reply) = items.rest.next() else {
                self.stack.pop();
                continue;
            };
            let mut to = Encoder::new(out, version);
            if items.is_paired && left % 2 == 0 {
                to.array(2);
            }
            if let Reply::Bulk(value) = reply {
                if value.len() < ZERO_COPY_MIN {
                    to.bulk(&value);
                    continue;
                }
                to.bulk_header(value.len());
                self.is_value_open = true;
                return Some(value);
            }
            write_head(&reply, &mut to);
            let is_paired = is_paired(&reply, version);
            if let Reply::Array(items)
            | Reply::Set(items)
            | Reply::Map(items)
            | Reply::Pairs(items)
            | Reply::Keyed(items) = reply
            {
                self.stack.push(Items { rest: items.into_iter(), is_paired });
            }
        }
        None
    }

    pub(super) const fn is_done(&self) -> bool {
        self.stack.is_empty() && !self.is_value_open
    }
}

#[cfg(test)]
mod tests {
    use quorate_data::command::Error;

    use super::*;

    #[test]
    fn each_version_gets_its_own_shapes() {
        let text = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
        for (reply, resp2, resp3) in [
            (Reply::Map(vec![text("f"), text("v")]), "*2|$1|f|$1|v|", "%1|$1|f|$1|v|"),
            (Reply::Pairs(vec![text("f"), text("v")]), "*2|$1|f|$1|v|", "*1|*2|$1|f|$1|v|"),
            (Reply::Keyed(vec![text("f"), text("v")]), "*1|*2|$1|f|$1|v|", "%1|$1|f|$1|v|"),
            (Reply::Set(vec![text("m")]), "*1|$1|m|", "~1|$1|m|"),
            (Reply::Array(vec![Reply::Nil, Reply::NilArray]), "*2|$-1|*-1|", "*2|_|_|"),
            (Reply::Error(Error::Syntax), "-ERR syntax error|", "-ERR syntax error|"),
        ] {
            for (version, expected) in [(Version::Resp2, resp2), (Version::Resp3, resp3)] {
                let mut out = BytesMut::new();
                write(&reply, &mut Encoder::new(&mut out, version));
                assert_eq!(out, expected.replace('|', "\r\n"));
                let mut parts = BytesMut::new();
                assert_eq!(ReplyEncoder::new(reply.clone(), version).encode(&mut parts), None);
                assert_eq!(parts, out);
            }
        }
    }
}
