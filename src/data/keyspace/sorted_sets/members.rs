//! A sorted set value: members with scores, found by name and by rank.
//!
//! The order is by score, then by member. Each member is stored once, in a table in insertion
//! order, so a scan never misses a member whose score changes. The ranks refer to positions in that
//! table. Invariants: each position has one rank, with the same score; no score is NaN; a packed and
//! a large set have the same table order after the same changes.

use std::cmp::Ordering;
use std::ops::{Bound, Range};

use bytes::Bytes;
use triomphe::Arc;

use crate::command::Level;
use crate::command::sorted_set::{Query, Span};
use crate::keyspace::collections::integers;
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::rank_tree::RankTree;
use crate::keyspace::collections::table::Table;
use crate::keyspace::cost::shape::{SORTED, Shape};

#[derive(Clone, Debug)]
pub(crate) enum SortedSet {
    /// Each row has a member and its encoded score.
    Packed(Packed<2, 2>),
    Large(Arc<Large>),
}

/// The column of a packed set that has the position of each rank.
const ORDER: usize = 1;

#[derive(Clone, Debug, Default)]
pub(crate) struct Large {
    members: Table<f64, Box<[u8]>>,
    order: RankTree<RankEntry>,
}

/// An item of the rank tree: a member's score and its position in the table.
#[derive(Clone, Copy, Debug)]
struct RankEntry {
    score: f64,
    pos: usize,
}

impl Default for SortedSet {
    fn default() -> Self {
        Self::Packed(Packed::default())
    }
}

/// Sets are equal if they have the same members and scores in the same table order.
impl PartialEq for SortedSet {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

/// Returns the bytes of a score and how many of them to store: fewer than 8 for most integers.
#[expect(clippy::cast_possible_truncation, reason = "the integer is used only if it is exact")]
fn encode(score: f64) -> ([u8; 8], usize) {
    let whole = score as i64;
    match integers::width_of(whole) {
        width @ ..8 if whole as f64 == score => (whole.to_le_bytes(), width),
        _ => (score.to_le_bytes(), 8),
    }
}

fn decode(bytes: &[u8]) -> f64 {
    bytes.try_into().map_or_else(|_| integers::read(bytes) as f64, f64::from_le_bytes)
}

/// Returns a position as a cell of [`ORDER`].
fn cell(pos: usize) -> u8 {
    u8::try_from(pos).expect("a packed set has fewer than 256 members")
}

impl SortedSet {
    pub(crate) fn len(&self) -> usize {
        self.shape().len
    }

    pub(crate) fn shape(&self) -> Shape {
        let (len, bytes) = match self {
            Self::Packed(rows) => (rows.len(), rows.key_bytes()),
            Self::Large(large) => (large.members.len(), large.members.key_bytes()),
        };
        Shape { kind: &SORTED, len, bytes }
    }

    pub(crate) fn address(&self) -> usize {
        match self {
            Self::Packed(rows) => rows.address(),
            Self::Large(large) => large.as_ptr().addr(),
        }
    }

    fn position_of(&self, member: &[u8]) -> Option<usize> {
        match self {
            Self::Packed(rows) => rows.find(member),
            Self::Large(large) => large.members.position_of(member),
        }
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.at(self.position_of(member)?).map(|(_, score)| score)
    }

    /// Returns the member at table position `pos`.
    pub(crate) fn at(&self, pos: usize) -> Option<(&[u8], f64)> {
        match self {
            Self::Packed(rows) => rows.row(pos).map(|[member, score]| (member, decode(score))),
            Self::Large(it) => it.members.get_index(pos).map(|(member, score)| (&**member, *score)),
        }
    }

    /// Iterates in table order, not by score.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        (0..).map_while(|pos| self.at(pos))
    }

    fn position_at_rank(&self, rank: usize) -> Option<usize> {
        match self {
            Self::Packed(rows) => rows.column(ORDER).get(rank).map(|pos| usize::from(*pos)),
            Self::Large(large) => large.order.items_from(rank).next().map(|entry| entry.pos),
        }
    }

    /// Returns the member at `rank`, counted from the lowest score.
    pub(crate) fn at_rank(&self, rank: usize) -> Option<(&[u8], f64)> {
        self.at(self.position_at_rank(rank)?)
    }

    /// Returns the number of leading ranks for which `is_before` holds.
    fn count_before(&self, is_before: impl Fn(&RankEntry) -> bool) -> usize {
        match self {
            Self::Packed(rows) => rows.column(ORDER).partition_point(|pos| {
                let pos = usize::from(*pos);
                self.at(pos).is_some_and(|(_, score)| is_before(&RankEntry { score, pos }))
            }),
            Self::Large(large) => large.order.count_before(is_before),
        }
    }

    /// Returns the zero-based rank of `member`.
    pub(crate) fn rank(&self, member: &[u8]) -> Option<usize> {
        let score = self.score(member)?;
        Some(self.rank_of(score, member))
    }

    /// Returns the number of members that sort before `(score, member)`.
    fn rank_of(&self, score: f64, member: &[u8]) -> usize {
        self.count_before(|entry| match entry.score.partial_cmp(&score) {
            Some(Ordering::Less) => true,
            Some(Ordering::Greater) => false,
            Some(Ordering::Equal) | None => self.name(entry) < member,
        })
    }

    fn name(&self, entry: &RankEntry) -> &[u8] {
        self.at(entry.pos).map_or(&[], |(member, _)| member)
    }

    /// Sets a member's score and returns the previous one. A NaN score is ignored.
    pub(crate) fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        // Turns -0 into 0, as a small sorted set in Redis does.
        let score = score + 0.0;
        let found = self.position_of(member);
        let old = found.and_then(|pos| self.at(pos)).map(|(_, score)| score);
        if score.is_nan() || old == Some(score) {
            return old;
        }
        if found.is_none() {
            self.make_room(member);
        }
        let pos = found.unwrap_or_else(|| self.len());
        let from = old.map(|old| self.rank_of(old, member));
        let to = self.rank_of(score, member) - usize::from(old.is_some_and(|old| old < score));
        match self {
            Self::Packed(rows) => {
                let (bytes, len) = encode(score);
                rows.put(found, [member, &bytes[..len]]);
                rows.edit_column(ORDER, |order| {
                    // A new row has added a cell at the end.
                    match from.unwrap_or(pos) {
                        from if from < to => order.copy_within(from + 1..=to, from),
                        from => order.copy_within(to..from, to + 1),
                    }
                    order[to] = cell(pos);
                });
            }
            Self::Large(large) => {
                let Large { members, order } = Arc::make_mut(large);
                if let Some(from) = from {
                    order.remove(from);
                }
                order.insert(to, RankEntry { score, pos });
                match members.value_mut(pos) {
                    Some(slot) => *slot = score,
                    None => drop(members.insert(member.into(), score)),
                }
            }
        }
        old
    }

    /// Unpacks the set unless it has room for a new member.
    fn make_room(&mut self, member: &[u8]) {
        if matches!(self, Self::Packed(_)) && !self.shape().plus(1, member.len()).can_be_packed() {
            self.convert(Self::Large(Arc::default()));
        }
    }

    /// Moves all members into `empty`, which then replaces the set.
    fn convert(&mut self, empty: Self) {
        for (member, score) in std::mem::replace(self, empty).iter() {
            self.insert(member, score);
        }
    }

    /// Removes a member and returns its score. The table's last member moves into its position.
    pub(crate) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let rank = self.rank(member)?;
        self.remove_rank(rank).map(|(_, score)| score)
    }

    pub(crate) fn remove_rank(&mut self, rank: usize) -> Option<(Bytes, f64)> {
        let pos = self.position_at_rank(rank)?;
        let last = self.len() - 1;
        // The swap-remove below moves the last member, so repoint its rank first.
        let moved = self.at(last).filter(|_| pos != last);
        let moved = moved.map(|(member, score)| (self.rank_of(score, member), score));
        let removed = match self {
            Self::Packed(rows) => {
                let [member, score] = rows.row(pos)?;
                let removed = (Bytes::copy_from_slice(member), decode(score));
                rows.edit_column(ORDER, |order| {
                    if let Some((rank, _)) = moved {
                        order[rank] = cell(pos);
                    }
                    order.copy_within(rank + 1.., rank);
                });
                rows.swap_remove(pos);
                return Some(removed);
            }
            Self::Large(large) => {
                let Large { members, order } = Arc::make_mut(large);
                if let Some((rank, score)) = moved {
                    order.replace(rank, RankEntry { score, pos });
                }
                order.remove(rank);
                members.swap_remove_index(pos).map(|(member, score)| (member.into(), score))
            }
        };
        if self.shape().is_small() {
            self.convert(Self::default());
        }
        removed
    }

    pub(crate) fn ranks(&self, span: &Span, level: Level) -> Range<usize> {
        let (first, last) = match span {
            Span::Ranks(first, last) => return ranks_between(*first, *last, self.len()),
            Span::Scores(first, last) => return self.ranks_by_score(*first, *last),
            Span::Members(first, last) => (first, last),
        };
        let score = |rank| self.at_rank(rank).map(|(_, score)| score);
        let is_mixed = level >= Level::V0_9 && score(0) != score(self.len().saturating_sub(1));
        let before = |bound: &Bound<Bytes>, is_end: bool| {
            let bound = bound.as_ref().map(|name| &name[..]);
            let is_before = |name: &[u8]| comes_before(&name, &bound, is_end);
            if is_mixed {
                self.bisect_ranks(is_before)
            } else {
                self.count_before(|entry| is_before(self.name(entry)))
            }
        };
        let start = before(first, false);
        start..before(last, true).max(start)
    }

    pub(crate) fn ranks_by_score(&self, first: Bound<f64>, last: Bound<f64>) -> Range<usize> {
        let before = |bound: Bound<f64>, is_end: bool| {
            self.count_before(|entry| comes_before(&entry.score, &bound, is_end))
        };
        let start = before(first, false);
        start..before(last, true).max(start)
    }

    /// Like [`Self::count_before`], for names that are out of order because their scores differ.
    /// Redis leaves that result unspecified. A search of the tree would depend on its shape, which
    /// differs between replicas. Cost: O(log² n).
    fn bisect_ranks(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let mut ranks = 0..self.len();
        while !ranks.is_empty() {
            let middle = ranks.start.midpoint(ranks.end);
            if self.at_rank(middle).is_some_and(|(name, _)| is_before(name)) {
                ranks.start = middle + 1;
            } else {
                ranks.end = middle;
            }
        }
        ranks.start
    }

    /// Returns the ranks that `query` selects, after applying its direction, offset and limit.
    pub(crate) fn query_ranks(&self, query: &Query, level: Level) -> Range<usize> {
        let len = self.len();
        let Range { start, end } = self.ranks(&query.span, level);
        // Reversed ranks count from the highest score, and take no offset or limit.
        if let (Span::Ranks(..), true) = (&query.span, query.is_reversed) {
            return len - end..len - start;
        }
        let clamp = |number: u64| usize::try_from(number).unwrap_or(usize::MAX).min(end - start);
        let skip = clamp(query.offset);
        let count = query.limit.map_or(usize::MAX, clamp).min(end - start - skip);
        if query.is_reversed {
            end - skip - count..end - skip
        } else {
            start + skip..start + skip + count
        }
    }
}

/// Returns `true` if `item` is before the start `bound` or, with `is_end`, within the end `bound`.
fn comes_before<T: PartialOrd>(item: &T, bound: &Bound<T>, is_end: bool) -> bool {
    match bound {
        Bound::Included(bound) if is_end => item <= bound,
        Bound::Included(bound) => item < bound,
        Bound::Excluded(bound) if is_end => item < bound,
        Bound::Excluded(bound) => item <= bound,
        Bound::Unbounded => is_end,
    }
}

/// Converts inclusive, possibly negative ranks to a range within `0..len`.
fn ranks_between(first: i64, last: i64, len: usize) -> Range<usize> {
    let resolve = |rank: i64| {
        let from_end = usize::try_from(rank.unsigned_abs()).unwrap_or(usize::MAX);
        if rank < 0 { len.checked_sub(from_end) } else { Some(from_end.min(len)) }
    };
    let start = resolve(first).unwrap_or(0);
    let end = resolve(last).map_or(0, |last| last.saturating_add(1).min(len));
    if start < end { start..end } else { 0..0 }
}

/// An owning iterator over a rank range of a sorted set snapshot.
#[derive(Debug)]
pub(crate) struct RankIter {
    set: SortedSet,
    ranks: Range<usize>,
    is_reversed: bool,
    /// Prefetched entries of a large set, in reverse order.
    buffer: Vec<RankEntry>,
}

/// Entries that [`RankIter`] fetches per tree lookup.
const PREFETCH_LEN: usize = 64;

impl RankIter {
    pub(crate) const fn new(set: SortedSet, ranks: Range<usize>, is_reversed: bool) -> Self {
        Self { set, ranks, is_reversed, buffer: Vec::new() }
    }

    fn refill(&mut self) -> Option<()> {
        let Self { set, ranks, is_reversed, buffer } = self;
        let SortedSet::Large(set) = set else { return None };
        let max = ranks.len().min(PREFETCH_LEN);
        let rank = if *is_reversed { ranks.end.checked_sub(1)? } else { ranks.start };
        let (leaf, pos) = set.order.leaf(rank).filter(|_| max > 0)?;
        if *is_reversed {
            let entries = leaf.get((pos + 1).saturating_sub(max)..=pos)?;
            buffer.extend(entries);
            ranks.end -= entries.len();
        } else {
            let entries = leaf.get(pos..leaf.len().min(pos + max))?;
            buffer.extend(entries.iter().rev());
            ranks.start += entries.len();
        }
        Some(())
    }
}

impl Iterator for RankIter {
    type Item = (Bytes, f64);

    fn next(&mut self) -> Option<(Bytes, f64)> {
        if let SortedSet::Packed(_) = self.set {
            let rank = if self.is_reversed { self.ranks.next_back() } else { self.ranks.next() };
            let (member, score) = self.set.at_rank(rank?)?;
            return Some((Bytes::copy_from_slice(member), score));
        }
        if self.buffer.is_empty() {
            self.refill()?;
        }
        let entry = self.buffer.pop()?;
        Some((Bytes::copy_from_slice(self.set.name(&entry)), entry.score))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = self.ranks.len().saturating_add(self.buffer.len());
        (len, Some(len))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        /// Inserts a run of members, with equal or varying scores.
        Insert {
            first: u16,
            count: u16,
            score: i8,
            is_spread: bool,
        },
        Remove {
            first: u16,
            count: u16,
        },
        RemoveRank(prop::sample::Index, u16),
        Share,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let member = || 0..3000_u16;
        let count = || prop_oneof![0..12_u16, 0..2000_u16];
        let step = prop_oneof![
            5 => (member(), count(), -4..4_i8, any::<bool>()).prop_map(
                |(first, count, score, is_spread)| Step::Insert { first, count, score, is_spread }
            ),
            2 => (member(), count()).prop_map(|(first, count)| Step::Remove { first, count }),
            2 => (any::<prop::sample::Index>(), count())
                .prop_map(|(rank, count)| Step::RemoveRank(rank, count)),
            1 => Just(Step::Share),
        ];
        prop::collection::vec(step, 1..20)
    }

    fn name(number: u16) -> Vec<u8> {
        number.to_string().into_bytes()
    }

    /// Reference model: scores by member.
    type Model = BTreeMap<Vec<u8>, f64>;

    fn in_order(model: &Model) -> Vec<(Bytes, f64)> {
        let mut all: Vec<_> = model.iter().collect();
        all.sort_by(|a, b| a.1.total_cmp(b.1).then(a.0.cmp(b.0)));
        all.into_iter().map(|(member, score)| (Bytes::from(member.clone()), *score)).collect()
    }

    fn check(set: &SortedSet, model: &Model) {
        let all = in_order(model);
        let shared = set.clone();
        assert_eq!(set.len(), all.len());
        assert!(RankIter::new(shared.clone(), 0..set.len(), false).eq(all.iter().cloned()));
        assert!(RankIter::new(shared, 0..set.len(), true).eq(all.iter().rev().cloned()));
        for (rank, (member, score)) in all.iter().enumerate().step_by(37) {
            assert_eq!((set.rank(member), set.score(member)), (Some(rank), Some(*score)));
        }
        for score in [-5.0, -1.0, 0.0, 2.5, 3.0] {
            let below = all.iter().filter(|(_, other)| *other < score).count();
            let up_to = all.iter().filter(|(_, other)| *other <= score).count();
            let from = |first, last| set.ranks_by_score(first, last);
            assert_eq!(from(Bound::Included(score), Bound::Included(score)), below..up_to);
            assert_eq!(from(Bound::Unbounded, Bound::Excluded(score)), 0..below);
            assert_eq!(from(Bound::Excluded(score), Bound::Unbounded), up_to..all.len());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn matches_the_model_and_leaves_clones_unchanged(steps in steps()) {
            let mut set = SortedSet::default();
            let mut model = Model::new();
            let mut shared = Vec::new();
            for step in steps {
                match step {
                    Step::Insert { first, count, score, is_spread } => {
                        for number in first..first + count {
                            let more = if is_spread { f64::from(number % 97) / 8.0 } else { 0.0 };
                            let score = f64::from(score) + more;
                            let old = model.insert(name(number), score);
                            prop_assert_eq!(set.insert(&name(number), score), old);
                        }
                    }
                    Step::Remove { first, count } => for number in first..first + count {
                        prop_assert_eq!(set.remove(&name(number)), model.remove(&name(number)));
                    },
                    Step::RemoveRank(rank, count) => {
                        let mut all = in_order(&model);
                        for _ in 0..count {
                            let rank = rank.index(all.len() + 1);
                            let removed = (rank < all.len()).then(|| all.remove(rank));
                            if let Some((member, _)) = &removed {
                                model.remove(&member[..]);
                            }
                            prop_assert_eq!(set.remove_rank(rank), removed);
                        }
                    }
                    Step::Share => shared.push((set.clone(), model.clone())),
                }
                check(&set, &model);
            }
            for (set, model) in shared {
                check(&set, &model);
            }
        }

        #[test]
        fn query_matches_a_linear_filter(
            scores in prop::collection::vec(0..9_i32, 0..40),
            (low, high, offset) in (-1..10_i32, -1..10_i32, 0..12_u64),
            limit in prop::option::of(0..12_u64), is_reversed: bool, is_open: bool,
        ) {
            let mut set = SortedSet::default();
            for (number, score) in (10..).zip(&scores) {
                set.insert(&name(number), f64::from(*score));
            }
            let bound = |end| if is_open { Bound::Excluded(end) } else { Bound::Included(end) };
            let span = Span::Scores(bound(f64::from(low)), bound(f64::from(high)));
            let mut all: Vec<_> = RankIter::new(set.clone(), 0..set.len(), false).collect();
            all.retain(|(_, score)| {
                let low = f64::from(low);
                let high = f64::from(high);
                if is_open { low < *score && *score < high } else { low <= *score && *score <= high }
            });
            if is_reversed {
                all.reverse();
            }
            let skip = offset;
            let max = limit.unwrap_or(u64::MAX);
            let max = usize::try_from(max).unwrap_or(usize::MAX);
            let expected = all.into_iter().skip(usize::try_from(skip).unwrap()).take(max);
            let ranks = set.query_ranks(&Query { span, is_reversed, offset, limit }, Level::NEWEST);
            prop_assert!(RankIter::new(set, ranks, is_reversed).eq(expected));
        }
    }

    #[test]
    fn ranks_count_from_both_ends() {
        for (first, last, expected) in [
            (0, -1, 0..5),
            (1, 2, 1..3),
            (-2, -1, 3..5),
            (-9, 1, 0..2),
            (4, 9, 4..5),
            (5, 9, 0..0),
            (3, 2, 0..0),
            (0, -6, 0..0),
            (0, -5, 0..1),
            (i64::MIN, i64::MAX, 0..5),
        ] {
            assert_eq!(ranks_between(first, last, 5), expected, "{first} {last}");
        }
    }
}
