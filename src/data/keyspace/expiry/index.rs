//! The keys of a database in the order in which they expire.
//!
//! A fork shares the index, and a change copies only one path of its tree. Invariant: a deadline
//! and a key are listed together at most once.

use quorate_base::time::Timestamp;

use super::deadline::{Clocks, Deadline};
use crate::keyspace::collections::rank_tree::RankTree;
use crate::keyspace::collections::text::Text;

/// Keys by time, and then by name.
type Tree = RankTree<(Timestamp, Text)>;

/// The kind of deadline in each tree.
const KINDS: [fn(Timestamp) -> Deadline; 2] = [Deadline::Steady, Deadline::Unix];

/// One tree for each of [`KINDS`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Deadlines([Tree; 2]);

impl Deadlines {
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(Tree::len).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.first().next().is_none()
    }

    pub(crate) fn insert(&mut self, deadline: Deadline, key: Text) {
        let (tree, at, rank) = self.locate(deadline, &key);
        tree.insert(rank, (at, key));
    }

    /// Removes a key if it is listed with `deadline`, and returns its stored name.
    pub(crate) fn remove(&mut self, deadline: Deadline, key: &[u8]) -> Option<Text> {
        let (tree, at, rank) = self.locate(deadline, key);
        tree.items_from(rank).next().filter(|(time, name)| *time == at && **name == *key)?;
        tree.remove(rank).map(|(_, name)| name)
    }

    fn locate(&mut self, deadline: Deadline, key: &[u8]) -> (&mut Tree, Timestamp, usize) {
        let (tree, at) = match deadline {
            Deadline::Steady(at) => (&mut self.0[0], at),
            Deadline::Unix(at) => (&mut self.0[1], at),
        };
        let rank = tree.count_before(|(time, name)| *time < at || *time == at && **name < *key);
        (tree, at, rank)
    }

    /// Returns the earliest deadline of each kind, with its key.
    pub(crate) fn first(&self) -> impl Iterator<Item = (Deadline, &Text)> {
        self.trees().filter_map(|(tree, kind)| tree.first().map(|(at, key)| (kind(*at), key)))
    }

    /// Returns the keys with monotonic deadlines and those with Unix deadlines, earliest first.
    pub(crate) fn by_kind(&self) -> [impl Iterator<Item = (Deadline, &Text)>; 2] {
        [0, 1].map(|kind| self.0[kind].items_from(0).map(move |(at, key)| (KINDS[kind](*at), key)))
    }

    /// Returns the number of deadlines that have passed. Cost: O(log n).
    pub(crate) fn passed_count(&self, clocks: Clocks) -> usize {
        let trees = self.trees();
        trees.map(|(tree, kind)| tree.count_before(|(at, _)| clocks.has_passed(kind(*at)))).sum()
    }

    /// Returns the keys whose deadlines have passed.
    pub(crate) fn passed(&self, clocks: Clocks) -> impl Iterator<Item = &Text> {
        let has_passed = move |(deadline, _): &(Deadline, &Text)| clocks.has_passed(*deadline);
        let passed = self.by_kind().into_iter().flat_map(move |kind| kind.take_while(has_passed));
        passed.map(|(_, key)| key)
    }

    fn trees(&self) -> impl Iterator<Item = (&Tree, fn(Timestamp) -> Deadline)> {
        self.0.iter().zip(KINDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_after_a_fork_copies_only_a_few_keys() {
        let at = |number: u64| Deadline::Steady(Timestamp::from_millis(number * 7919 % 1000));
        let key = |number: u64| Text::from(number.to_string().as_bytes());
        let mut index = Deadlines::default();
        (0..20_000).for_each(|number| index.insert(at(number), key(number)));
        let mut fork = index.clone();
        assert_eq!(fork.remove(at(77), &key(77)), Some(key(77)));
        fork.insert(at(77), key(77));
        let [original, _] = index.by_kind();
        let [changed, _] = fork.by_kind();
        let pairs: Vec<_> = original.zip(changed).collect();
        assert!(pairs.is_sorted() && pairs.iter().all(|(one, other)| one == other));
        let copied = pairs.iter().filter(|(one, other)| !std::ptr::eq(one.1, other.1)).count();
        assert!(pairs.len() == 20_000 && (1..=512).contains(&copied), "{copied}");
    }
}
