//! HyperLogLog sketches in Redis' encoding, and their cardinality estimate.
//!
//! A 16-byte header is followed by 16,384 registers, either six bits each (dense) or run-length
//! encoded (sparse). The same commands produce the same bytes as in Redis, and corrupt input never
//! causes a panic. Source: Redis 7.2, `hyperloglog.c`.

use bytes::Bytes;

use crate::command::Error;

const MAGIC: &[u8] = b"HYLL";
const HEADER_LEN: usize = 16;
/// Offset of the header byte that holds [`DENSE`] or [`SPARSE`].
const ENCODING_OFFSET: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// Set in the last header byte if the cached little-endian estimate is out of date.
const STALE_BIT: u8 = 0x80;

/// How many bits of a hash choose the register.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The largest rank of an element: one more than the non-index bits of its hash.
const RANK_MAX: usize = 51;
const DENSE_LEN: usize = HEADER_LEN + REGISTERS * 6 / 8;

/// Size in bytes above which a sparse value turns dense (Redis 7.2's `hll-sparse-max-bytes`).
const SPARSE_LEN_MAX: usize = 3000;
/// Limits of a non-zero run in the sparse encoding.
const RUN_VALUE_MAX: u8 = 32;
const RUN_LEN_MAX: usize = 4;

const fn damaged() -> Error {
    Error::text("INVALIDOBJ Corrupted HLL object detected")
}

/// A run of equal registers: `00llllll` or `01llllll llllllll` for zeros, else `1vvvvvll`. Length
/// and value are stored minus one.
#[derive(Clone, Copy)]
struct Run {
    value: u8,
    len: usize,
}

impl Run {
    /// Decodes the run at offset `at`, and returns it with the offset of the next one.
    fn read(bytes: &[u8], at: usize) -> Option<(Self, usize)> {
        let first = *bytes.get(at)?;
        let (value, len, size) = match first >> 6 {
            0 => (0, usize::from(first), 1),
            1 => (0, usize::from(u16::from_be_bytes([first & 63, *bytes.get(at + 1)?])), 2),
            _ => (((first >> 2) & 31) + 1, usize::from(first & 3), 1),
        };
        Some((Self { value, len: len + 1 }, at + size))
    }

    /// Appends the encoded run, or nothing if it is empty.
    fn write(self, to: &mut Vec<u8>) {
        let Some(len) = self.len.checked_sub(1) else { return };
        let [high, low] = u16::try_from(len).expect("no run has more than 16,384").to_be_bytes();
        match self.value {
            0 if len < 64 => to.push(low),
            0 => to.extend([0x40 | high, low]),
            value => to.push(0x80 | ((value - 1) << 2) | low),
        }
    }
}

/// A HyperLogLog whose header and dense length are checked. Sparse runs may still be corrupt.
pub(super) struct Sketch<B>(B);

impl<B: AsRef<[u8]>> Sketch<B> {
    pub(super) fn new(value: B) -> Result<Self, Error> {
        let bytes = value.as_ref();
        let is_sketch = bytes.len() >= HEADER_LEN
            && bytes.starts_with(MAGIC)
            && (bytes[ENCODING_OFFSET] == SPARSE
                || (bytes[ENCODING_OFFSET] == DENSE && bytes.len() == DENSE_LEN));
        if !is_sketch {
            return Err(Error::text("WRONGTYPE Key is not a valid HyperLogLog string value."));
        }
        Ok(Self(value))
    }

    pub(super) fn is_dense(&self) -> bool {
        self.0.as_ref()[ENCODING_OFFSET] == DENSE
    }

    /// Returns the estimate cached in the header, unless it is stale.
    pub(super) fn cached(&self) -> Option<i64> {
        let count = i64::from_le_bytes(*self.0.as_ref()[..HEADER_LEN].last_chunk()?);
        // `STALE_BIT` is the sign bit.
        (count >= 0).then_some(count)
    }
}

impl Sketch<Vec<u8>> {
    /// Returns a mutable copy of `old`, or an empty sketch.
    pub(super) fn editable(old: Option<Sketch<Bytes>>) -> Result<Self, Error> {
        let Some(Sketch(old)) = old else {
            let mut bytes = MAGIC.to_vec();
            bytes.resize(HEADER_LEN, 0);
            bytes[ENCODING_OFFSET] = SPARSE;
            Run { value: 0, len: REGISTERS }.write(&mut bytes);
            return Ok(Self(bytes));
        };
        // A valid sketch needs at most two bytes per register. This bounds the work per change.
        if old.len() > HEADER_LEN + 2 * REGISTERS { Err(damaged()) } else { Ok(Self(old.to_vec())) }
    }

    /// Marks the cached estimate as stale and returns the bytes to store.
    pub(super) fn into_changed(mut self) -> Bytes {
        self.0[HEADER_LEN - 1] |= STALE_BIT;
        self.0.into_boxed_slice().into()
    }

    /// Adds an element. Returns `true` if a register changed.
    pub(super) fn add(&mut self, element: &[u8]) -> Result<bool, Error> {
        let hash = murmur(element);
        let [low, high, ..] = hash.to_le_bytes();
        let index = usize::from(u16::from_le_bytes([low, high])) % REGISTERS;
        let zeros = (hash >> INDEX_BITS).trailing_zeros().min(u64::BITS - INDEX_BITS);
        self.raise(index, u8::try_from(zeros + 1).expect("a hash has 64 bits"))
    }

    /// Merges `union` into this sketch. `is_dense` forces the dense encoding.
    pub(super) fn raise_all(&mut self, union: &Registers, is_dense: bool) -> Result<(), Error> {
        if is_dense {
            self.make_dense()?;
        }
        for (index, value) in union.0.iter().enumerate().filter(|(_, value)| **value > 0) {
            self.raise(index, *value)?;
        }
        Ok(())
    }

    fn raise(&mut self, index: usize, value: u8) -> Result<bool, Error> {
        if !self.is_dense()
            && value <= RUN_VALUE_MAX
            && let Some(is_changed) = self.raise_sparse(index, value)?
        {
            return Ok(is_changed);
        }
        self.make_dense()?;
        // Four registers share three bytes, the first in the lowest bits.
        let group = &mut self.0[HEADER_LEN + index / 4 * 3..][..3];
        let shift = index % 4 * 6;
        let bits = u32::from_le_bytes([group[0], group[1], group[2], 0]);
        let is_changed = u32::from(value) > (bits >> shift) & 63;
        if is_changed {
            let bits = (bits & !(63 << shift)) | (u32::from(value) << shift);
            group.copy_from_slice(&bits.to_le_bytes()[..3]);
        }
        Ok(is_changed)
    }

    /// Raises a register by splitting its run. Returns `None`, without any change, if the result
    /// would exceed [`SPARSE_LEN_MAX`].
    fn raise_sparse(&mut self, index: usize, value: u8) -> Result<Option<bool>, Error> {
        let mut previous = HEADER_LEN;
        let mut at = HEADER_LEN;
        let mut first = 0;
        let (run, next) = loop {
            let (run, next) = Run::read(&self.0, at).ok_or_else(damaged)?;
            if index < first + run.len {
                break (run, next);
            }
            (previous, at, first) = (at, next, first + run.len);
        };
        if run.value >= value {
            return Ok(Some(false));
        }
        let before = index - first;
        let mut parts = Vec::new();
        Run { len: before, ..run }.write(&mut parts);
        Run { value, len: 1 }.write(&mut parts);
        Run { len: run.len - before - 1, ..run }.write(&mut parts);
        let growth = parts.len().saturating_sub(next - at);
        if growth > 0 && self.0.len() + growth > SPARSE_LEN_MAX {
            return Ok(None);
        }
        self.0.splice(at..next, parts);
        self.join_runs(previous);
        Ok(Some(true))
    }

    /// Merges adjacent equal runs from `at` on. Stops after five steps, as Redis does.
    fn join_runs(&mut self, mut at: usize) {
        for _ in 0..5 {
            let Some((run, next)) = Run::read(&self.0, at) else { return };
            let fits = |other: &Run| other.value == run.value && run.len + other.len <= RUN_LEN_MAX;
            match Run::read(&self.0, next).filter(|(other, _)| run.value > 0 && fits(other)) {
                // Both lengths are stored minus one in the low two bits.
                Some(_) => {
                    let other = self.0.remove(next);
                    self.0[at] += (other & 3) + 1;
                }
                None => at = next,
            }
        }
    }

    fn make_dense(&mut self) -> Result<(), Error> {
        if self.is_dense() {
            return Ok(());
        }
        let mut registers = Registers::default();
        registers.absorb(self)?;
        self.0.truncate(HEADER_LEN);
        self.0[ENCODING_OFFSET] = DENSE;
        for group in registers.0.as_chunks::<4>().0 {
            let bits = group.iter().rev().fold(0, |bits, value| (bits << 6) | u32::from(*value));
            self.0.extend_from_slice(&bits.to_le_bytes()[..3]);
        }
        Ok(())
    }
}

/// All registers, one byte each. Invariant: each is below 64.
pub(super) struct Registers(Vec<u8>);

impl Default for Registers {
    fn default() -> Self {
        Self(vec![0; REGISTERS])
    }
}

impl Registers {
    /// Merges `sketch` in, keeping the maximum of each register.
    pub(super) fn absorb<B: AsRef<[u8]>>(&mut self, sketch: &Sketch<B>) -> Result<(), Error> {
        let bytes = &sketch.0.as_ref()[HEADER_LEN..];
        if sketch.is_dense() {
            let groups = self.0.as_chunks_mut::<4>().0.iter_mut().zip(bytes.as_chunks::<3>().0);
            for (group, &[a, b, c]) in groups {
                group[0] = group[0].max(a & 63);
                group[1] = group[1].max(((a >> 6) | (b << 2)) & 63);
                group[2] = group[2].max(((b >> 4) | (c << 4)) & 63);
                group[3] = group[3].max(c >> 2);
            }
            return Ok(());
        }
        let mut at = 0;
        let mut first = 0;
        while at < bytes.len() {
            let (run, next) = Run::read(bytes, at).ok_or_else(damaged)?;
            let registers = self.0.get_mut(first..first + run.len).ok_or_else(damaged)?;
            if run.value > 0 {
                registers.iter_mut().for_each(|value| *value = run.value.max(*value));
            }
            (at, first) = (next, first + run.len);
        }
        if first == REGISTERS { Ok(()) } else { Err(damaged()) }
    }

    /// Estimates the cardinality. Source: Otmar Ertl, "New cardinality estimation algorithms for
    /// HyperLogLog sketches", 2017, algorithm 6.
    #[expect(clippy::cast_possible_truncation, reason = "it is whole, and saturates")]
    pub(super) fn estimate(&self) -> i64 {
        let mut histogram = [0_u32; 64];
        for value in &self.0 {
            histogram[usize::from(*value)] += 1;
        }
        let total = REGISTERS as f64;
        let count = |rank: usize| f64::from(histogram[rank]);
        let full = total * tau((total - count(RANK_MAX)) / total);
        let sum = (1..RANK_MAX).rev().fold(full, |sum, rank| (sum + count(rank)) * 0.5);
        let sum = sum + total * sigma(count(0) / total);
        (std::f64::consts::LOG2_E / 2.0 * total * total / sum).round() as i64
    }
}

/// Ertl's correction for empty registers. `share` is the fraction of registers that are zero.
fn sigma(mut share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let mut sum = share;
    let mut weight = 1.0;
    loop {
        share *= share;
        let next = sum + share * weight;
        if next == sum {
            return sum;
        }
        (sum, weight) = (next, weight * 2.0);
    }
}

/// Ertl's correction for saturated registers. `share` is the fraction that are not saturated.
fn tau(mut share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let mut sum = 1.0 - share;
    let mut weight = 0.5;
    loop {
        share = share.sqrt();
        let next = sum - (1.0 - share) * (1.0 - share) * weight;
        if next == sum {
            return sum / 3.0;
        }
        (sum, weight) = (next, weight * 0.5);
    }
}

/// Austin Appleby's MurmurHash64A, with Redis' seed.
fn murmur(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let mix = |word: u64| word ^ (word >> 47);
    let (words, rest) = bytes.as_chunks::<8>();
    let mut hash = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let word = mix(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let word = rest.iter().rev().fold(0, |word, byte| (word << 8) | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    mix(mix(hash).wrapping_mul(FACTOR))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn registers(sketch: &Sketch<Vec<u8>>) -> Result<Vec<u8>, Error> {
        let mut registers = Registers::default();
        registers.absorb(sketch)?;
        assert!(registers.estimate() >= 0);
        Ok(registers.0)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn sparse_and_dense_values_keep_the_largest_of_each_register(
            changes in prop::collection::vec((prop_oneof![0..12_usize, 0..REGISTERS], 1..4_u8), 0..200),
            last in 1..=51_u8,
        ) {
            let mut sketch = Sketch::editable(None).unwrap();
            let mut model = vec![0; REGISTERS];
            for (index, value) in changes.into_iter().chain([(REGISTERS - 1, last)]) {
                prop_assert_eq!(sketch.raise(index, value), Ok(value > model[index]));
                model[index] = value.max(model[index]);
            }
            prop_assert_eq!(sketch.is_dense(), last > RUN_VALUE_MAX);
            prop_assert!(registers(&sketch).unwrap() == model);
            sketch.make_dense().unwrap();
            prop_assert!(sketch.0.len() == DENSE_LEN && registers(&sketch).unwrap() == model);
        }

        #[test]
        fn corrupt_value_errors_and_never_becomes_valid(
            is_dense: bool,
            damage in prop::collection::vec((0..80_usize, any::<u8>()), 0..4),
            cut in prop_oneof![Just(0), 0..70_usize],
            tail in prop::collection::vec(any::<u8>(), 0..2),
        ) {
            let mut sketch = Sketch::editable(None).unwrap();
            for element in 0..20 {
                sketch.add(&[element]).unwrap();
            }
            sketch.raise_all(&Registers::default(), is_dense).unwrap();
            let mut bytes = sketch.0;
            for (pos, byte) in damage {
                let pos = pos % bytes.len();
                bytes[pos] = byte;
            }
            bytes.truncate(bytes.len().saturating_sub(cut));
            bytes.extend(tail);
            if let Ok(mut sketch) = Sketch::new(bytes) {
                let is_valid = registers(&sketch).is_ok();
                for element in 20..60 {
                    prop_assert!(sketch.add(&[element]).is_ok() || !is_valid);
                }
                prop_assert_eq!(sketch.make_dense().is_ok(), is_valid);
            }
        }
    }

    #[test]
    fn full_registers_and_an_endless_sparse_value_end_quickly() {
        assert_eq!(Registers(vec![63; REGISTERS]).estimate(), i64::MAX);
        let mut bytes = Sketch::editable(None).unwrap().0;
        bytes.resize(1 << 20, 0x80);
        let sketch = Sketch::new(Bytes::from(bytes)).unwrap();
        assert_eq!(Registers::default().absorb(&sketch), Err(damaged()));
        assert!(Sketch::editable(Some(sketch)).is_err());
    }
}
