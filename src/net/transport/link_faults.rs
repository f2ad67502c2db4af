//! Faults of a simulated link: delay, loss, duplication and corruption.
//!
//! Every datagram uses equally many random draws, so a fault never shifts later draws.

use std::num::NonZeroU32;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rand::RngExt as _;
use rand::rngs::StdRng;

/// Maximum number of adjacent bytes that one corruption changes.
const CORRUPTED_MAX: usize = 4;

/// Maximum queueing delay on a rate-limited link.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(500);

/// The delay and faults of a simulated one-way link.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Link {
    /// Minimum delay of a datagram.
    pub delay: Duration,
    /// Maximum extra delay, uniformly distributed. A nonzero value reorders datagrams.
    pub jitter: Duration,
    /// Probability that a datagram is lost, from 0 to 1.
    pub loss: f64,
    /// Probability that a datagram arrives twice, from 0 to 1.
    pub duplication: f64,
    /// Probability, from 0 to 1, that one to four bytes of a delivered copy are changed. The length
    /// is preserved, and the UDP checksum is assumed to miss the change.
    pub corruption: f64,
    /// Maximum datagram size in bytes. Larger datagrams are silently dropped.
    pub size_max: usize,
    /// Bandwidth in bytes per second. A datagram that would queue for over 500 ms is dropped.
    pub rate: Option<NonZeroU32>,
}

impl Default for Link {
    fn default() -> Self {
        Self {
            delay: Duration::from_millis(1),
            jitter: Duration::ZERO,
            loss: 0.0,
            duplication: 0.0,
            corruption: 0.0,
            size_max: usize::MAX,
            rate: None,
        }
    }
}

/// One copy of a datagram that arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Arrival {
    pub(super) delay: Duration,
    /// Random bits that determine the corruption, or `None` if the copy is intact.
    pub(super) corruption: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RandomDraws {
    loss: f64,
    duplication: f64,
    /// The arrays hold one draw for each of the two possible copies.
    jitter: [f64; 2],
    corruption: [f64; 2],
    corruption_bits: [u64; 2],
}

impl RandomDraws {
    pub(super) fn new(rng: &mut StdRng) -> Self {
        Self {
            loss: rng.random(),
            duplication: rng.random(),
            jitter: rng.random(),
            corruption: rng.random(),
            corruption_bits: rng.random(),
        }
    }
}

impl Link {
    /// Returns the time at which a datagram queued at `now` is fully sent, or `None` if dropped.
    pub(super) fn departure(
        &self,
        now: Duration,
        busy_until: Duration,
        length: usize,
    ) -> Option<Duration> {
        let Some(rate) = self.rate else { return Some(now) };
        let start = busy_until.max(now);
        let nanos = (length as u64).saturating_mul(1_000_000_000) / u64::from(rate.get());
        (start - now <= QUEUE_DELAY_MAX).then(|| start + Duration::from_nanos(nanos))
    }

    /// Decides which copies of a datagram of `length` bytes arrive.
    pub(super) fn copies(&self, draws: &RandomDraws, length: usize) -> Vec<Arrival> {
        if draws.loss < self.loss || length > self.size_max {
            return Vec::new();
        }
        let count = if draws.duplication < self.duplication { 2 } else { 1 };
        let per_copy = draws.jitter.iter().zip(draws.corruption).zip(draws.corruption_bits);
        let copy = |((jitter, corrupted), bits): ((&f64, f64), u64)| Arrival {
            delay: self.delay + self.jitter.mul_f64(*jitter),
            corruption: (corrupted < self.corruption && length > 0).then_some(bits),
        };
        per_copy.take(count).map(copy).collect()
    }
}

impl Arrival {
    pub(super) fn contents(&self, bytes: &Bytes) -> Bytes {
        let Some(bits) = self.corruption else { return bytes.clone() };
        let mut changed = BytesMut::from(&bytes[..]);
        let [count, mask @ .., a, b, c] = bits.to_le_bytes();
        let start = u32::from_le_bytes([a, b, c, 0]) as usize % changed.len().max(1);
        let count = usize::from(count) % CORRUPTED_MAX + 1;
        for (byte, mask) in changed.iter_mut().skip(start).zip(mask).take(count) {
            // Flip at least one bit of each byte.
            *byte ^= mask | 1;
        }
        changed.freeze()
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn a_corrupted_copy_differs_in_at_most_four_bytes_and_keeps_its_length() {
        let mut rng = StdRng::seed_from_u64(1);
        let link = Link { corruption: 1.0, duplication: 0.5, ..Link::default() };
        for length in 1..200 {
            let sent = Bytes::from(vec![7; length]);
            for copy in link.copies(&RandomDraws::new(&mut rng), length) {
                let arrived = copy.contents(&sent);
                assert_eq!(arrived.len(), length);
                let changed = arrived.iter().filter(|byte| **byte != 7).count();
                assert!((1..=CORRUPTED_MAX).contains(&changed), "{changed} of {length}");
            }
        }
        let empty = link.copies(&RandomDraws::new(&mut rng), 0);
        assert!(empty.iter().all(|copy| copy.contents(&Bytes::new()).is_empty()));
    }

    #[test]
    fn oversized_datagram_is_dropped() {
        let link = Link { size_max: 600, ..Link::default() };
        let draws = RandomDraws::new(&mut StdRng::seed_from_u64(1));
        assert_eq!(link.copies(&draws, 600).len(), 1);
        assert_eq!(link.copies(&draws, 601), []);
    }

    #[test]
    fn fault_does_not_affect_next_datagram() {
        let faults = [
            Link { loss: 1.0, ..Link::default() },
            Link { duplication: 1.0, ..Link::default() },
            Link { corruption: 1.0, ..Link::default() },
            Link { size_max: 1, ..Link::default() },
        ];
        let next = |first: Link| {
            let mut rng = StdRng::seed_from_u64(1);
            let _first = first.copies(&RandomDraws::new(&mut rng), 100);
            let jitter = Duration::from_secs(1);
            Link { jitter, ..Link::default() }.copies(&RandomDraws::new(&mut rng), 100)
        };
        for link in faults {
            assert_eq!(next(link), next(Link::default()), "{link:?}");
        }
    }

    #[test]
    fn fault_rates_match_probabilities() {
        let mut rng = StdRng::seed_from_u64(1);
        let link = Link { loss: 0.2, duplication: 0.5, corruption: 0.1, ..Link::default() };
        let outcomes: Vec<_> =
            (0..10_000).map(|_| link.copies(&RandomDraws::new(&mut rng), 9)).collect();
        let fraction = |count: usize| count as f64 / 10_000.0;
        let lost = fraction(outcomes.iter().filter(|copies| copies.is_empty()).count());
        let duplicated = fraction(outcomes.iter().filter(|copies| copies.len() == 2).count());
        let changed =
            fraction(outcomes.iter().flatten().filter(|copy| copy.corruption.is_some()).count());
        assert!((0.18..0.22).contains(&lost), "{lost}");
        assert!((0.37..0.43).contains(&duplicated), "{duplicated}");
        assert!((0.10..0.14).contains(&changed), "{changed}");
    }
}
