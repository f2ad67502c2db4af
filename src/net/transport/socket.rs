//! The UDP socket for QUIC on Linux, with two fewer system calls per exchange than quinn's own.
//!
//! quinn's socket always polls for writability, which costs a wakeup per sent packet, and reads
//! until `WouldBlock`. This one does neither. No datagram is missed, because each arrival raises a
//! new readiness event.
//!
//! The price is a call to a deprecated function of Tokio.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Retry delay for a sender that has no spare file descriptor to wait for writability.
const SEND_RETRY_DELAY: Duration = Duration::from_millis(1);

/// A socket that is registered only for readability. Each wait for writability is expensive, so
/// `closable.rs` begins one only after a send would block.
#[derive(Debug)]
pub(super) struct ReadPolledSocket {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
}

#[expect(
    deprecated,
    reason = "its successor is unsafe; a socket that is owned keeps its descriptor"
)]
fn register(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

impl ReadPolledSocket {
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        let socket = register(socket, Interest::READABLE)?;
        Ok(Self { socket, state })
    }

    /// Waits for writability on a temporary duplicate of the descriptor.
    async fn writable(self: Arc<Self>) {
        let duplicate = self.socket.get_ref().try_clone();
        let has_space = match duplicate.and_then(|it| register(it, Interest::WRITABLE)) {
            Ok(duplicate) => duplicate.writable().await.is_ok(),
            Err(_) => false,
        };
        if !has_space {
            tokio::time::sleep(SEND_RETRY_DELAY).await;
        }
    }
}

impl AsyncUdpSocket for ReadPolledSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritePoller { socket: self, writable: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.state.send(self.socket.get_ref().into(), transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut event = ready!(self.socket.poll_read_ready(cx))?;
            let receive = |socket: &AsyncFd<UdpSocket>| {
                self.state.recv(socket.get_ref().into(), buffers, meta)
            };
            // A UDP error concerns a single packet and must not stop the endpoint.
            if let Ok(Ok(count)) = event.try_io(receive) {
                // A partial batch means the socket is drained, which saves a `WouldBlock` read.
                if count < buffers.len().min(BATCH_SIZE) {
                    event.clear_ready();
                }
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }
}

struct WritePoller {
    socket: Arc<ReadPolledSocket>,
    writable: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl fmt::Debug for WritePoller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WritePoller").finish_non_exhaustive()
    }
}

impl UdpPoller for WritePoller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, writable } = self.get_mut();
        ready!(
            writable.get_or_insert_with(|| Box::pin(Arc::clone(socket).writable())).poll_unpin(cx)
        );
        *writable = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn socket() -> Arc<ReadPolledSocket> {
        Arc::new(ReadPolledSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap())
    }

    #[tokio::test]
    async fn every_datagram_arrives_whether_or_not_it_fills_a_batch() {
        let receiver = socket();
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut memory = vec![0; BATCH_SIZE * 1024];
        let mut buffers: Vec<_> = memory.chunks_mut(1024).map(IoSliceMut::new).collect();
        let mut meta = [RecvMeta::default(); BATCH_SIZE];
        for burst in [1, 1, BATCH_SIZE, 2, BATCH_SIZE * 2 + 1, 1] {
            for _ in 0..burst {
                sender.send_to(b"x", receiver.local_addr().unwrap()).unwrap();
            }
            let mut bytes = 0;
            while bytes < burst {
                let receive = poll_fn(|cx| receiver.poll_recv(cx, &mut buffers, &mut meta));
                let count = timeout(TIMEOUT, receive).await.unwrap().unwrap();
                bytes += meta.iter().take(count).map(|meta| meta.len).sum::<usize>();
            }
            assert_eq!(bytes, burst);
        }
    }
}
