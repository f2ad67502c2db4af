//! Carries the UDP packets of real processes over a [`MemoryNetwork`], so that its faults apply to
//! them without root.
//!
//! Each node listens at a private address, and advertises the public address of its relay socket.
//!
//! ```text
//! private A ─► public B ─► memory network, from A to B ─► public A ─► private B
//! ```
//!
//! A packet leaves through its sender's public socket, so that the answer is relayed too.
//! Invariant: packets are taken from, and sent to, the given private addresses only.
//!
//! This lets the test fleets of users share the simulator's network, so that each fault is
//! implemented once. The price is that such a fleet has one node for each machine, that each packet
//! takes at least 1 ms, and that the URL needs an internal option, `test_machine`.

use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quinn::udp::RecvMeta;
use tokio::net::UdpSocket;

use super::MemoryNetwork;

const PACKET_MAX: usize = 65_536;
const RECEIVE_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// One node's place at the relay.
#[derive(Debug)]
pub struct RelayPort {
    socket: UdpSocket,
    pub public: SocketAddr,
    pub private: SocketAddr,
}

impl RelayPort {
    pub fn new(socket: std::net::UdpSocket, private: SocketAddr) -> io::Result<Self> {
        // A smaller buffer only loses more packets of a burst, which QUIC sends again.
        let _refused = socket2::SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER_BYTES);
        socket.set_nonblocking(true)?;
        Ok(Self { public: socket.local_addr()?, socket: UdpSocket::from_std(socket)?, private })
    }
}

/// Relays between `ports` until a socket fails.
pub async fn run(network: MemoryNetwork, ports: Vec<RelayPort>) -> Option<io::Error> {
    let mut loops: FuturesUnordered<BoxFuture<'_, io::Result<!>>> = FuturesUnordered::new();
    for port in &ports {
        loops.push(Box::pin(deliver(&network, &ports, port)));
        loops.push(Box::pin(receive(&network, &ports, port)));
    }
    loops.next().await?.err()
}

/// Puts the packets for `to` on the memory network.
async fn receive(network: &MemoryNetwork, ports: &[RelayPort], to: &RelayPort) -> io::Result<!> {
    let mut buffer = vec![0; PACKET_MAX];
    loop {
        let (length, source) = match to.socket.recv_from(&mut buffer).await {
            // Windows reports here that an earlier packet went to a dead process.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => continue,
            received => received?,
        };
        if let Some(from) = ports.iter().find(|port| port.private == source) {
            network.send(from.public, to.public, &buffer[..length]);
        }
    }
}

/// Sends the packets that have crossed the memory network to the process of `to`.
async fn deliver(network: &MemoryNetwork, ports: &[RelayPort], to: &RelayPort) -> io::Result<!> {
    let inbox = network.socket(to.public);
    let mut buffer = vec![0; PACKET_MAX];
    let mut meta = [RecvMeta::default()];
    loop {
        poll_fn(|cx| inbox.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut meta)).await?;
        if let Some(from) = ports.iter().find(|port| port.public == meta[0].addr) {
            // As on any network, a packet that cannot be sent is lost.
            let _lost = from.socket.send_to(&buffer[..meta[0].len], to.private).await;
        }
    }
}
