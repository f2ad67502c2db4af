//! Picks random elements of a collection, with or without repetition.
//!
//! The caller provides the generator. Invariant: the picks depend only on the generator and the
//! number of elements.

use std::collections::BTreeMap;

use crate::command::random::REPEATS_MAX;
use crate::command::{Error, Reply};
use crate::keyspace::random::Random;

/// Maximum size of a reply with repetition. Other replies are bounded by the collection.
const REPEATED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Picks `count` distinct positions in `0..len`, or all of them in order if `count >= len`.
///
/// Uses a partial Fisher-Yates shuffle that stores only the displaced positions.
pub(crate) fn distinct(
    mut random: Random,
    len: usize,
    count: u64,
) -> impl ExactSizeIterator<Item = usize> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let mut moved: BTreeMap<usize, usize> = BTreeMap::new();
    (0..count.min(len)).map(move |pos| {
        if count >= len {
            return pos;
        }
        let other = pos.saturating_add(random.below(len.saturating_sub(pos)));
        let current = moved.remove(&pos).unwrap_or(pos);
        if other == pos { current } else { moved.insert(other, current).unwrap_or(other) }
    })
}

/// Picks `count` positions in `0..len` with repetition and maps each with `to_reply`. Yields an
/// error beyond [`REPEATED_BYTES_MAX`] bytes, a limit that Redis does not have.
pub(crate) fn repeated(
    mut random: Random,
    len: usize,
    count: u64,
    to_reply: impl Fn(usize) -> [Option<Reply>; 2],
) -> impl Iterator<Item = Option<Reply>> {
    let mut bytes = 0_usize;
    (0..count.min(REPEATS_MAX)).flat_map(move |_| {
        let replies = to_reply(random.below(len));
        for reply in replies.iter().flatten() {
            if let Reply::Bulk(text) = reply {
                bytes = bytes.saturating_add(text.len());
            }
        }
        if bytes > REPEATED_BYTES_MAX {
            let text = format!(
                "ERR {count} random elements exceed the limit of {REPEATED_BYTES_MAX} bytes"
            );
            return [Some(Reply::Error(Error::Text(text.into()))), None];
        }
        replies
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn picks_are_distinct_and_in_range(seed: u64, len in 0..300_usize, count in 0..400_u64) {
            let picked = distinct(Random::new(seed), len, count).collect::<Vec<_>>();
            let set: BTreeSet<_> = picked.iter().copied().collect();
            prop_assert_eq!(set.len(), picked.len());
            prop_assert_eq!(picked.len(), len.min(usize::try_from(count).unwrap()));
            prop_assert!(picked.iter().all(|pos| *pos < len));
        }
    }

    #[test]
    fn picks_are_uniform() {
        let mut times = [0; 10];
        for seed in 0..3000 {
            for pos in distinct(Random::new(seed), 10, 3) {
                times[pos] += 1;
            }
        }
        assert!(times.iter().all(|times| (700..1100).contains(times)), "{times:?}");
    }

    #[test]
    fn repeated_draws_are_bounded_in_bytes() {
        let large = Bytes::from(vec![0; 1024 * 1024]);
        let draw = |count| {
            let large = large.clone();
            let to_reply = move |_| [Some(Reply::Bulk(large.clone())), None];
            repeated(Random::new(1), 1, count, to_reply).flatten().last()
        };
        assert!(matches!(draw(64), Some(Reply::Bulk(_))));
        assert!(matches!(draw(65), Some(Reply::Error(_))));
    }
}
