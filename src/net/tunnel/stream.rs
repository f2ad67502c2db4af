//! One byte stream, with Tokio's read and write traits.
//!
//! Invariant: a broken stream returns an error, never a clean EOF.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use quorate_base::ids::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::link::{GiveUp, Link};

/// A byte stream to another node, similar to a TCP connection.
///
/// Writes wait while 64 KiB are unread. Dropping the stream closes it after the buffered data is
/// sent. The stream fails when the session of either node or the link between them ends, unless it
/// is [resumable](ByteStream::set_resumable).
///
/// A stream whose reader is slow does not block other streams. It carries at most 64 KiB for each
/// round trip between the nodes. On a busy connection, the cluster's elections, replication and
/// writes have priority over it.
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

    /// Makes the stream pause instead of fail when a session or the link between the nodes ends. If
    /// the nodes reach each other again, it resumes without losing or repeating a byte.
    ///
    /// Both ends must call this. At each pause, `give_up` is called, and the stream fails when its
    /// future completes. The streams that one node has opened to another pause and fail together,
    /// and use the `give_up` that was set last. This has no effect on a stream within one node.
    pub fn set_resumable<F>(&self, give_up: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.link.set_resumable(self.id, GiveUp(Arc::new(move || give_up().boxed())));
    }

    /// Returns `true` while the stream waits for the other node. See [`ByteStream::set_resumable`].
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.link.is_paused()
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
