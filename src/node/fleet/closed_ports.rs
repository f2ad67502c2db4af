//! Tells a machine on which no node runs from one that is unreachable, when a configured address
//! does not answer. The second may be serving behind a partition, so a starting node waits longer
//! for it.
//!
//! A machine on which no node runs replies to a datagram with ICMP's "port unreachable". The node's
//! own UDP socket does not see such replies, so each address gets a connected socket. Invariant: a
//! node with a leader sends no such datagram.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use quorate_base::ordered::OrdMap;
use quorate_base::time::{beat, timeouts};
use tokio::time::Instant;

use super::Fleet;
use super::seeds::DialOutcome;

/// How long a refusal counts. A kernel sends about one such message a second, and the dials of the
/// cluster port compete for it.
const REFUSAL_TTL: Duration = Duration::from_secs(6);
const SOCKETS_MAX: usize = 64;

struct Probe {
    socket: UdpSocket,
    refused_at: Option<Instant>,
}

impl Probe {
    fn open(local: SocketAddr, seed: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind((local.ip(), 0))?;
        socket.connect(seed)?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, refused_at: None })
    }

    /// Collects the reply to the last datagram, and sends the next. A node ignores it.
    fn is_refused(&mut self) -> bool {
        // Windows reports the message as a reset. "Host unreachable" is no refusal.
        let is_refusal = |result: io::Result<usize>| {
            let kind = result.map_err(|error| error.kind());
            matches!(kind, Err(ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset))
        };
        if is_refusal(self.socket.recv(&mut [0])) || is_refusal(self.socket.send(&[0])) {
            self.refused_at = Some(Instant::now());
        }
        self.refused_at.is_some_and(|at| at.elapsed() < REFUSAL_TTL)
    }
}

/// Keeps `Contact::refuses` up to date, until it is dropped.
pub(super) async fn run(fleet: &Fleet) {
    let config = &fleet.config.node;
    let mut probes: OrdMap<SocketAddr, Probe> = OrdMap::new();
    loop {
        let mut unanswered = Vec::new();
        if !fleet.consensus.has_leader() {
            let table = fleet.contacts.lock();
            let seeds = table.seeds().filter(|(.., outcome)| **outcome == DialOutcome::NoReply);
            unanswered.extend(seeds.map(|(address, ..)| address).take(SOCKETS_MAX));
        }
        probes.retain(|address, _| unanswered.contains(address));
        for address in &unanswered {
            let refuses = if fleet.is_simulated {
                config.resolver.as_ref().and_then(|it| it.refuses(*address))
            } else {
                if !probes.contains_key(address) {
                    probes.extend(Probe::open(config.listen, *address).map(|it| (*address, it)));
                }
                Some(probes.get_mut(address).is_some_and(Probe::is_refused))
            };
            if let Some(contact) = fleet.contacts.lock().contacts.get_mut(address) {
                contact.refuses = refuses;
            }
        }
        let is_idle = unanswered.is_empty();
        beat::next(if is_idle { timeouts::REVIEW_INTERVAL } else { timeouts::POLL_INTERVAL }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::TEST_TIMEOUT;

    #[tokio::test]
    async fn only_a_closed_port_refuses() {
        let open = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = open.local_addr().unwrap();
        let mut probe = Probe::open(address, address).unwrap();
        for _ in 0..3 {
            assert!(!probe.is_refused());
            open.recv(&mut [0]).unwrap();
        }
        // Connected elsewhere, the socket keeps its port from other tests, but takes no datagram.
        open.connect(address).unwrap();
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !probe.is_refused() {
            assert!(Instant::now() < deadline);
            tokio::time::sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
    }
}
