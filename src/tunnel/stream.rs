//! One byte stream, with Tokio's read and write traits.
//!
//! `link.rs` has its buffers. Invariant: a broken stream gives an error, never a clean end.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::link::Link;
use crate::ids::NodeId;

/// Bytes to and from another node, as over a TCP connection. A writer waits while 64 KiB are unread. Dropping the stream closes it
/// behind what was written. It breaks when the session of either node ends, or the link between them does.
#[derive(Debug)]
pub struct ByteStream {
    link: Arc<Link>,
    id: u64,
}

impl ByteStream {
    pub(super) const fn new(link: Arc<Link>, id: u64) -> Self {
        Self { link, id }
    }

    /// The node at the other end.
    #[must_use]
    pub fn peer(&self) -> NodeId {
        self.link.node
    }
}

impl AsyncRead for ByteStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.link.read(self.id, context, buf)
    }
}

impl AsyncWrite for ByteStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.link.write(self.id, context, bytes)
    }

    /// What was written is sent without being asked.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.link.end(self.id, false);
        Poll::Ready(Ok(()))
    }
}

impl Drop for ByteStream {
    fn drop(&mut self) {
        self.link.end(self.id, true);
    }
}
