//! Probes connectivity between the nodes' namespaces.
//!
//! The probes have their own sockets, so paused or dead nodes do not affect them. Each query counts
//! only packets sent after it began.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Cut, address, every_pair, namespace_path};
use crate::harness::failure::{Failure, Outcome};

/// The echo port, on which no node listens.
const PORT: u16 = 7;
/// How long each round waits for its packets. Enough for a busy machine.
const ROUND_TIMEOUT: Duration = Duration::from_millis(40);

/// A socket in each namespace.
#[derive(Debug, Default)]
pub struct Probes {
    sockets: BTreeMap<usize, UdpSocket>,
    round: AtomicU64,
}

impl Probes {
    /// Opens a probe socket in the namespace of `slot`.
    pub(super) fn add(&mut self, slot: usize) -> Outcome {
        let socket = tap::within(&namespace_path(slot), || {
            let socket = UdpSocket::bind(SocketAddr::new(address(slot), PORT))?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        });
        let socket =
            socket.map_err(|error| Failure::new(format!("a probe in n{slot}: {error}")))?;
        self.sockets.insert(slot, socket);
        Ok(())
    }

    /// Sends `count` packets of `length` bytes on each of `pairs`, without awaiting them.
    pub fn send(&self, pairs: &BTreeSet<Cut>, count: usize, length: usize) {
        let round = self.round.fetch_add(1, Ordering::Relaxed);
        for _ in 0..count {
            pairs.iter().for_each(|pair| self.send_one(*pair, round, length));
        }
    }

    fn send_one(&self, (from, to): Cut, round: u64, length: usize) {
        let mut packet = round.to_be_bytes().to_vec();
        packet.resize(length.max(packet.len()), b'p');
        if let Some(socket) = self.sockets.get(&from) {
            // A send error counts as an unreachable pair.
            drop(socket.send_to(&packet, SocketAddr::new(address(to), PORT)));
        }
    }

    /// Returns the pairs that deliver packets. Probes until all pairs outside `dead` have delivered
    /// one, for at most 25 rounds.
    pub async fn reachable(&self, dead: &BTreeSet<Cut>) -> BTreeSet<Cut> {
        let mut reachable = BTreeSet::new();
        let slots: BTreeSet<usize> = self.sockets.keys().copied().collect();
        let all = every_pair(&slots);
        let first = self.round.load(Ordering::Relaxed);
        for turn in 0..25 {
            self.send(&all, 1, 16);
            let until = Instant::now() + ROUND_TIMEOUT;
            while Instant::now() < until {
                self.receive(first, &mut reachable);
                sleep(Duration::from_millis(5)).await;
            }
            // Run at least two rounds, so that a leaking cut has time to show.
            if turn >= 1 && all.difference(dead).all(|pair| reachable.contains(pair)) {
                break;
            }
        }
        reachable
    }

    fn receive(&self, first: u64, reachable: &mut BTreeSet<Cut>) {
        let mut buffer = [0; 2048];
        for (slot, socket) in &self.sockets {
            loop {
                match socket.recv_from(&mut buffer) {
                    Ok((length, from)) => {
                        let round =
                            buffer.get(..8.min(length)).and_then(|head| head.try_into().ok());
                        let is_new = round.is_some_and(|head| u64::from_be_bytes(head) >= first);
                        if let (true, Some(from)) = (is_new, self.slot(from.ip())) {
                            reachable.insert((from, *slot));
                        }
                    }
                    Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                    // Ignore ICMP errors caused by earlier packets.
                    Err(_) => {}
                }
            }
        }
    }

    fn slot(&self, ip: IpAddr) -> Option<usize> {
        self.sockets.keys().copied().find(|slot| address(*slot) == ip)
    }
}
