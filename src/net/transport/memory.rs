//! An in-memory datagram network with fault injection, on which real QUIC runs.
//!
//! Per-link faults are in `link_faults`. Time comes from tokio or is stepped by the caller, which
//! lets the network span several runtimes. Delivery depends only on the seed, the configured faults
//! and earlier sends.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use quorate_base::ordered::{OrdMap, OrdSet};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, Sleep};

use super::link_faults::{Arrival, Link, RandomDraws};

/// Maximum number of datagrams queued per socket. Further ones are dropped, as in a kernel.
const QUEUED_MAX: usize = 4_096;

/// A summary of the traffic on a [`MemoryNetwork`]. Identical runs have equal traces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// Datagrams sent.
    pub sent: u64,
    /// Datagrams lost to any fault.
    pub lost: u64,
    /// Copies that were delivered corrupted.
    pub corrupted: u64,
    /// A hash of each datagram's time, ports, length and outcome.
    pub digest: u64,
    /// A hash of all payloads. Reproducible only if the randomness of `ring` is too.
    pub contents: u64,
}

#[derive(Clone, Copy, Debug)]
enum TimeSource {
    /// Tokio's clock, measured from its first use.
    Tokio(Option<Instant>),
    /// Time set by [`MemoryNetwork::advance_to`].
    Stepped(Duration),
}

/// A network in memory. Cheap to clone; all clones are the same network.
#[derive(Clone)]
pub struct MemoryNetwork(Arc<Mutex<NetworkState>>);

struct NetworkState {
    rng: StdRng,
    time: TimeSource,
    sockets: OrdMap<SocketAddr, Weak<MemorySocket>>,
    default: Link,
    links: OrdMap<(SocketAddr, SocketAddr), Link>,
    /// The time at which each rate-limited link finishes sending its queue.
    busy_until: OrdMap<(SocketAddr, SocketAddr), Duration>,
    cuts: OrdSet<(SocketAddr, SocketAddr)>,
    isolated: OrdSet<SocketAddr>,
    sequence: u64,
    trace: Trace,
}

impl MemoryNetwork {
    /// Creates a fault-free network with the default [`Link`] between all addresses.
    #[must_use]
    pub fn new(rng_seed: u64) -> Self {
        Self::with_time(rng_seed, TimeSource::Tokio(None))
    }

    /// Like [`MemoryNetwork::new`], but time advances only through [`MemoryNetwork::advance_to`].
    /// The sockets may belong to different runtimes with separate clocks.
    #[must_use]
    pub fn stepped(rng_seed: u64) -> Self {
        Self::with_time(rng_seed, TimeSource::Stepped(Duration::ZERO))
    }

    fn with_time(rng_seed: u64, time: TimeSource) -> Self {
        Self(Arc::new(Mutex::new(NetworkState {
            rng: StdRng::seed_from_u64(rng_seed),
            time,
            sockets: OrdMap::new(),
            default: Link::default(),
            links: OrdMap::new(),
            busy_until: OrdMap::new(),
            cuts: OrdSet::new(),
            isolated: OrdSet::new(),
            sequence: 0,
            trace: Trace::default(),
        })))
    }

    /// Creates a socket at `address`, disconnecting any previous one as if its process had died.
    #[must_use]
    pub fn socket(&self, address: SocketAddr) -> Arc<dyn AsyncUdpSocket> {
        let socket = Arc::new(MemorySocket {
            network: self.clone(),
            address,
            inbox: Mutex::new(Inbox { queue: OrdMap::new(), timer: None, waker: None }),
        });
        self.0.lock().sockets.insert(address, Arc::downgrade(&socket));
        socket
    }

    /// Disconnects the socket at `address` in both directions.
    pub fn remove(&self, address: SocketAddr) {
        self.0.lock().sockets.remove(&address);
    }

    /// Drops all datagrams from `from` to `to`, in that direction only.
    pub fn cut(&self, from: SocketAddr, to: SocketAddr) {
        self.0.lock().cuts.insert((from, to));
    }

    /// Drops all datagrams from and to `address`.
    pub fn isolate(&self, address: SocketAddr) {
        self.0.lock().isolated.insert(address);
    }

    /// Removes all cuts and isolations. Settings of [`MemoryNetwork::set_link`] are kept.
    pub fn heal(&self) {
        let mut state = self.0.lock();
        state.cuts.clear();
        state.isolated.clear();
    }

    /// Sets the behaviour of all links not configured with [`MemoryNetwork::set_link`].
    pub fn set_default(&self, link: Link) {
        self.0.lock().default = link;
    }

    /// Sets the behaviour of the link from `from` to `to`, in that direction only.
    pub fn set_link(&self, from: SocketAddr, to: SocketAddr, link: Link) {
        self.0.lock().links.insert((from, to), link);
    }

    /// Resets all links to the default.
    pub fn reset_links(&self) {
        self.0.lock().links.clear();
    }

    /// Advances a stepped network to `now`, measured from its start, and wakes the sockets with due
    /// datagrams. Time never moves backwards. Does nothing on a network that uses tokio's clock.
    pub fn advance_to(&self, now: Duration) {
        let mut state = self.0.lock();
        let TimeSource::Stepped(at) = &mut state.time else { return };
        *at = now.max(*at);
        let sockets: Vec<_> = state.sockets.values().filter_map(Weak::upgrade).collect();
        drop(state);
        for socket in sockets {
            socket.inbox.lock().wake_if_due(now);
        }
    }

    /// Returns a summary of the traffic so far.
    #[must_use]
    pub fn trace(&self) -> Trace {
        self.0.lock().trace
    }

    /// Sends a raw datagram, which lets tests reach a node without QUIC.
    pub fn send(&self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        self.deliver(from, to, bytes, None);
    }

    /// Returns the elapsed network time and, with tokio's clock, the instant it started.
    fn now(&self) -> (Duration, Option<Instant>) {
        let mut state = self.0.lock();
        let now = state.now();
        match state.time {
            TimeSource::Tokio(origin) => (now, origin),
            TimeSource::Stepped(_) => (now, None),
        }
    }

    fn deliver(&self, from: SocketAddr, to: SocketAddr, bytes: &[u8], ecn: Option<EcnCodepoint>) {
        let mut state = self.0.lock();
        let now = state.now();
        let arrivals = state.apply_faults(now, from, to, bytes);
        let Some(target) = state.sockets.get(&to).and_then(Weak::upgrade) else { return };
        let first = state.sequence;
        state.sequence += arrivals.len() as u64;
        let is_stepped = matches!(state.time, TimeSource::Stepped(_));
        drop(state);
        let bytes = Bytes::copy_from_slice(bytes);
        let numbered = arrivals.into_iter().zip(first..);
        let mut inbox = target.inbox.lock();
        inbox.add(numbered.map(|(copy, sequence)| {
            ((now + copy.delay, sequence), Datagram { from, bytes: copy.contents(&bytes), ecn })
        }));
        // With tokio's clock, always wake the socket so that it resets its timer.
        inbox.wake_if_due(if is_stepped { now } else { Duration::MAX });
    }
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryNetwork").field("trace", &self.trace()).finish_non_exhaustive()
    }
}

impl NetworkState {
    fn now(&mut self) -> Duration {
        match &mut self.time {
            TimeSource::Tokio(origin) => origin.get_or_insert_with(Instant::now).elapsed(),
            TimeSource::Stepped(now) => *now,
        }
    }

    /// Applies the faults to a datagram, records it in the trace and returns the surviving copies.
    fn apply_faults(
        &mut self,
        now: Duration,
        from: SocketAddr,
        to: SocketAddr,
        bytes: &[u8],
    ) -> Vec<Arrival> {
        let length = bytes.len();
        let link = self.links.get(&(from, to)).copied().unwrap_or(self.default);
        // Draw even on a cut link, so that a cut does not change the draws of later datagrams.
        let draws = RandomDraws::new(&mut self.rng);
        let is_cut = self.cuts.contains(&(from, to))
            || self.isolated.contains(&from)
            || self.isolated.contains(&to);
        let mut arrivals = if is_cut { Vec::new() } else { link.copies(&draws, length) };
        if link.rate.is_some() && !is_cut {
            let busy = self.busy_until.entry((from, to)).or_default();
            match link.departure(now, *busy, length) {
                Some(at) => {
                    *busy = at;
                    arrivals.iter_mut().for_each(|copy| copy.delay += at - now);
                }
                None => arrivals.clear(),
            }
        }
        let corrupted = arrivals.iter().filter(|copy| copy.corruption.is_some()).count() as u64;
        let words = [
            u64::try_from(now.as_nanos()).unwrap_or(u64::MAX),
            u64::from(from.port()) << 32 | u64::from(to.port()),
            length as u64,
            arrivals.len() as u64 | corrupted << 8,
        ];
        self.trace.digest = hash(self.trace.digest, words.into_iter());
        self.trace.contents = hash(self.trace.contents, bytes.chunks(8).map(word));
        self.trace.sent += 1;
        self.trace.lost += u64::from(arrivals.is_empty());
        self.trace.corrupted += corrupted;
        arrivals
    }
}

/// FNV-1a, a word at a time.
fn hash(seed: u64, words: impl Iterator<Item = u64>) -> u64 {
    words.fold(seed, |hash, word| (hash ^ word).wrapping_mul(0x0100_0000_01b3))
}

fn word(bytes: &[u8]) -> u64 {
    let mut word = [0; 8];
    word[..bytes.len()].copy_from_slice(bytes);
    u64::from_le_bytes(word)
}

struct Datagram {
    from: SocketAddr,
    bytes: Bytes,
    ecn: Option<EcnCodepoint>,
}

struct Inbox {
    /// Datagrams ordered by arrival time, then by send order.
    queue: OrdMap<(Duration, u64), Datagram>,
    timer: Option<Pin<Box<Sleep>>>,
    waker: Option<Waker>,
}

impl Inbox {
    fn add(&mut self, datagrams: impl Iterator<Item = ((Duration, u64), Datagram)>) {
        for (key, datagram) in datagrams {
            if self.queue.len() < QUEUED_MAX {
                self.queue.insert(key, datagram);
            }
        }
    }

    fn wake_if_due(&mut self, now: Duration) {
        let is_due = self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= now);
        if is_due && let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

struct MemorySocket {
    network: MemoryNetwork,
    address: SocketAddr,
    inbox: Mutex<Inbox>,
}

impl MemorySocket {
    /// Returns `true` unless this socket has been removed or replaced.
    fn is_attached(&self) -> bool {
        let state = self.network.0.lock();
        state.sockets.get(&self.address).is_some_and(|s| std::ptr::eq(s.as_ptr(), self))
    }
}

impl fmt::Debug for MemorySocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemorySocket").field("address", &self.address).finish_non_exhaustive()
    }
}

impl AsyncUdpSocket for MemorySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.is_attached() {
            let segment = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
            for datagram in transmit.contents.chunks(segment) {
                self.network.deliver(self.address, transmit.destination, datagram, transmit.ecn);
            }
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut inbox = self.inbox.lock();
        loop {
            let (now, origin) = self.network.now();
            let mut count = 0;
            for (buffer, meta) in bufs.iter_mut().zip(meta.iter_mut()) {
                if inbox.queue.first_key_value().is_some_and(|((due, _), _)| *due > now) {
                    break;
                }
                let Some((_, datagram)) = inbox.queue.pop_first() else { break };
                let length = datagram.bytes.len().min(buffer.len());
                buffer[..length].copy_from_slice(&datagram.bytes[..length]);
                *meta = RecvMeta {
                    addr: datagram.from,
                    len: length,
                    stride: length,
                    ecn: datagram.ecn,
                    dst_ip: None,
                };
                count += 1;
            }
            if count > 0 {
                return Poll::Ready(Ok(count));
            }
            inbox.waker = Some(cx.waker().clone());
            let Some(((next, _), _)) = inbox.queue.first_key_value() else {
                return Poll::Pending;
            };
            let Some(origin) = origin else { return Poll::Pending };
            let next = origin + *next;
            let timer = inbox.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(next)));
            timer.as_mut().reset(next);
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
