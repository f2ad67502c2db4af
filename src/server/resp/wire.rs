//! One connection's socket and read buffer.
//!
//! Invariant: reads happen only on demand, so the driver decides about back pressure.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_data::resp::{Decoder, Limits, ProtocolError};
use tokio::io::{Interest, Ready};
use tokio::time::Instant;

use super::driver::CloseReason;
use super::output::{Output, free_if_large};
use super::socket::Socket;
use super::ticket_queue::TicketHolder;

/// Default read size.
const READ_MIN: usize = 4 * 1024;
/// Read size after a read of at least the default size, so that a pipeline stays one batch.
const READ_MAX: usize = 64 * 1024;
/// Maximum bytes per socket write, which then takes a fraction of a millisecond.
const WRITE_MAX: usize = 512 * 1024;
/// After so many bytes, no further chunk is encoded and written in the same call.
const WRITE_GOAL: usize = 64 * 1024;

/// How long to keep buffers that have grown beyond [`READ_MIN`].
const SHRINK_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Wire {
    stream: Socket,
    pub(super) ticket_holder: Arc<TicketHolder>,
    decoder: Decoder,
    input: BytesMut,
    read_next: usize,
    pub(super) last_read: Instant,
    /// When writes started to block, if they still do.
    pub(super) stalled_since: Option<Instant>,
    /// When the buffers are freed, if they have grown.
    pub(super) shrink_at: Option<Instant>,
}

impl Wire {
    pub(super) fn new(stream: Socket, ticket_holder: Arc<TicketHolder>, limits: Limits) -> Self {
        Self {
            stream,
            ticket_holder,
            decoder: Decoder::new(limits),
            input: BytesMut::new(),
            read_next: READ_MIN,
            last_read: Instant::now(),
            stalled_since: None,
            shrink_at: None,
        }
    }

    /// Unauthenticated clients have lower request limits.
    pub(super) const fn set_authenticated(&mut self, is_authenticated: bool) {
        self.decoder.set_authenticated(is_authenticated);
    }

    pub(super) fn decode(&mut self) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        self.decoder.decode(&mut self.input)
    }

    /// Returns the number of bytes received but not yet decoded.
    pub(super) fn buffered_len(&self) -> usize {
        self.input.len()
    }

    /// Writes a bounded amount of `out` without blocking. Returns the number of bytes written.
    pub(super) fn write(&mut self, out: &mut Output) -> Result<usize, CloseReason> {
        self.schedule_shrink(out.len());
        let mut written = 0usize;
        while written < WRITE_GOAL {
            let chunk = out.chunk();
            let chunk = chunk.get(..WRITE_MAX).unwrap_or(chunk);
            if chunk.is_empty() {
                break;
            }
            match self.stream.try_write(chunk) {
                Ok(0) => return Err(CloseReason::Disconnected),
                Ok(count) => {
                    out.advance(count);
                    written = written.saturating_add(count);
                    self.stalled_since = None;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.stalled_since.get_or_insert_with(Instant::now);
                    break;
                }
                Err(error) => return Err(close_reason(error)),
            }
        }
        Ok(written)
    }

    fn schedule_shrink(&mut self, bytes: usize) {
        if bytes >= READ_MIN && self.shrink_at.is_none() {
            self.shrink_at = Instant::now().checked_add(SHRINK_DELAY);
        }
    }

    /// Frees the read and write buffers unless they are in use.
    pub(super) fn shrink(&mut self, out: &mut Output) {
        self.shrink_at = None;
        if self.input.len() < READ_MIN {
            self.input = BytesMut::from(&self.input[..]);
            self.read_next = READ_MIN;
        }
        if out.is_empty() {
            *out = Output::default();
        }
    }

    /// Returns `true` if the peer reset the connection, meaning that it left data unread.
    pub(super) fn is_reset(&self) -> bool {
        !matches!(self.stream.take_error(), Ok(None))
    }

    /// Waits until the socket is readable (if `reads`) or writable (if `writes`). Input may wake
    /// the connection's task directly, so do not poll this with a waker of its own.
    ///
    /// Cancel safety: safe.
    pub(super) async fn ready(&self, reads: bool, writes: bool) -> Result<Ready, CloseReason> {
        let interest = match (reads, writes) {
            (true, false) if !self.stream.is_encrypted() => {
                let polled = poll_fn(|_| self.ticket_holder.poll_readable(&self.stream)).await;
                return polled.map(|()| Ready::READABLE).map_err(close_reason);
            }
            (true, true) => Interest::READABLE | Interest::WRITABLE,
            (true, false) => Interest::READABLE,
            (false, true) => Interest::WRITABLE,
            (false, false) => return std::future::pending().await,
        };
        if reads {
            self.ticket_holder.watch(&self.stream);
        }
        self.stream.ready(interest).await.map_err(close_reason)
    }

    /// Reserves space for the next read. A large argument's buffer becomes the stored value, so it
    /// must not grow beyond the argument's size.
    fn make_space(&mut self) {
        let buffered = self.input.len();
        match self.decoder.pending_bulk_len().filter(|total| *total > buffered) {
            Some(_) if self.input.capacity() > buffered => {}
            Some(total) => {
                let mut bytes = Vec::from(std::mem::take(&mut self.input));
                bytes.reserve_exact(total.saturating_sub(buffered).min(buffered.max(READ_MAX)));
                self.input = Bytes::from(bytes).into();
            }
            None => {
                if buffered == 0 {
                    free_if_large(&mut self.input);
                }
                self.input.reserve(self.read_next);
            }
        }
    }

    /// Like [`Self::read`], but discards all input.
    pub(super) fn skip_input(&mut self) -> Result<usize, CloseReason> {
        self.input.clear();
        self.read()
    }

    /// Reads once and returns the number of bytes read.
    pub(super) fn read(&mut self) -> Result<usize, CloseReason> {
        self.make_space();
        // A buffer that has held a large value has more space than may be read at once.
        let space = self.input.capacity().saturating_sub(self.input.len()).min(READ_MAX);
        let result = self.stream.try_read(&mut self.input, space);
        self.ticket_holder.watch(&self.stream);
        match result {
            Ok(0) => Err(CloseReason::Disconnected),
            Ok(count) => {
                self.read_next = if count >= READ_MIN.min(space) { READ_MAX } else { READ_MIN };
                self.last_read = Instant::now();
                self.schedule_shrink(self.input.len());
                Ok(count)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
            Err(error) => Err(close_reason(error)),
        }
    }
}

fn close_reason(error: io::Error) -> CloseReason {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
    let is_gone = matches!(error.kind(), ConnectionReset | BrokenPipe | ConnectionAborted);
    if is_gone { CloseReason::Reset } else { CloseReason::Io(error) }
}
