//! Applies link faults to packets, deterministically for a given seed.
//!
//! A link without faults delivers each packet once, immediately and unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::super::Cut;
use crate::harness::rng::Rng;

/// Range of the extra delay for a reordered packet.
const REORDER_DELAY: (Duration, Duration) = (Duration::from_millis(4), Duration::from_millis(30));
/// Maximum queueing delay of a rate-limited link. Further packets are dropped.
const QUEUE_MAX: Duration = Duration::from_millis(400);
/// Length of an IPv4 header without options, and that length plus the UDP header.
const HEADERS: (usize, usize) = (20, 28);

/// The faults of one direction between two nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Link {
    /// Packets dropped, per mille.
    pub loss: u32,
    /// Packets duplicated, per mille.
    pub duplicate: u32,
    /// Packets with bit flips that only QUIC can detect, per mille.
    pub corrupt: u32,
    /// Packets reordered, per mille.
    pub reorder: u32,
    /// Added latency.
    pub delay: Duration,
    /// Maximum deviation from `delay` in either direction.
    pub jitter: Duration,
    /// The longest IP packet that passes. Longer packets are dropped silently.
    pub mtu: Option<usize>,
    /// Bandwidth limit in bytes per second.
    pub rate: Option<u32>,
}

/// Packet counts by fault.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "each name says it")]
pub struct Tally {
    pub passed: u64,
    pub cut: u64,
    pub lost: u64,
    pub duplicated: u64,
    pub corrupted: u64,
    pub reordered: u64,
    pub delayed: u64,
    pub too_long: u64,
    pub queued: u64,
    pub overflowed: u64,
}

#[derive(Debug)]
pub(super) struct Links {
    pub(super) links: BTreeMap<Cut, Link>,
    pub(super) cuts: BTreeSet<Cut>,
    pub(super) tally: Tally,
    /// The time at which each rate-limited link has drained its queue.
    idle_at: BTreeMap<Cut, Instant>,
    rng: Rng,
}

impl Links {
    pub(super) fn new(rng: Rng) -> Self {
        let (links, cuts, tally, idle_at) = Default::default();
        Self { links, cuts, tally, idle_at, rng }
    }

    fn roll(&mut self, per_mille: u32) -> bool {
        per_mille > 0 && self.rng.below(1000) < per_mille as usize
    }

    /// Applies the link's faults, and returns each delivered copy with its arrival time.
    pub(super) fn transmit(
        &mut self,
        now: Instant,
        pair: Cut,
        mut packet: Vec<u8>,
    ) -> Vec<(Instant, Vec<u8>)> {
        if self.cuts.contains(&pair) {
            self.tally.cut += 1;
            return Vec::new();
        }
        let link = self.links.get(&pair).copied().unwrap_or_default();
        if link.mtu.is_some_and(|mtu| packet.len() > mtu) {
            self.tally.too_long += 1;
            return Vec::new();
        }
        if self.roll(link.loss) {
            self.tally.lost += 1;
            return Vec::new();
        }
        let Some(mut due) = self.send_time(now, pair, link.rate, packet.len()) else {
            self.tally.overflowed += 1;
            return Vec::new();
        };
        if self.roll(link.corrupt) && self.corrupt(&mut packet) {
            self.tally.corrupted += 1;
        }
        if link.delay + link.jitter > Duration::ZERO {
            let min = link.delay.saturating_sub(link.jitter);
            due += self.rng.between(min, link.delay + link.jitter);
            self.tally.delayed += 1;
        }
        let mut arrivals = Vec::new();
        if self.roll(link.duplicate) {
            // The duplicate gets its own delay.
            let later = self.rng.between(Duration::ZERO, Duration::from_millis(20));
            arrivals.push((due + later, packet.clone()));
            self.tally.duplicated += 1;
        }
        if self.roll(link.reorder) {
            due += self.rng.between(REORDER_DELAY.0, REORDER_DELAY.1);
            self.tally.reordered += 1;
        }
        self.tally.passed += 1;
        arrivals.push((due, packet));
        arrivals
    }

    /// Returns when the rate limit lets the packet out, or `None` if the queue is full.
    fn send_time(
        &mut self,
        now: Instant,
        pair: Cut,
        rate: Option<u32>,
        length: usize,
    ) -> Option<Instant> {
        let Some(rate) = rate else { return Some(now) };
        let idle_at = self.idle_at.get(&pair).copied().unwrap_or(now).max(now);
        if idle_at > now {
            self.tally.queued += 1;
        }
        if idle_at - now > QUEUE_MAX {
            return None;
        }
        let nanos = length as u64 * 1_000_000_000 / u64::from(rate.max(1));
        let idle_at = idle_at + Duration::from_nanos(nanos);
        self.idle_at.insert(pair, idle_at);
        Some(idle_at)
    }

    /// Flips up to three payload bits, and clears the UDP checksum so that the packet is accepted.
    fn corrupt(&mut self, packet: &mut [u8]) -> bool {
        let is_plain_ipv4 = packet.first() == Some(&0x45);
        // Only the first fragment has a UDP header.
        let is_first = packet.get(6..8).is_some_and(|field| field[0] & 0x1f == 0 && field[1] == 0);
        let is_udp = packet.get(9) == Some(&17);
        if !(is_plain_ipv4 && is_first && is_udp) || packet.len() <= HEADERS.1 {
            return false;
        }
        for _ in 0..=self.rng.below(3) {
            let at = HEADERS.1 + self.rng.below(packet.len() - HEADERS.1);
            let bit = 1 << self.rng.below(8);
            if let Some(byte) = packet.get_mut(at) {
                *byte ^= bit;
            }
        }
        if let Some(checksum) = packet.get_mut(HEADERS.0 + 6..HEADERS.1) {
            checksum.fill(0);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn udp(length: usize) -> Vec<u8> {
        let mut packet = vec![7; length];
        packet[0] = 0x45;
        packet[6..8].fill(0);
        packet[9] = 17;
        packet
    }

    fn links(link: Link) -> Links {
        let mut links = Links::new(Rng::new(Some(5)));
        links.links.insert((1, 2), link);
        links
    }

    /// Transmits 1,000 packets and returns all arrivals.
    fn send_many(links: &mut Links, now: Instant) -> Vec<(Instant, Vec<u8>)> {
        (0..1000).flat_map(|_| links.transmit(now, (1, 2), udp(100))).collect()
    }

    #[test]
    fn a_good_link_changes_nothing() {
        let now = Instant::now();
        let mut links = links(Link::default());
        assert_eq!(links.transmit(now, (1, 2), udp(1500)), [(now, udp(1500))]);
        assert_eq!(links.transmit(now, (2, 1), vec![1]), [(now, vec![1])]);
        assert_eq!(links.tally, Tally { passed: 2, ..Tally::default() });
    }

    #[test]
    fn faults_follow_their_rate_and_direction() {
        let now = Instant::now();
        let mut bad = links(Link { loss: 250, duplicate: 200, corrupt: 100, ..Link::default() });
        let arrived = send_many(&mut bad, now);
        let tally = bad.tally;
        assert!((200..300).contains(&tally.lost), "{tally:?}");
        assert!((100..200).contains(&tally.duplicated), "{tally:?}");
        assert!((40..110).contains(&tally.corrupted), "{tally:?}");
        assert_eq!(arrived.len() as u64, 1000 - tally.lost + tally.duplicated);
        let changed = arrived.iter().filter(|(_, packet)| *packet != udp(100));
        assert!(changed.count() as u64 >= tally.corrupted);
        assert_eq!(bad.transmit(now, (2, 1), udp(99)).len(), 1, "the other way is good");
    }

    #[test]
    fn the_same_seed_gives_the_same_faults() {
        let link = Link { loss: 300, jitter: Duration::from_millis(30), ..Link::default() };
        let now = Instant::now();
        assert_eq!(send_many(&mut links(link), now), send_many(&mut links(link), now));
    }

    #[test]
    fn a_corrupt_packet_keeps_its_headers_and_loses_its_checksum() {
        let mut bad = links(Link { corrupt: 1000, ..Link::default() });
        let (_, packet) = bad.transmit(Instant::now(), (1, 2), udp(60)).remove(0);
        assert_eq!(packet[..26], udp(60)[..26]);
        assert_eq!(packet[26..28], [0, 0]);
        assert_ne!(packet[28..], udp(60)[28..]);
        let mut fragment = udp(60);
        fragment[7] = 3;
        assert_eq!(bad.transmit(Instant::now(), (1, 2), fragment.clone()).remove(0).1, fragment);
    }

    #[test]
    fn oversized_cut_and_excess_packets_are_dropped() {
        let now = Instant::now();
        let mut bad = links(Link { mtu: Some(600), rate: Some(10_000), ..Link::default() });
        assert!(bad.transmit(now, (1, 2), udp(601)).is_empty());
        let arrivals = send_many(&mut bad, now);
        assert_eq!(arrivals.len(), 41, "100 bytes take 10 ms, and 400 ms stand in the queue");
        assert_eq!(arrivals.last().map(|(due, _)| *due - now), Some(Duration::from_millis(410)));
        bad.cuts.insert((1, 2));
        assert!(bad.transmit(now, (1, 2), udp(99)).is_empty());
        let Tally { cut, too_long, overflowed, .. } = bad.tally;
        assert_eq!((cut, too_long, overflowed), (1, 1, 959));
    }

    #[test]
    fn jitter_and_reordering_let_later_ones_overtake() {
        let now = Instant::now();
        let ms = Duration::from_millis;
        let mut slow = links(Link { delay: ms(50), jitter: ms(30), ..Link::default() });
        let arrivals = send_many(&mut slow, now);
        assert!(arrivals.iter().all(|(due, _)| (ms(20)..=ms(80)).contains(&(*due - now))));
        let mut mixed = links(Link { reorder: 250, ..Link::default() });
        let late = send_many(&mut mixed, now).iter().filter(|(due, _)| *due > now).count() as u64;
        assert!((200..300).contains(&late) && late == mixed.tally.reordered, "{late}");
    }
}
