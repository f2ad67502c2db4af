//! A UDP socket that can be closed while quinn still refers to it.
//!
//! quinn keeps its socket until the last handle of the endpoint and of each connection is dropped.
//! A program may hold those for long after its node has left, and the next node needs the port.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use parking_lot::RwLock;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

/// Once closed, it drops what is sent and receives nothing, like a socket without a network.
#[derive(Debug)]
pub(super) struct ClosableSocket {
    inner: RwLock<Option<Arc<dyn AsyncUdpSocket>>>,
    /// Set when a send would block, and cleared after waiting for writability.
    is_full: AtomicBool,
}

impl ClosableSocket {
    pub(super) fn new(socket: Arc<dyn AsyncUdpSocket>) -> Arc<Self> {
        Arc::new(Self { inner: RwLock::new(Some(socket)), is_full: AtomicBool::new(false) })
    }

    /// Frees the port.
    pub(super) fn close(&self) {
        self.inner.write().take();
    }
}

impl AsyncUdpSocket for ClosableSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.inner.read().as_ref().map_or(Ok(()), |socket| socket.try_send(transmit));
        if sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.is_full.store(true, Ordering::Relaxed);
        }
        sent
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let inner = self.inner.read();
        inner.as_ref().map_or(Poll::Pending, |socket| socket.poll_recv(cx, buffers, meta))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.read().as_ref().ok_or(io::ErrorKind::NotConnected)?.local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.inner.read().as_ref().is_none_or(|socket| socket.may_fragment())
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.read().as_ref().map_or(1, |socket| socket.max_transmit_segments())
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.read().as_ref().map_or(1, |socket| socket.max_receive_segments())
    }
}

/// Has a poller of the inner socket only while it waits, because that would keep the port open.
struct Poller {
    socket: Arc<ClosableSocket>,
    waiting: Option<Pin<Box<dyn UdpPoller>>>,
}

impl fmt::Debug for Poller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Poller").finish_non_exhaustive()
    }
}

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, waiting } = self.get_mut();
        if socket.is_full.load(Ordering::Relaxed)
            && let Some(inner) = &*socket.inner.read()
        {
            let poller = waiting.get_or_insert_with(|| Arc::clone(inner).create_io_poller());
            ready!(poller.as_mut().poll_writable(cx))?;
            socket.is_full.store(false, Ordering::Relaxed);
        }
        *waiting = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::net::UdpSocket;
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::time::timeout;

    use super::*;
    use crate::transport::endpoint::register_socket;

    #[tokio::test]
    async fn senders_wait_while_the_socket_is_full_and_do_not_keep_its_port() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let socket = ClosableSocket::new(register_socket(socket).unwrap());
        let mut senders = [(); 2].map(|()| Arc::clone(&socket).create_io_poller());
        socket.is_full.store(true, Ordering::Relaxed);
        for sender in &mut senders {
            assert!(poll_fn(|cx| sender.as_mut().poll_writable(cx)).now_or_never().is_none());
        }
        for sender in &mut senders {
            let writable = poll_fn(|cx| sender.as_mut().poll_writable(cx));
            timeout(Duration::from_secs(30), writable).await.unwrap().unwrap();
        }
        assert!(!socket.is_full.load(Ordering::Relaxed));

        let inner = Arc::downgrade(socket.inner.read().as_ref().unwrap());
        socket.close();
        assert_eq!(inner.strong_count(), 0);
    }
}
