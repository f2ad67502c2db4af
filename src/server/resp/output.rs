//! One client's pending output: encoded bytes, and large replies encoded as the client reads.
//!
//! Invariant: a large reply is encoded about [`CHUNK_BYTES`] at a time, however long it is.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use quorate_data::command::Reply;
use quorate_data::resp::{Encoder, Version};

use super::reply::{self, CHUNK_BYTES, ReplyEncoder};
use super::time_slice::TimeSlice;

/// Replies of at least this size are encoded lazily.
pub(super) const LARGE_REPLY_BYTES: usize = 128 * 1024;
/// Empty buffers larger than this are freed.
const IDLE_BUFFER_MAX: usize = 64 * 1024;

#[derive(Default)]
pub(super) struct Output {
    /// The next bytes to write, taken from `queue`.
    front: BytesMut,
    /// A large value that follows `front` and is written without copying.
    value: Bytes,
    /// Output that follows `value`.
    queue: VecDeque<Part>,
    /// Approximate size of `queue` in bytes.
    size: usize,
    /// Small replies and pushes, written last.
    tail: BytesMut,
}

enum Part {
    Bytes(BytesMut),
    Reply { encoder: ReplyEncoder, size: usize },
}

/// A position at which the output can be split. Invalidated by any write to the socket.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    parts: usize,
    tail: usize,
}

impl Output {
    pub(super) const fn encoder(&mut self, version: Version) -> Encoder<'_> {
        Encoder::new(&mut self.tail, version)
    }

    pub(super) fn add(&mut self, reply: Reply, size: usize, version: Version) {
        if size < LARGE_REPLY_BYTES {
            self.tail.reserve(size);
            return reply::write(&reply, &mut self.encoder(version));
        }
        if !self.tail.is_empty() {
            self.size = self.size.saturating_add(self.tail.len());
            self.queue.push_back(Part::Bytes(std::mem::take(&mut self.tail)));
        }
        self.size = self.size.saturating_add(size);
        self.queue.push_back(Part::Reply { encoder: ReplyEncoder::new(reply, version), size });
    }

    pub(super) fn add_bytes(&mut self, bytes: BytesMut) {
        self.tail.unsplit(bytes);
    }

    pub(super) fn reserve(&mut self, bytes: usize) {
        self.tail.reserve(bytes);
    }

    /// Returns the approximate number of pending bytes.
    pub(super) fn len(&self) -> usize {
        let next = self.front.len().saturating_add(self.value.len());
        next.saturating_add(self.size).saturating_add(self.tail.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.front.is_empty()
            && self.value.is_empty()
            && self.queue.is_empty()
            && self.tail.is_empty()
    }

    pub(super) fn mark(&self) -> Mark {
        Mark { parts: self.queue.len(), tail: self.tail.len() }
    }

    /// Removes and returns everything added since `mark`. Nothing may have been written since.
    pub(super) fn split_off(&mut self, mark: Mark) -> Self {
        let mut removed = Self { queue: self.queue.split_off(mark.parts), ..Self::default() };
        // If a large reply was added, the marked tail has become the first removed part.
        if mark.tail > 0
            && let Some(Part::Bytes(tail)) = removed.queue.pop_front()
        {
            removed.tail = std::mem::replace(&mut self.tail, tail);
            self.tail.truncate(mark.tail);
        } else {
            removed.tail = self.tail.split_off(mark.tail);
        }
        self.size = self.queue.iter().map(Part::size).fold(0, usize::saturating_add);
        removed
    }

    /// Returns the next bytes to write, or an empty slice if none are pending.
    pub(super) fn chunk(&mut self) -> &[u8] {
        while self.front.is_empty() && self.value.is_empty() {
            let Some(part) = self.queue.front_mut() else {
                self.front = BytesMut::new();
                return &self.tail;
            };
            let written = part.size();
            let is_done = match part {
                Part::Bytes(bytes) => {
                    self.front = std::mem::take(bytes);
                    true
                }
                Part::Reply { encoder, .. } => {
                    self.value = encoder.encode(&mut self.front).unwrap_or_default();
                    encoder.is_done()
                }
            };
            if is_done {
                self.size = self.size.saturating_sub(written);
                self.queue.pop_front();
            }
        }
        if self.front.is_empty() { &self.value } else { &self.front }
    }

    /// Consumes `count` bytes of the current chunk.
    pub(super) fn advance(&mut self, count: usize) {
        if !self.front.is_empty() {
            self.front.advance(count);
        } else if !self.value.is_empty() {
            self.value.advance(count);
        } else {
            self.tail.advance(count);
        }
        if self.is_empty() {
            self.front = BytesMut::new();
            free_if_large(&mut self.tail);
        }
    }

    /// Drops the output incrementally, because a large reply has many values to free.
    pub(super) async fn discard(mut self, budget: &mut TimeSlice) {
        loop {
            let count = self.chunk().len();
            if count == 0 {
                return;
            }
            self.advance(count);
            budget.spend_bytes(count.min(CHUNK_BYTES)).await;
        }
    }
}

impl Part {
    fn size(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Reply { size, .. } => *size,
        }
    }
}

/// Frees an empty buffer that has grown large. Uses `try_reclaim`, because `capacity` does not
/// count the consumed part of the allocation.
#[inline]
pub(super) fn free_if_large(buffer: &mut BytesMut) {
    if buffer.try_reclaim(IDLE_BUFFER_MAX.saturating_add(1)) {
        *buffer = BytesMut::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Drains `out` in small steps. Returns the bytes and the size of the largest chunk.
    fn drain(out: &mut Output) -> (Vec<u8>, usize) {
        let mut drained = Vec::new();
        let mut largest = 0;
        loop {
            let chunk = out.chunk();
            largest = largest.max(chunk.len());
            let count = chunk.len().min(1_000);
            drained.extend_from_slice(&chunk[..count]);
            if count == 0 {
                return (drained, largest);
            }
            out.advance(count);
        }
    }

    fn numbers(count: i64) -> Reply {
        Reply::Array((0..count).map(Reply::Integer).collect())
    }

    fn add(out: &mut Output, reply: &Reply) {
        out.add(reply.clone(), reply.size(), Version::Resp3);
    }

    #[test]
    fn large_replies_come_in_parts_and_in_their_order() {
        let value = Reply::Bulk(Bytes::from(vec![b'v'; 3 * LARGE_REPLY_BYTES]));
        let pairs = Reply::Pairs(vec![Reply::Integer(7); 10_000]);
        let mixed = Reply::Array(vec![value.clone(), numbers(3), pairs, value.clone()]);
        let replies = [Reply::Ok, numbers(50_000), Reply::Nil, value, mixed, numbers(2), Reply::Ok];
        let mut out = Output::default();
        let mut whole = BytesMut::new();
        for reply in &replies {
            add(&mut out, reply);
            reply::write(reply, &mut Encoder::new(&mut whole, Version::Resp3));
        }
        assert!(out.len() >= whole.len());
        let (drained, largest) = drain(&mut out);
        assert!(drained == whole, "{} bytes of {}", drained.len(), whole.len());
        assert_eq!(largest, 3 * LARGE_REPLY_BYTES, "only a value is larger than a part");
        assert!(out.is_empty());
        assert_eq!(out.len(), 0);
    }

    #[test]
    fn split_off_removes_output_after_the_mark() {
        for before in [Reply::Ok, numbers(50_000)] {
            for since in [Reply::Nil, numbers(60_000)] {
                let mut out = Output::default();
                add(&mut out, &before);
                let mark = out.mark();
                add(&mut out, &since);
                add(&mut out, &Reply::Ok);
                let mut removed = out.split_off(mark);
                let encoded = |reply: &Reply| {
                    let mut bytes = BytesMut::new();
                    reply::write(reply, &mut Encoder::new(&mut bytes, Version::Resp3));
                    bytes
                };
                assert!(drain(&mut out).0 == encoded(&before));
                assert!(drain(&mut removed).0 == [encoded(&since), encoded(&Reply::Ok)].concat());
            }
        }
    }

    #[test]
    fn large_consumed_buffer_is_freed() {
        let mut buffer = BytesMut::from(&vec![0; IDLE_BUFFER_MAX * 4][..]);
        buffer.advance(IDLE_BUFFER_MAX * 4);
        free_if_large(&mut buffer);
        assert!(!buffer.try_reclaim(1));
        let mut small = BytesMut::with_capacity(1_024);
        free_if_large(&mut small);
        assert!(small.capacity() >= 1_024);
    }
}
