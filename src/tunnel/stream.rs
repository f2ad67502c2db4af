//! One byte stream, with Tokio's read and write traits.
//!
//! Invariant: a broken stream returns an error, never a clean EOF.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::link::Link;
use crate::ids::NodeId;

/// A byte stream to another node, similar to a TCP connection.
///
/// Writes wait while 64 KiB are unread. Dropping the stream closes it after the buffered data is
/// sent. The stream fails when the session of either node or the link between them ends.
#[derive(Debug)]
pub struct ByteStream {
    link: Arc<Link>,
    id: u64,
}

impl ByteStream {
    pub(super) const fn new(link: Arc<Link>, id: u64) -> Self {
        Self { link, id }
    }

    /// Returns the node at the other end.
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

    /// Does nothing, because written data is sent without a flush.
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
