//! Computes the intersection, union and difference of sorted sets.
//!
//! Invariant: the type of every key is checked before anything is returned.

use bytes::Bytes;

use super::members::{RankIter, SortedSet};
use super::sorted_set::members_reply;
use crate::command::set_algebra::Combination;
use crate::command::sorted_algebra::{Aggregate, Combined, SortedAlgebraCommand};
use crate::command::{Error, Reply};
use crate::keyspace::What;
use crate::keyspace::answer::LazyReply;
use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::records::value::{Set, Value};

/// An input set and the weight by which its scores are multiplied.
struct Source {
    set: Members,
    weight: f64,
}

/// A sorted set, or a plain one, whose members all have the score 1.
enum Members {
    Sorted(SortedSet),
    Plain(Set),
}

/// A visited member and its score, or `None` if it is not in the result.
type Candidate = Option<(Bytes, f64)>;

impl Source {
    fn len(&self) -> usize {
        match &self.set {
            Members::Sorted(set) => set.len(),
            Members::Plain(set) => set.len(),
        }
    }

    /// Returns the member at `pos` with its weighted score.
    fn at(&self, pos: usize) -> Candidate {
        let (member, score) = match &self.set {
            Members::Sorted(set) => {
                set.at(pos).map(|(member, score)| (Bytes::copy_from_slice(member), score))?
            }
            Members::Plain(set) => (set.at(pos)?, 1.0),
        };
        Some((member, self.weigh(score)))
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        let score = match &self.set {
            Members::Sorted(set) => set.score(member)?,
            Members::Plain(set) => set.contains(member).then_some(1.0)?,
        };
        Some(self.weigh(score))
    }

    fn weigh(&self, score: f64) -> f64 {
        nan_to_zero(score * self.weight)
    }

    fn members(self) -> impl Iterator<Item = (Bytes, f64)> + Send {
        (0..self.len()).map_while(move |pos| self.at(pos))
    }
}

/// As in Redis, `inf * 0` and `inf - inf` count as 0.
const fn nan_to_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl Aggregate {
    fn combine(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum => nan_to_zero(one + other),
            Self::Lowest => one.min(other),
            Self::Highest => one.max(other),
        }
    }
}

impl Reader<'_> {
    /// Returns a lazy reply, or `None` if `command` stores its result.
    pub(crate) fn lazy_sorted_algebra_reply(
        &self,
        command: &SortedAlgebraCommand,
    ) -> Option<Result<LazyReply, Error>> {
        match command {
            SortedAlgebraCommand::Combine { combined, with_scores } => Some(
                self.sorted_combination(combined)
                    .map(|members| {
                        members_reply(sort_by_score(members, combined.aggregate), *with_scores)
                    })
                    .map(|lazy| lazy.with_weight(combined.keys.len())),
            ),
            SortedAlgebraCommand::CountIntersection { keys, limit } => {
                Some(self.count_sorted_intersection(keys, *limit))
            }
            SortedAlgebraCommand::Store { .. } => None,
        }
    }

    fn count_sorted_intersection(
        &self,
        keys: &[Bytes],
        limit: Option<u64>,
    ) -> Result<LazyReply, Error> {
        let how = Combination::Intersection;
        let aggregate = Aggregate::Sum;
        let combined = Combined { how, keys: keys.to_vec(), weights: Vec::new(), aggregate };
        let mut remaining = limit.unwrap_or(u64::MAX);
        let members = self.sorted_combination(&combined)?.map_while(move |item| {
            let is_done = remaining == 0;
            remaining = remaining.saturating_sub(u64::from(item.is_some()));
            (!is_done).then(|| item.map(|(member, _)| Reply::Bulk(member)))
        });
        let count = |members: Vec<Reply>| Reply::count(members.len());
        Ok(LazyReply::new(count, members).with_weight(keys.len()))
    }

    /// Yields each visited member. A union yields a member once per input set that has it.
    fn sorted_combination(
        &self,
        combined: &Combined,
    ) -> Result<Box<dyn Iterator<Item = Candidate> + Send>, Error> {
        let Combined { how, keys, weights, aggregate } = combined;
        let weights = weights.iter().copied().chain(std::iter::repeat(1.0));
        let sources = keys.iter().zip(weights).map(|(key, weight)| {
            let set = match self.record(key).map(|record| &record.value) {
                None => return Ok(None),
                Some(Value::Sorted(set)) => Members::Sorted(set.clone()),
                Some(Value::Set(set)) => Members::Plain(set.clone()),
                Some(Value::String(_) | Value::Hash(_) | Value::List(_) | Value::Stream(_)) => {
                    return Err(Error::WrongType);
                }
            };
            Ok(Some(Source { set, weight }))
        });
        let mut sources = sources.collect::<Result<Vec<_>, _>>()?;
        if *how != Combination::Difference {
            // Use the same order as Redis, so that floating-point sums round identically.
            sources.sort_by_key(|source| source.as_ref().map_or(0, Source::len));
        }
        let aggregate = *aggregate;
        Ok(match how {
            Combination::Union => {
                Box::new(sources.into_iter().flatten().flat_map(Source::members).map(Some))
            }
            Combination::Intersection => {
                let sources: Option<Vec<_>> = sources.into_iter().collect();
                let mut sources = sources.unwrap_or_default().into_iter();
                let smallest = sources.next().into_iter().flat_map(Source::members);
                Box::new(smallest.map(move |(member, score)| {
                    let mut scores = sources.as_slice().iter().map(|source| source.score(&member));
                    let score =
                        scores.try_fold(score, |sum, score| Some(aggregate.combine(sum, score?)));
                    score.map(|score| (member, score))
                }))
            }
            Combination::Difference => {
                let mut sources = sources.into_iter();
                let first = sources.next().flatten().into_iter().flat_map(Source::members);
                let others: Vec<_> = sources.flatten().collect();
                Box::new(first.map(move |(member, score)| {
                    let is_unique = others.iter().all(|source| source.score(&member).is_none());
                    is_unique.then_some((member, score))
                }))
            }
        })
    }
}

/// Aggregates all members step by step, then yields them in score order.
fn sort_by_score(
    mut members: Box<dyn Iterator<Item = Candidate> + Send>,
    aggregate: Aggregate,
) -> impl Iterator<Item = Candidate> + Send {
    let mut result = SortedSet::default();
    let mut walk = None;
    std::iter::from_fn(move || {
        if let Some(walk) = &mut walk {
            return Iterator::next(walk).map(Some);
        }
        match members.next() {
            Some(item) => add(&mut result, item, aggregate),
            None => {
                let all = 0..result.len();
                walk = Some(RankIter::new(std::mem::take(&mut result), all, false));
            }
        }
        Some(None)
    })
}

fn add(result: &mut SortedSet, item: Candidate, aggregate: Aggregate) {
    if let Some((member, score)) = item {
        let old = result.score(&member);
        result.insert(&member, old.map_or(score, |old| aggregate.combine(old, score)));
    }
}

impl Writer<'_> {
    pub(crate) fn sorted_algebra(
        &mut self,
        command: &SortedAlgebraCommand,
    ) -> Result<Reply, Error> {
        let SortedAlgebraCommand::Store { destination, combined } = command else {
            let lazy = self.reader().lazy_sorted_algebra_reply(command);
            return Ok(lazy.expect("only a store is not gathered")?.reply());
        };
        let mut result = SortedSet::default();
        for item in self.reader().sorted_combination(combined)? {
            add(&mut result, item, combined.aggregate);
        }
        let what = match combined.how {
            Combination::Intersection => What::StoreSortedIntersection,
            Combination::Union => What::StoreSortedUnion,
            Combination::Difference => What::StoreSortedDifference,
        };
        Ok(self.store_members(destination, result.len(), result, what))
    }
}
