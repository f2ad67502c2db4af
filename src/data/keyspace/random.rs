//! The generator (SplitMix64) behind `RANDOMKEY`, `SPOP`, `SRANDMEMBER` and `HRANDFIELD`.
//!
//! Seeded from the state, so every replica gets the same numbers. Not cryptographically secure.
//! Invariant: the sequence for a seed never changes, because the log is replayed.

use super::records::access::{Reader, Writer};

#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) const fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0. The bias is below `bound` / 2^64.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        let wide = u128::from(self.bits()) * (bound as u128);
        usize::try_from(wide >> 64).unwrap_or(0)
    }
}

impl Reader<'_> {
    /// Returns a generator seeded by the revision, the clock and, outside the log, the read itself.
    pub(crate) fn random(&self) -> Random {
        let read_seed = self.context.map_or(0, |context| context.rng_seed);
        Random::new(self.keyspace.revision ^ self.at.as_millis().rotate_left(32) ^ read_seed)
    }
}

impl Writer<'_> {
    /// Returns the generator for the current command. Call it once: each call restarts the
    /// sequence.
    pub(crate) const fn random(&self) -> Random {
        Random::new(self.keyspace.revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_stable_and_uniform() {
        let mut random = Random::new(0);
        assert_eq!(
            random.bits(),
            0xe220_a839_7b1d_cdaf,
            "the log of a running cluster relies on it"
        );
        let mut seen = [0; 10];
        for seed in 0..1000 {
            seen[Random::new(seed).below(10)] += 1;
        }
        assert!(seen.iter().all(|count| (50..200).contains(count)), "{seen:?}");
        assert_eq!(random.below(0), 0);
    }
}
