//! Executes the commands of `command/sorted_sets/sorted_set.rs`.
//!
//! `members.rs` stores the members. Invariant: a command that changes nothing does not copy a
//! sorted set that a snapshot shares.

use bytes::Bytes;
use quorate_base::codec::double;

use super::members::{RankIter, SortedSet};
use crate::command::scan::Page;
use crate::command::sorted_set::{Condition, Query, Side, Span};
use crate::command::{Error, Reply, SortedSetCommand};
use crate::keyspace::What;
use crate::keyspace::answer::LazyReply;
use crate::keyspace::collections::{sample, walk};
use crate::keyspace::records::access::{Change, IfMissing, Reader, Writer};

impl Reader<'_> {
    pub(crate) fn sorted_set(&self, command: &SortedSetCommand) -> Result<Reply, Error> {
        match command {
            SortedSetCommand::Score { key, member } => {
                let set = self.collection::<SortedSet>(key)?;
                Ok(score_or_nil(set.and_then(|set| set.score(member))))
            }
            SortedSetCommand::ScoreEach { key, members } => {
                let set = self.collection::<SortedSet>(key)?;
                let score = |member: &Bytes| set.and_then(|set| set.score(member));
                Ok(Reply::Array(members.iter().map(score).map(score_or_nil).collect()))
            }
            SortedSetCommand::Length { key } => {
                Ok(Reply::count(self.collection::<SortedSet>(key)?.map_or(0, SortedSet::len)))
            }
            SortedSetCommand::Count { key, span } => {
                let set = self.collection::<SortedSet>(key)?;
                Ok(Reply::count(set.map_or(0, |set| set.ranks(span, self.keyspace.level).len())))
            }
            SortedSetCommand::Rank { key, member, is_reversed, with_score } => {
                self.sorted_rank(key, member, *is_reversed, *with_score)
            }
            SortedSetCommand::Random { key, count: None, .. } => {
                let set = self.collection::<SortedSet>(key)?;
                let member = set.and_then(|set| set.at(self.random().below(set.len())));
                Ok(Reply::bulk_or_nil(member.map(|(member, _)| Bytes::copy_from_slice(member))))
            }
            SortedSetCommand::Range { .. }
            | SortedSetCommand::Random { count: Some(_), .. }
            | SortedSetCommand::Scan { .. }
            | SortedSetCommand::Geo(_)
            | SortedSetCommand::Algebra(_) => {
                let lazy = self.lazy_sorted_set_reply(command);
                Ok(lazy.expect("these are gathered, unless they write")?.reply())
            }
            SortedSetCommand::Add { .. }
            | SortedSetCommand::Increment { .. }
            | SortedSetCommand::Remove { .. }
            | SortedSetCommand::RemoveSpan { .. }
            | SortedSetCommand::Pop { .. }
            | SortedSetCommand::PopFirst { .. }
            | SortedSetCommand::StoreRange { .. } => {
                unreachable!("a write does not reach the reader")
            }
        }
    }

    /// Returns a lazy reply if the result of `command` is unbounded.
    pub(crate) fn lazy_sorted_set_reply(
        &self,
        command: &SortedSetCommand,
    ) -> Option<Result<LazyReply, Error>> {
        if let SortedSetCommand::Range { key, query, with_scores } = command {
            Some(
                self.sorted_range(key, query)
                    .map(|walk| members_reply(walk.map(Some), *with_scores)),
            )
        } else if let SortedSetCommand::Random { key, count: Some(count), with_scores } = command {
            Some(self.sorted_sample(key, *count, *with_scores))
        } else if let SortedSetCommand::Scan { key, page } = command {
            Some(self.sorted_scan(key, page))
        } else if let SortedSetCommand::Algebra(command) = command {
            self.lazy_sorted_algebra_reply(command)
        } else if let SortedSetCommand::Geo(command) = command {
            self.lazy_geo_reply(command)
        } else {
            None
        }
    }

    fn sorted_rank(
        &self,
        key: &Bytes,
        member: &Bytes,
        is_reversed: bool,
        with_score: bool,
    ) -> Result<Reply, Error> {
        let set = self.collection::<SortedSet>(key)?;
        let item = set.and_then(|set| {
            let rank = set.rank(member)?;
            let rank = if is_reversed { set.len() - 1 - rank } else { rank };
            Some((Reply::count(rank), Reply::Double(set.score(member)?)))
        });
        Ok(match (item, with_score) {
            (Some((rank, score)), true) => Reply::Array(vec![rank, score]),
            (Some((rank, _)), false) => rank,
            (None, true) => Reply::NilArray,
            (None, false) => Reply::Nil,
        })
    }

    fn sorted_range(&self, key: &Bytes, query: &Query) -> Result<RankIter, Error> {
        let set = self.collection::<SortedSet>(key)?.cloned().unwrap_or_default();
        let ranks = set.query_ranks(query, self.keyspace.level);
        Ok(RankIter::new(set, ranks, query.is_reversed))
    }

    fn sorted_sample(
        &self,
        key: &Bytes,
        count: i64,
        with_scores: bool,
    ) -> Result<LazyReply, Error> {
        let shape = if with_scores { Reply::Pairs } else { Reply::Array };
        let set = self.collection::<SortedSet>(key)?.cloned().unwrap_or_default();
        let random = self.random();
        let len = set.len();
        let wanted = count.unsigned_abs();
        let to_reply = move |pos| {
            let (member, score) = set.at(pos).unzip();
            let score = score.filter(|_| with_scores).map(Reply::Double);
            [member.map(|member| Reply::Bulk(Bytes::copy_from_slice(member))), score]
        };
        Ok(if count < 0 && len > 0 {
            LazyReply::new(shape, sample::repeated(random, len, wanted, to_reply))
        } else {
            LazyReply::new(shape, sample::distinct(random, len, wanted).flat_map(to_reply))
        })
    }

    fn sorted_scan(&self, key: &Bytes, page: &Page) -> Result<LazyReply, Error> {
        let set = self.collection::<SortedSet>(key)?.cloned().unwrap_or_default();
        let len = set.len();
        let pair = move |pos| {
            let (member, score) = set.at(pos)?;
            Some([Bytes::copy_from_slice(member), Bytes::from(double::text(score))])
        };
        Ok(walk::scan_page(page, len, len <= walk::ONE_PAGE_MAX, pair))
    }
}

fn score_or_nil(score: Option<f64>) -> Reply {
    score.map_or(Reply::Nil, Reply::Double)
}

/// Builds a reply of members, optionally with scores. `None` items are skipped.
pub(crate) fn members_reply(
    members: impl Iterator<Item = Option<(Bytes, f64)>> + Send + 'static,
    with_scores: bool,
) -> LazyReply {
    if with_scores {
        let pairs = members.flat_map(|item| match item {
            Some((member, score)) => [Some(Reply::Bulk(member)), Some(Reply::Double(score))],
            None => [None, None],
        });
        return LazyReply::new(Reply::Pairs, pairs);
    }
    let members = members.map(|item| item.map(|(member, _)| Reply::Bulk(member)));
    LazyReply::new(Reply::Array, members)
}

impl Condition {
    /// Returns `true` if the score may change from `old` (`None` for a new member) to `score`.
    fn allows(self, old: Option<f64>, score: f64) -> bool {
        let passes = |old: f64| match self.is_greater {
            Some(true) => score > old || score.is_nan(),
            Some(false) => score < old || score.is_nan(),
            None => true,
        };
        self.is_there.is_none_or(|exists| exists == old.is_some()) && old.is_none_or(passes)
    }
}

impl Writer<'_> {
    pub(crate) fn sorted_set(&mut self, command: &SortedSetCommand) -> Result<Reply, Error> {
        match command {
            SortedSetCommand::Add { key, members, condition, count_changed } => {
                let (added, changed) = self.sorted_add(key, members, *condition)?;
                Ok(Reply::count(if *count_changed { added + changed } else { added }))
            }
            SortedSetCommand::Increment { key, member, increment, condition } => {
                self.sorted_increment(key, member, *increment, *condition)
            }
            SortedSetCommand::Remove { key, members } => self.sorted_remove(key, members),
            SortedSetCommand::RemoveSpan { key, span } => self.sorted_remove_span(key, span),
            SortedSetCommand::Pop { key, side, count } => {
                let popped = self.sorted_pop(key, *side, count.unwrap_or(1))?;
                let words = popped.into_iter().flat_map(|(member, score)| pair(member, score));
                let shape = if count.is_some() { Reply::Pairs } else { Reply::Array };
                Ok(shape(words.collect()))
            }
            SortedSetCommand::PopFirst { keys, side, count } => {
                Ok(self.sorted_pop_first(keys, *side, Some(*count))?.unwrap_or(Reply::NilArray))
            }
            SortedSetCommand::StoreRange { destination, source, query } => {
                let mut part = SortedSet::default();
                for (member, score) in self.reader().sorted_range(source, query)? {
                    part.insert(&member, score);
                }
                Ok(self.store_members(destination, part.len(), part, What::StoreRange))
            }
            SortedSetCommand::Algebra(command) => self.sorted_algebra(command),
            SortedSetCommand::Geo(command) => self.geo(command),
            SortedSetCommand::Score { .. }
            | SortedSetCommand::ScoreEach { .. }
            | SortedSetCommand::Length { .. }
            | SortedSetCommand::Count { .. }
            | SortedSetCommand::Rank { .. }
            | SortedSetCommand::Range { .. }
            | SortedSetCommand::Random { .. }
            | SortedSetCommand::Scan { .. } => self.reader().sorted_set(command),
        }
    }

    /// Sets the scores of `members`. Returns how many were added and how many were updated.
    pub(crate) fn sorted_add(
        &mut self,
        key: &Bytes,
        members: &[(f64, Bytes)],
        condition: Condition,
    ) -> Result<(usize, usize), Error> {
        let existing = self.reader().collection::<SortedSet>(key)?;
        if members.iter().any(|(score, _)| score.is_nan()) {
            return Err(not_a_number());
        }
        let old = |member: &Bytes| existing.and_then(|set| set.score(member));
        let allowed =
            members.iter().filter(|(score, member)| condition.allows(old(member), *score));
        let mut written = Vec::new();
        if !self.can_skip_stakes() {
            let is_new = |(_, member): &(f64, Bytes)| (member.clone(), old(member).is_none());
            written.extend(allowed.clone().map(is_new));
        }
        let mut added = 0;
        let mut changed = 0;
        let mut rescored = allowed.filter(|(score, member)| old(member) != Some(*score)).peekable();
        if rescored.peek().is_some() {
            if self.keyspace.bound.touched.is_some() {
                let rescored: Vec<_> = rescored.collect();
                rescored.iter().for_each(|(_, member)| self.touch_bound(key, Some(member)));
            }
            self.edit(key, IfMissing::Create, Some(What::AddScored), |set: &mut SortedSet| {
                for (score, member) in members {
                    if condition == Condition::default()
                        || condition.allows(set.score(member), *score)
                    {
                        match set.insert(member, *score) {
                            None => added += 1,
                            Some(old) => changed += usize::from(old != *score),
                        }
                    }
                }
                Ok(((), Change::Changed))
            })?;
        }
        for (member, is_new) in written {
            self.bind_member(key, &member, is_new);
        }
        Ok((added, changed))
    }

    fn sorted_increment(
        &mut self,
        key: &Bytes,
        member: &Bytes,
        increment: f64,
        condition: Condition,
    ) -> Result<Reply, Error> {
        let existing = self.reader().collection::<SortedSet>(key)?;
        let old = existing.and_then(|set| set.score(member));
        let sum = old.map_or(increment, |old| old + increment);
        if !condition.allows(old, sum) {
            return Ok(Reply::Nil);
        }
        if sum.is_nan() {
            return Err(not_a_number());
        }
        if old != Some(sum) {
            let what = Some(What::IncrementScore);
            self.edit(key, IfMissing::Create, what, |set: &mut SortedSet| {
                set.insert(member, sum);
                Ok(((), Change::Changed))
            })?;
            self.touch_bound(key, Some(member));
        }
        self.bind_member(key, member, old.is_none());
        Ok(Reply::Double(sum))
    }

    fn sorted_remove(&mut self, key: &Bytes, members: &[Bytes]) -> Result<Reply, Error> {
        let existing = self.reader().collection::<SortedSet>(key)?;
        if !existing.is_some_and(|set| members.iter().any(|member| set.score(member).is_some())) {
            return Ok(Reply::Integer(0));
        }
        let what = Some(What::RemoveScored);
        let removed = self.edit(key, IfMissing::Skip, what, |set: &mut SortedSet| {
            let removed = members.iter().filter(|member| set.remove(member).is_some()).count();
            Ok((removed, Change::Changed))
        })?;
        members.iter().for_each(|member| self.unbind(key, member));
        Ok(Reply::count(removed.unwrap_or(0)))
    }

    fn sorted_remove_span(&mut self, key: &Bytes, span: &Span) -> Result<Reply, Error> {
        let what = match span {
            Span::Ranks(..) => What::RemoveRanks,
            Span::Scores(..) => What::RemoveScores,
            Span::Members(..) => What::RemoveNames,
        };
        let set = self.reader().collection::<SortedSet>(key)?;
        let ranks = set.map_or(0..0, |set| set.ranks(span, self.keyspace.level));
        Ok(Reply::count(self.sorted_take(key, ranks, what)?.len()))
    }

    /// Removes and returns the members at `ranks`, in ascending order.
    fn sorted_take(
        &mut self,
        key: &Bytes,
        ranks: std::ops::Range<usize>,
        what: What,
    ) -> Result<Vec<(Bytes, f64)>, Error> {
        let Some(set) = self.reader().collection::<SortedSet>(key)?.filter(|_| !ranks.is_empty())
        else {
            return Ok(Vec::new());
        };
        if ranks.len() == set.len() {
            let all = RankIter::new(set.clone(), ranks, false).collect();
            self.notify(key, what);
            self.delete(key);
            return Ok(all);
        }
        let popped = self.edit(key, IfMissing::Skip, Some(what), |set: &mut SortedSet| {
            let first = ranks.start;
            Ok((ranks.filter_map(|_| set.remove_rank(first)).collect::<Vec<_>>(), Change::Changed))
        })?;
        let popped = popped.unwrap_or_default();
        popped.iter().for_each(|(member, _)| self.unbind(key, member));
        Ok(popped)
    }

    /// Pops up to `count` members from one end, outermost first.
    fn sorted_pop(
        &mut self,
        key: &Bytes,
        side: Side,
        count: u64,
    ) -> Result<Vec<(Bytes, f64)>, Error> {
        let len = self.reader().collection::<SortedSet>(key)?.map_or(0, SortedSet::len);
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(len);
        match side {
            Side::Lowest => self.sorted_take(key, 0..count, What::PopLowest),
            Side::Highest => {
                let mut popped = self.sorted_take(key, len - count..len, What::PopHighest)?;
                popped.reverse();
                Ok(popped)
            }
        }
    }

    /// Pops from the first existing sorted set. Returns its key and the members, as nested pairs if
    /// `count` is given.
    pub(crate) fn sorted_pop_first(
        &mut self,
        keys: &[Bytes],
        side: Side,
        count: Option<u64>,
    ) -> Result<Option<Reply>, Error> {
        for key in keys {
            if self.reader().collection::<SortedSet>(key)?.is_some() {
                let popped = self.sorted_pop(key, side, count.unwrap_or(1))?;
                let pairs = popped.into_iter().map(|(member, score)| pair(member, score));
                let key = Reply::Bulk(key.clone());
                return Ok(Some(Reply::Array(match count {
                    Some(_) => {
                        vec![
                            key,
                            Reply::Array(pairs.map(|pair| Reply::Array(pair.into())).collect()),
                        ]
                    }
                    None => std::iter::once(key).chain(pairs.flatten()).collect(),
                })));
            }
        }
        Ok(None)
    }
}

fn pair(member: Bytes, score: f64) -> [Reply; 2] {
    [Reply::Bulk(member), Reply::Double(score)]
}

const fn not_a_number() -> Error {
    Error::text("ERR resulting score is not a number (NaN)")
}
