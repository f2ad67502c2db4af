//! Length-prefixed frames on a QUIC stream.
//!
//! ```text
//! +----------------------+-----------------+
//! | length: u32, big end | length × byte   |   and so on
//! +----------------------+-----------------+
//! ```
//!
//! Invariants: a frame's length is checked before memory is allocated for it; a stream that has
//! lost part of a frame carries no more frames.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::time::timeout;

use super::close::{self, ABANDONED, MALFORMED};
use super::health::{Breaker, IdleTimer};
use super::{Class, Error};

const PREFIX_LEN: usize = 4;
/// Frames up to this size are copied into a shared chunk. Larger frames are not copied.
const COPY_MAX: usize = 2 * 1024;
const READ_CHUNKS_MAX: usize = 32;

/// The sending half of a stream. Dropping it without [`FrameSender::finish`] resets the stream.
#[derive(Debug)]
pub struct FrameSender {
    stream: quinn::SendStream,
    breaker: Breaker,
    class: Class,
    limit: usize,
    /// Set during a write. Stays set if the write is cancelled or fails, leaving a partial frame.
    is_poisoned: bool,
    is_finished: bool,
}

impl FrameSender {
    pub(super) const fn new(
        stream: quinn::SendStream,
        breaker: Breaker,
        class: Class,
        limit: usize,
    ) -> Self {
        Self { stream, breaker, class, limit, is_poisoned: false, is_finished: false }
    }

    /// Sends one frame. Returns once it is buffered locally, which does not imply delivery.
    ///
    /// # Errors
    /// After [`Error::TooLarge`] the stream remains usable. Any other error ends it.
    ///
    /// # Cancel safety
    /// Not cancel safe: cancelling a send ends the stream.
    pub async fn send(&mut self, frame: Bytes) -> Result<(), Error> {
        self.send_all(&mut vec![frame]).await
    }

    /// Sends and drains `frames` in one write. Sends nothing if any frame is too large.
    ///
    /// # Errors
    /// See [`FrameSender::send`].
    ///
    /// # Cancel safety
    /// Not cancel safe: cancelling a send ends the stream.
    pub async fn send_all(&mut self, frames: &mut Vec<Bytes>) -> Result<(), Error> {
        self.write(frames, None).await
    }

    /// Like [`FrameSender::send_all`], but fails if the write makes no progress for
    /// `stall_timeout`. On a slow link, the whole write may take much longer than that.
    ///
    /// # Errors
    /// See [`FrameSender::send`]. Also returns [`Error::Closed`] if the write stalls.
    ///
    /// # Cancel safety
    /// Not cancel safe: cancelling a send ends the stream.
    pub async fn send_moving(
        &mut self,
        frames: &mut Vec<Bytes>,
        stall_timeout: Duration,
    ) -> Result<(), Error> {
        self.write(frames, Some(stall_timeout)).await
    }

    async fn write(
        &mut self,
        frames: &mut Vec<Bytes>,
        stall_timeout: Option<Duration>,
    ) -> Result<(), Error> {
        if self.is_poisoned || self.is_finished {
            return Err(Error::closed("the stream ended in an earlier send"));
        }
        let too_large = frames.iter().find(|frame| frame.len() > self.limit);
        if let Some(frame) = too_large {
            let size = frame.len() as u64;
            let limit = self.limit as u64;
            return Err(Error::TooLarge { class: self.class, size, limit });
        }
        let mut chunks = encode_frames(frames);
        self.is_poisoned = true;
        let mut remaining = &mut chunks[..];
        while !remaining.is_empty() {
            let write = self.breaker.guard(self.stream.write_chunks(remaining));
            let written = match stall_timeout {
                Some(stall_timeout) => timeout(stall_timeout, write).await.map_err(|_| {
                    Error::closed(format!(
                        "{} took nothing for {stall_timeout:?}",
                        self.breaker.address
                    ))
                })?,
                None => write.await,
            };
            let written = written?.map_err(|e| close::write_error(&e, self.breaker.address))?;
            remaining = &mut remaining[written.chunks..];
        }
        self.is_poisoned = false;
        Ok(())
    }

    /// Ends the stream cleanly: the peer receives every frame and then the end.
    pub fn finish(&mut self) {
        if !self.is_poisoned && !self.is_finished {
            self.is_finished = true;
            // Fails only if the stream is already closed.
            let _closed = self.stream.finish();
        }
    }

    /// Returns the maximum frame size in bytes.
    #[must_use]
    pub const fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn idle_timer(&self) -> IdleTimer {
        self.breaker.idle_timer()
    }

    /// Waits until the peer no longer reads this stream, or its connection has ended.
    pub async fn stopped(&self) {
        // A stopped stream and a lost connection are equivalent here.
        let _outcome = self.breaker.guard(self.stream.stopped()).await;
    }
}

impl Drop for FrameSender {
    fn drop(&mut self) {
        if !self.is_finished {
            // Reset, because quinn would finish a dropped stream and the peer would see a clean
            // end.
            let _closed = self.stream.reset(ABANDONED);
        }
    }
}

/// Drains `frames` into length-prefixed chunks. Small frames share a chunk.
fn encode_frames(frames: &mut Vec<Bytes>) -> Vec<Bytes> {
    let capacity: usize = frames.iter().map(|f| f.len().min(COPY_MAX) + PREFIX_LEN).sum();
    let mut chunks = Vec::with_capacity(1);
    let mut pending = BytesMut::with_capacity(capacity);
    for frame in frames.drain(..) {
        let length = u32::try_from(frame.len()).expect("the limit of a class is below 1 GiB");
        pending.extend_from_slice(&length.to_be_bytes());
        if frame.len() <= COPY_MAX {
            pending.extend_from_slice(&frame);
        } else {
            chunks.push(pending.split().freeze());
            chunks.push(frame);
        }
    }
    if !pending.is_empty() {
        chunks.push(pending.freeze());
    }
    chunks
}

/// The receiving half of a stream. Dropping it tells the peer to stop sending.
#[derive(Debug)]
pub struct FrameReceiver {
    stream: quinn::RecvStream,
    breaker: Breaker,
    class: Class,
    limit: usize,
    buffer: BytesMut,
    /// Empty places for the packets of one read. There are more once a read has used them all.
    chunks: Vec<Bytes>,
    is_ended: bool,
}

impl FrameReceiver {
    pub(super) fn new(
        stream: quinn::RecvStream,
        breaker: Breaker,
        class: Class,
        limit: usize,
    ) -> Self {
        let chunks = vec![Bytes::new(); 2];
        Self { stream, breaker, class, limit, buffer: BytesMut::new(), chunks, is_ended: false }
    }

    /// Sets the class and frame limit once the stream header has been read.
    pub(super) const fn set_class(&mut self, class: Class, limit: usize) {
        self.class = class;
        self.limit = limit;
    }

    /// Receives the next frame, or `None` if the peer has finished the stream cleanly.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if the peer announces an oversized frame, or [`Error::Closed`] if the
    /// stream broke. Both end the stream.
    ///
    /// # Cancel safety
    /// This method is cancel safe: received bytes stay buffered for the next call.
    pub async fn receive(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(frame) = self.pop_frame()? {
                return Ok(Some(frame));
            }
            if self.is_ended {
                return self.end_of_stream();
            }
            match self.breaker.guard(self.stream.read_chunks(&mut self.chunks)).await? {
                Ok(Some(count)) => {
                    self.buffer.reserve(self.chunks.iter().take(count).map(Bytes::len).sum());
                    for chunk in self.chunks.iter_mut().take(count) {
                        self.buffer.put_slice(&std::mem::take(chunk));
                    }
                    if count == self.chunks.len() {
                        self.chunks.resize(READ_CHUNKS_MAX.min(count * 2), Bytes::new());
                    }
                }
                Ok(None) => self.is_ended = true,
                Err(e) => return Err(close::read_error(&e, self.breaker.address)),
            }
        }
    }

    /// Returns up to `max` frames that are already buffered, without waiting.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if the peer announces an oversized frame.
    pub fn receive_ready(&mut self, max: usize) -> Result<Vec<Bytes>, Error> {
        let mut frames = Vec::new();
        while frames.len() < max {
            match self.pop_frame()? {
                Some(frame) => frames.push(frame),
                None => break,
            }
        }
        Ok(frames)
    }

    /// Returns the number of bytes buffered so far for an incomplete frame.
    #[must_use]
    pub fn arrived(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the declared length of the incomplete frame, or 0 if it is not yet known.
    #[must_use]
    pub fn awaited(&self) -> usize {
        let length =
            self.buffer.first_chunk::<PREFIX_LEN>().map(|prefix| u32::from_be_bytes(*prefix));
        length.map_or(0, |length| usize::try_from(length).unwrap_or(usize::MAX))
    }

    fn end_of_stream(&self) -> Result<Option<Bytes>, Error> {
        if self.buffer.is_empty() {
            return Ok(None);
        }
        Err(Error::closed(format!("{} ended the stream inside a frame", self.breaker.address)))
    }

    fn pop_frame(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(prefix) = self.buffer.first_chunk::<PREFIX_LEN>() else { return Ok(None) };
        let length = u32::from_be_bytes(*prefix);
        let size = usize::try_from(length).unwrap_or(usize::MAX);
        if size > self.limit {
            // Fails only if the stream is already closed.
            let _closed = self.stream.stop(MALFORMED);
            self.is_ended = true;
            let size = u64::from(length);
            let limit = self.limit as u64;
            return Err(Error::TooLarge { class: self.class, size, limit });
        }
        if self.buffer.len() - PREFIX_LEN < size {
            return Ok(None);
        }
        let mut frame = self.buffer.split_to(PREFIX_LEN + size).freeze();
        frame.advance(PREFIX_LEN);
        Ok(Some(frame))
    }
}
