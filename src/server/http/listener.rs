//! The TCP listener below the HTTP server, which limits the number and idle time of connections.
//!
//! Invariant: a connection to which nothing was written for `request_timeout` is closed and frees
//! its slot, even if bytes still trickle in.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_net::transport::port_tls::TlsServer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep};

use super::access::{Stream, handshake};
use super::caller::Caller;

/// A listener with a connection limit. Excess clients wait in the kernel's backlog.
pub(super) struct BoundedListener {
    listener: TcpListener,
    tls: Option<Arc<TlsServer>>,
    permits: Arc<Semaphore>,
    timeout: Duration,
    /// The listen address, or `None` for a wildcard.
    address: Option<IpAddr>,
}

impl BoundedListener {
    pub(super) fn new(
        listener: TcpListener,
        tls: Option<Arc<TlsServer>>,
        connections_max: u16,
        timeout: Duration,
    ) -> Self {
        let permits = Arc::new(Semaphore::new(usize::from(connections_max.max(1))));
        let address = listener.local_addr().ok().map(|address| address.ip());
        let address = address.filter(|address| !address.is_unspecified());
        Self { listener, tls, permits, timeout, address }
    }
}

impl axum::serve::Listener for BoundedListener {
    type Io = BoundedStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (BoundedStream, SocketAddr) {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        loop {
            match self.listener.accept().await {
                Ok((stream, address)) => {
                    let deadline = Box::pin(sleep(self.timeout));
                    let timeout = self.timeout;
                    let listen_ip = self.address;
                    let is_local = Caller::new(address.ip(), listen_ip).is_same_host();
                    let stream = match self.tls.clone() {
                        Some(tls) => StreamState::Handshaking(Box::pin(handshake(
                            tls, stream, address, is_local,
                        ))),
                        None => StreamState::Open(Box::new(stream)),
                    };
                    let stream =
                        BoundedStream { stream, deadline, timeout, listen_ip, _permit: permit };
                    return (stream, address);
                }
                Err(error) => {
                    tracing::warn!(%error, "http: cannot accept a connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Delay after a failed `accept`, typically for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The handshake runs in the connection's own task, so it cannot delay other clients.
enum StreamState {
    Handshaking(BoxFuture<'static, io::Result<Box<dyn Stream>>>),
    Open(Box<dyn Stream>),
    Failed,
}

impl StreamState {
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Box<dyn Stream>>>> {
        if let Self::Handshaking(handshake) = self {
            *self = ready!(handshake.as_mut().poll(cx)).map_or(Self::Failed, Self::Open);
        }
        Poll::Ready(match self {
            Self::Open(stream) => Ok(Pin::new(stream)),
            Self::Handshaking(_) | Self::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

/// A connection that holds a permit and times out when idle.
pub(super) struct BoundedStream {
    stream: StreamState,
    deadline: Pin<Box<Sleep>>,
    timeout: Duration,
    listen_ip: Option<IpAddr>,
    _permit: OwnedSemaphorePermit,
}

impl BoundedStream {
    pub(super) const fn listen_ip(&self) -> Option<IpAddr> {
        self.listen_ip
    }

    /// Fails if the deadline has passed; otherwise registers the waker for it.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match self.deadline.as_mut().poll(cx) {
            Poll::Ready(()) => Err(io::ErrorKind::TimedOut.into()),
            Poll::Pending => Ok(()),
        }
    }

    fn extend_deadline<T>(&mut self, result: &Poll<io::Result<T>>) {
        if matches!(result, Poll::Ready(Ok(_))) {
            self.deadline.as_mut().reset(Instant::now() + self.timeout);
        }
    }
}

impl AsyncRead for BoundedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_deadline(cx)?;
        ready!(self.stream.poll_open(cx))?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for BoundedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_deadline(cx)?;
        let result = ready!(self.stream.poll_open(cx))?.poll_write(cx, bytes);
        self.extend_deadline(&result);
        result
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_deadline(cx)?;
        let result = ready!(self.stream.poll_open(cx))?.poll_write_vectored(cx, slices);
        self.extend_deadline(&result);
        result
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_deadline(cx)?;
        ready!(self.stream.poll_open(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(self.stream.poll_open(cx))?.poll_shutdown(cx);
        // A TLS shutdown writes to the socket, and the client may never read.
        if result.is_pending() {
            self.poll_deadline(cx)?;
        }
        result
    }
}
