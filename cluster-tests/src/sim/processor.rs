//! Charges a simulated process for its packets and handshakes, against a quota of processor time.
//!
//! Like a container, the process stops when its credit is used up, and can save up only a little.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

/// The cost of sending or receiving a packet.
const PACKET_COST: Duration = Duration::from_micros(60);
/// The cost of receiving a packet of a handshake. Each side receives about three.
const HANDSHAKE_PACKET_COST: Duration = Duration::from_micros(700);
/// The period in which the quota is granted.
const PERIOD: Duration = Duration::from_millis(100);
/// Bits of a packet's first byte (RFC 9000, section 17.2).
const LONG_HEADER: u8 = 0x80;
const RETRY: u8 = 0xb0;

/// The processor of one host. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Processor(Arc<Mutex<Account>>);

#[derive(Debug, Default)]
struct Account {
    /// Processor time per second, or `None` for no limit.
    quota: Option<Duration>,
    granted: Duration,
    used: Duration,
    is_stopped: bool,
    reader: Option<Waker>,
    dials: u64,
}

impl Processor {
    fn account(&self) -> MutexGuard<'_, Account> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_quota(&self, quota: Option<Duration>) {
        let mut account = self.account();
        (account.quota, account.granted, account.is_stopped) = (quota, account.used, false);
    }

    /// Returns the processor time that has been charged.
    pub(super) fn used(&self) -> Duration {
        self.account().used
    }

    /// Returns the number of dials that the host has answered.
    pub(super) fn dials(&self) -> u64 {
        self.account().dials
    }

    /// Grants the quota of one step. Returns `true` if the process may run in it.
    pub(super) fn grant(&self, step: Duration) -> bool {
        let mut account = self.account();
        if let Some(quota) = account.quota {
            let full = account.used + quota.mul_f64(PERIOD.as_secs_f64());
            let is_stopped = account.is_stopped || account.used >= account.granted;
            account.granted = full.min(account.granted + quota.mul_f64(step.as_secs_f64()));
            account.is_stopped = is_stopped && account.granted < full;
        }
        if let Some(reader) = account.reader.take() {
            reader.wake();
        }
        !account.is_stopped
    }

    /// Wraps `socket`, so that its traffic is charged to this processor.
    pub(super) fn meter(&self, socket: Arc<dyn AsyncUdpSocket>) -> Arc<dyn AsyncUdpSocket> {
        Arc::new(MeteredSocket { socket, processor: self.clone() })
    }
}

#[derive(Debug)]
struct MeteredSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    processor: Processor,
}

impl AsyncUdpSocket for MeteredSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut account = self.processor.account();
        account.used += PACKET_COST;
        account.dials += u64::from(transmit.contents[0] & RETRY == RETRY);
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut account = self.processor.account();
        if account.quota.is_some() && account.used >= account.granted {
            account.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = ready!(self.socket.poll_recv(cx, bufs, meta))?;
        for packet in &bufs[..count] {
            let is_handshake = packet[0] & LONG_HEADER != 0;
            account.used += if is_handshake { HANDSHAKE_PACKET_COST } else { PACKET_COST };
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}
