//! The difference between two saved states of a claim.
//!
//! Only the format is replicated, so releases may search for matches differently. Invariant: a
//! delta applies only to the base that it was computed from.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Shorter states are always sent whole.
const STATE_MIN: usize = 128;
/// A shorter match would save less than its piece costs.
const MATCH_MIN: usize = 12;
/// The approximate encoded size of a piece without its literal.
const PIECE_SIZE: usize = 8;
/// The length of the byte sequences that are hashed to find moved data in the base.
const WINDOW: usize = 16;
/// Bounds on the distance between indexed windows, and on their number.
const STRIDE_MIN: usize = 8;
const WINDOWS_MAX: usize = 16 * 1024;

/// Instructions that build a state from an earlier one, its *base*.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The XXH3 hash of the base.
    pub(crate) digest: u64,
    pub(crate) pieces: Vec<Piece>,
}

/// New bytes, followed by a range of the base.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub(crate) literal: Bytes,
    pub(crate) start: u64,
    pub(crate) len: u64,
}

impl Delta {
    /// Returns the delta from `base` to `state`, unless it would exceed half of `state`. Cost:
    /// O(bytes).
    pub fn between(base: &[u8], state: &[u8]) -> Option<Self> {
        if state.len() < STATE_MIN {
            return None;
        }
        let mut pieces = Vec::new();
        let mut budget = state.len() / 2;
        let mut index = None;
        // The pieces cover `state[..done]`, and the last one ends at `base[resume]`.
        let mut done = 0;
        let mut resume = 0;
        let mut at = 0;
        while at < state.len() {
            let skipped = &state[done..at];
            let rest = &state[at..];
            let match_at = |start: usize| {
                let len = common_prefix_len(base.get(start..)?, rest);
                (len >= MATCH_MIN).then_some((start, len))
            };
            // Try a change in place, then an unchanged end, then moved data.
            let found = match_at(resume + skipped.len())
                .or_else(|| match_at(base.len().checked_sub(rest.len())?))
                .or_else(|| match_at(index.get_or_insert_with(|| Index::new(base)).find(rest)?));
            let Some((start, len)) = found else {
                // Take longer steps the longer nothing has matched. The step is odd, so that it
                // cannot keep missing the evenly spaced windows of the index.
                at += (skipped.len() / 1024) | 1;
                continue;
            };
            let back = common_len(base[..start].iter().rev(), skipped.iter().rev());
            let literal = &skipped[..skipped.len() - back];
            budget = budget.checked_sub(literal.len() + PIECE_SIZE)?;
            pieces.push(Piece::new(literal, start - back, len + back));
            at += len;
            (done, resume) = (at, start + len);
        }
        if done < state.len() {
            budget.checked_sub(state.len() - done + PIECE_SIZE)?;
            pieces.push(Piece::new(&state[done..], 0, 0));
        }
        Some(Self { digest: xxh3_64(base), pieces })
    }

    pub(crate) fn state_len(&self) -> u64 {
        let lengths = self.pieces.iter().flat_map(|piece| [piece.literal.len() as u64, piece.len]);
        lengths.fold(0, u64::saturating_add)
    }

    /// Builds the new state, or returns `None` if the delta does not fit `base`. The caller must
    /// limit [`Self::state_len`] first.
    pub(crate) fn apply(&self, base: &[u8]) -> Option<Bytes> {
        if xxh3_64(base) != self.digest {
            return None;
        }
        let size = |number: u64| usize::try_from(number).ok();
        let mut state = Vec::with_capacity(size(self.state_len())?);
        for Piece { literal, start, len } in &self.pieces {
            state.extend_from_slice(literal);
            state.extend_from_slice(base.get(size(*start)?..)?.get(..size(*len)?)?);
        }
        Some(state.into())
    }
}

impl Piece {
    fn new(literal: &[u8], start: usize, len: usize) -> Self {
        Self { literal: Bytes::copy_from_slice(literal), start: start as u64, len: len as u64 }
    }
}

/// Compares whole blocks first, because most of a state is usually unchanged.
fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    const BLOCK: usize = 32;
    let blocks = one.as_chunks::<BLOCK>().0.iter().zip(other.as_chunks::<BLOCK>().0);
    let len = blocks.take_while(|(one, other)| one == other).count() * BLOCK;
    len + common_len(one[len..].iter(), other[len..].iter())
}

fn common_len<'a>(one: impl Iterator<Item = &'a u8>, other: impl Iterator<Item = &'a u8>) -> usize {
    one.zip(other).take_while(|(one, other)| one == other).count()
}

/// Maps the hashes of evenly spaced windows to their positions in the base.
struct Index(Vec<usize>);

impl Index {
    const EMPTY: usize = usize::MAX;
    /// A window that occurs twice would often lead to the wrong copy, and to a short match.
    const AMBIGUOUS: usize = usize::MAX - 1;

    fn new(base: &[u8]) -> Self {
        let stride = (base.len() / WINDOWS_MAX).next_power_of_two().max(STRIDE_MIN);
        let mut index = Self(vec![Self::EMPTY; (base.len() / stride * 2).next_power_of_two()]);
        for (start, window) in base.windows(WINDOW).enumerate().step_by(stride) {
            let slot = index.slot(window);
            index.0[slot] = if index.0[slot] == Self::EMPTY { start } else { Self::AMBIGUOUS };
        }
        index
    }

    fn slot(&self, window: &[u8]) -> usize {
        usize::try_from(xxh3_64(window) & (self.0.len() as u64 - 1)).unwrap_or(0)
    }

    /// Returns a position at which the base may have the start of `bytes`.
    fn find(&self, bytes: &[u8]) -> Option<usize> {
        Some(self.0[self.slot(bytes.get(..WINDOW)?)]).filter(|start| *start < Self::AMBIGUOUS)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use quorate_base::codec;

    use super::*;

    fn players() -> Vec<u8> {
        let player = |id| format!(r#"{{"id":{id},"isConnected":true,"score":{}}},"#, id * 7919);
        (0..500_u32).flat_map(|id| player(id).into_bytes()).collect()
    }

    #[test]
    fn a_common_prefix_ends_at_the_first_difference_or_the_shorter_end() {
        for at in 0..100 {
            let mut other = [0; 100];
            other[at] = 1;
            assert_eq!(common_prefix_len(&[0; 100], &other), at);
            assert_eq!(common_prefix_len(&other[..at], &other), at);
        }
    }

    proptest! {
        #[test]
        fn a_few_edits_give_a_small_delta(edits in vec((0..19_000_usize, 0..50_usize, vec(any::<u8>(), 0..50)), 0..8)) {
            let base = players();
            let mut state = players();
            for (at, removed, inserted) in &edits {
                state.splice(*at..at + removed, inserted.iter().copied());
            }
            let delta = Delta::between(&base, &state).unwrap();
            prop_assert!(codec::size_of(&delta) <= 20 + 200 * edits.len(), "{:?}", delta);
            prop_assert_eq!(delta.apply(&base[1..]), None);
            prop_assert_eq!(delta.apply(&base).unwrap(), state);
        }

        #[test]
        fn repetitive_states_are_rebuilt_exactly(runs in vec(vec((0..3_u8, 0..60_usize), 0..30), 2)) {
            let bytes = |runs: &[(u8, usize)]| runs.iter().flat_map(|(byte, len)| vec![*byte; *len]).collect::<Vec<_>>();
            let base = bytes(&runs[0]);
            let state = bytes(&runs[1]);
            if let Some(delta) = Delta::between(&base, &state) {
                prop_assert_eq!(delta.apply(&base).unwrap(), state);
            }
        }
    }

    #[test]
    fn unrelated_states_have_no_delta() {
        assert_eq!(Delta::between(&players(), &[0; 5000]), None);
        assert_eq!(Delta::between(&[], &players()), None);
    }
}
