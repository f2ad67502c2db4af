//! Computes the intersection, union and difference of sets.
//!
//! Invariant: the type of every key is checked before anything is returned.

use bytes::Bytes;

use crate::command::set_algebra::{AlgebraCommand, Combination};
use crate::command::{Error, Reply};
use crate::keyspace::What;
use crate::keyspace::answer::LazyReply;
use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::records::value::Set;

/// The input sets of a command, with `None` for a missing key.
type Sets = Vec<Option<Set>>;

impl Reader<'_> {
    pub(crate) fn set_algebra(&self, command: &AlgebraCommand) -> Result<Reply, Error> {
        let lazy = self.lazy_algebra_reply(command);
        Ok(lazy.expect("a write does not reach the reader")?.reply())
    }

    /// Returns a lazy reply, or `None` if `command` stores its result.
    pub(crate) fn lazy_algebra_reply(
        &self,
        command: &AlgebraCommand,
    ) -> Option<Result<LazyReply, Error>> {
        Some(match command {
            AlgebraCommand::Combine { how: Combination::Intersection, keys } => {
                self.intersection(keys, Reply::Set, usize::MAX)
            }
            AlgebraCommand::Combine { how, keys } => self.combination(*how, keys),
            AlgebraCommand::CountIntersection { keys, limit } => {
                let limit = limit.and_then(|limit| usize::try_from(limit).ok());
                let count = |members: Vec<Reply>| Reply::count(members.len());
                self.intersection(keys, count, limit.unwrap_or(usize::MAX))
            }
            AlgebraCommand::Store { .. } => return None,
        })
    }

    fn sets(&self, keys: &[Bytes]) -> Result<Sets, Error> {
        keys.iter().map(|key| Ok(self.collection::<Set>(key)?.cloned())).collect()
    }

    fn intersection(
        &self,
        keys: &[Bytes],
        finish: fn(Vec<Reply>) -> Reply,
        limit: usize,
    ) -> Result<LazyReply, Error> {
        let mut remaining = limit;
        let members = candidates(Combination::Intersection, self.sets(keys)?);
        let members = members.map_while(move |member| {
            let is_done = remaining == 0;
            remaining = remaining.saturating_sub(usize::from(member.is_some()));
            (!is_done).then(|| member.map(Reply::Bulk))
        });
        Ok(LazyReply::new(finish, members).with_weight(keys.len()))
    }

    fn combination(&self, how: Combination, keys: &[Bytes]) -> Result<LazyReply, Error> {
        let mut members = candidates(how, self.sets(keys)?);
        let mut result = Set::default();
        let mut positions = 0..;
        // Build the whole set before replying, because its order depends on all members.
        let members = std::iter::from_fn(move || match members.next() {
            Some(member) => {
                if let Some(member) = member {
                    result.insert(&member);
                }
                Some(None)
            }
            None => result.at(positions.next()?).map(|member| Some(Reply::Bulk(member))),
        });
        let weight = if how == Combination::Union { 1 } else { keys.len() };
        Ok(LazyReply::new(Reply::Set, members).with_weight(weight))
    }
}

impl Writer<'_> {
    pub(crate) fn set_algebra(&mut self, command: &AlgebraCommand) -> Result<Reply, Error> {
        let AlgebraCommand::Store { how, destination, keys } = command else {
            return self.reader().set_algebra(command);
        };
        let mut combined = Set::default();
        for member in candidates(*how, self.reader().sets(keys)?).flatten() {
            combined.insert(&member);
        }
        let what = match how {
            Combination::Intersection => What::StoreIntersection,
            Combination::Union => What::StoreUnion,
            Combination::Difference => What::StoreDifference,
        };
        Ok(self.store_members(destination, combined.len(), combined, what))
    }
}

/// Yields each visited member, or `None` if it is not in the result. An intersection follows the
/// order of the smallest set, and a union may yield duplicates.
fn candidates(how: Combination, sets: Sets) -> Box<dyn Iterator<Item = Option<Bytes>> + Send> {
    match how {
        Combination::Union => Box::new(sets.into_iter().flatten().flat_map(members).map(Some)),
        Combination::Intersection => {
            let sets: Option<Vec<_>> = sets.into_iter().collect();
            let mut sets = sets.unwrap_or_default();
            sets.sort_by_key(Set::len);
            let mut sets = sets.into_iter();
            let smallest = sets.next().unwrap_or_default();
            let in_all =
                move |member: &Bytes| sets.as_slice().iter().all(|set| set.contains(member));
            Box::new(members(smallest).map(move |member| Some(member).filter(&in_all)))
        }
        Combination::Difference => {
            let mut sets = sets.into_iter();
            let first = sets.next().flatten().unwrap_or_default();
            let others: Vec<_> = sets.flatten().collect();
            let in_none = move |member: &Bytes| !others.iter().any(|set| set.contains(member));
            Box::new(members(first).map(move |member| Some(member).filter(&in_none)))
        }
    }
}

fn members(set: Set) -> impl Iterator<Item = Bytes> + Send {
    (0..set.len()).map_while(move |pos| set.at(pos))
}
