//! A counted B+ tree: finds an item by its rank, or by a predicate that partitions the items.
//!
//! A snapshot shares each subtree until it is written. The caller defines the order. Invariants: no
//! branch is empty; all leaves have the same depth; each branch stores the count and the first item
//! of its subtree.

use std::sync::Arc;

/// How many items a leaf has at most. A larger one makes each change dearer, a smaller one the way to it longer.
const LEAF: usize = 256;

/// How many branches a fork has at most.
const FORK: usize = 64;

/// Items in a row, each at a rank.
#[derive(Clone, Debug)]
pub(crate) enum Ranks<T> {
    Leaf(Vec<T>),
    Fork(Vec<Branch<T>>),
}

/// A part of the row.
#[derive(Clone, Debug)]
pub(crate) struct Branch<T> {
    first: T,
    len: usize,
    part: Arc<Ranks<T>>,
}

impl<T> Default for Ranks<T> {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

impl<T: Copy> Branch<T> {
    fn new(part: Ranks<T>) -> Option<Self> {
        Some(Self { first: part.first()?, len: part.len(), part: Arc::new(part) })
    }
}

impl<T: Copy> Ranks<T> {
    /// How many items there are.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Fork(branches) => branches.iter().map(|branch| branch.len).sum(),
        }
    }

    fn first(&self) -> Option<T> {
        match self {
            Self::Leaf(items) => items.first().copied(),
            Self::Fork(branches) => branches.first().map(|branch| branch.first),
        }
    }

    /// How many items come before a point of the row; `is_before` tells it of each. Cost: O(log n) questions.
    pub(crate) fn count_before(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let (mut part, mut passed) = (self, 0);
        loop {
            match part {
                Self::Leaf(items) => return passed + items.partition_point(&is_before),
                Self::Fork(branches) => {
                    let begun = branches.partition_point(|branch| is_before(&branch.first));
                    let Some((last, all)) = branches.get(..begun).and_then(<[_]>::split_last)
                    else {
                        return passed;
                    };
                    passed += all.iter().map(|branch| branch.len).sum::<usize>();
                    part = &last.part;
                }
            }
        }
    }

    /// The leaf with the item at `rank`, and the item's place in it.
    pub(crate) fn leaf(&self, mut rank: usize) -> Option<(&[T], usize)> {
        let mut part = self;
        loop {
            match part {
                Self::Leaf(items) => return (rank < items.len()).then_some((items, rank)),
                Self::Fork(branches) => {
                    let (number, within) = spot(branches, rank, 0)?;
                    (part, rank) = (&branches.get(number)?.part, within);
                }
            }
        }
    }

    /// The items from `rank` on.
    pub(crate) fn iter_from(&self, mut rank: usize) -> impl Iterator<Item = T> {
        let mut rest = &[][..];
        std::iter::from_fn(move || {
            if rest.is_empty() {
                let (leaf, place) = self.leaf(rank)?;
                rest = leaf.get(place..)?;
                rank += rest.len();
            }
            let (first, behind) = rest.split_first()?;
            rest = behind;
            Some(*first)
        })
    }

    /// Puts an item before the one at `rank`, or behind all others. Cost: O(log n).
    pub(crate) fn insert(&mut self, rank: usize, item: T) {
        if let Some(behind) = self.insert_within(rank, item) {
            let before = std::mem::take(self);
            *self = Self::Fork([before, behind].into_iter().filter_map(Branch::new).collect());
        }
    }

    /// The same; gives the part behind if this one had to be divided.
    fn insert_within(&mut self, rank: usize, item: T) -> Option<Self> {
        match self {
            Self::Leaf(items) if items.len() < LEAF => {
                make_space(items, LEAF);
                items.insert(rank.min(items.len()), item);
                None
            }
            Self::Leaf(items) => {
                // Inserts in ascending order leave full leaves behind.
                let half = if rank >= LEAF { LEAF } else { LEAF / 2 };
                let mut behind = Self::Leaf(items.split_off(half));
                let (part, rank) =
                    if rank < half { (self, rank) } else { (&mut behind, rank - half) };
                part.insert_within(rank, item);
                Some(behind)
            }
            Self::Fork(branches) => {
                let last = branches.len().saturating_sub(1);
                let (number, within) = spot(branches, rank, 1).unwrap_or((last, usize::MAX));
                let branch = branches.get_mut(number)?;
                let part = Arc::make_mut(&mut branch.part);
                let behind = part.insert_within(within, item).and_then(Branch::new);
                branch.first = part.first()?;
                branch.len = branch.len + 1 - behind.as_ref().map_or(0, |behind| behind.len);
                let behind = behind?;
                make_space(branches, FORK + 1);
                branches.insert(number + 1, behind);
                let half = if number == last { FORK } else { FORK / 2 };
                (branches.len() > FORK).then(|| Self::Fork(branches.split_off(half)))
            }
        }
    }

    /// Takes the item at `rank` out. Cost: O(log n).
    pub(crate) fn remove(&mut self, rank: usize) -> Option<T> {
        let item = self.remove_within(rank)?;
        while let Self::Fork(branches) = self
            && branches.len() < 2
        {
            let only = branches.pop().map(|branch| Arc::unwrap_or_clone(branch.part));
            *self = only.unwrap_or_default();
        }
        Some(item)
    }

    fn remove_within(&mut self, rank: usize) -> Option<T> {
        let branches = match self {
            Self::Leaf(items) => return (rank < items.len()).then(|| items.remove(rank)),
            Self::Fork(branches) => branches,
        };
        let (number, within) = spot(branches, rank, 0)?;
        let branch = branches.get_mut(number)?;
        let part = Arc::make_mut(&mut branch.part);
        let item = part.remove_within(within)?;
        branch.len -= 1;
        match part.first() {
            Some(first) => {
                branch.first = first;
                unite(branches, number);
            }
            None => drop(branches.remove(number)),
        }
        Some(item)
    }

    /// Puts an item in place of the one at `rank`.
    pub(crate) fn replace(&mut self, rank: usize, item: T) {
        match self {
            Self::Leaf(items) => {
                if let Some(there) = items.get_mut(rank) {
                    *there = item;
                }
            }
            Self::Fork(branches) => {
                if let Some((number, within)) = spot(branches, rank, 0)
                    && let Some(branch) = branches.get_mut(number)
                {
                    Arc::make_mut(&mut branch.part).replace(within, item);
                    if within == 0 {
                        branch.first = item;
                    }
                }
            }
        }
    }

    /// How full it is, in parts of 64.
    fn fill(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len() * 64 / LEAF,
            Self::Fork(branches) => branches.len() * 64 / FORK,
        }
    }

    /// Takes all that stands behind it.
    fn append(&mut self, behind: Self) {
        match (self, behind) {
            (Self::Leaf(items), Self::Leaf(mut more)) => {
                items.reserve_exact(more.len());
                items.append(&mut more);
            }
            (Self::Fork(branches), Self::Fork(mut more)) => branches.append(&mut more),
            _ => unreachable!("neighbours are equally deep"),
        }
    }
}

/// The branch with a rank, and the rank within it. With an `end` of 1, the rank behind the last item of a branch is in it too.
fn spot<T>(branches: &[Branch<T>], mut rank: usize, end: usize) -> Option<(usize, usize)> {
    branches.iter().enumerate().find_map(|(number, branch)| {
        if rank < branch.len + end {
            return Some((number, rank));
        }
        rank -= branch.len;
        None
    })
}

/// Unites a branch that has become small with a neighbour, if there is space for both.
fn unite<T: Copy>(branches: &mut Vec<Branch<T>>, number: usize) {
    let fill = |number: usize| branches.get(number).map(|branch| branch.part.fill());
    if fill(number).is_none_or(|fill| fill >= 16) {
        return;
    }
    let pairs = [Some(number), number.checked_sub(1)].into_iter().flatten();
    let fits = |one: &usize| fill(*one).zip(fill(*one + 1)).is_some_and(|(a, b)| a + b <= 48);
    let Some(one) = pairs.into_iter().find(fits) else { return };
    let behind = branches.remove(one + 1);
    if let Some(branch) = branches.get_mut(one) {
        branch.len += behind.len;
        Arc::make_mut(&mut branch.part).append(Arc::unwrap_or_clone(behind.part));
    }
}

/// Makes space for one more, and for no more than there may be.
fn make_space<T>(items: &mut Vec<T>, most: usize) {
    let len = items.len();
    if len == items.capacity() {
        items.reserve_exact((len / 2).min(most.saturating_sub(len)).max(1));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// One kind of change, many times.
    #[derive(Clone, Debug)]
    enum Step {
        /// Puts items, one behind the other or each before the one before it.
        Insert(prop::sample::Index, u16, bool),
        Remove(prop::sample::Index, u16),
        Replace(prop::sample::Index),
        Share,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let index = any::<prop::sample::Index>;
        let count = || prop_oneof![0..12_u16, 0..6000_u16];
        let step = prop_oneof![
            4 => (index(), count(), any::<bool>())
                .prop_map(|(place, count, is_up)| Step::Insert(place, count, is_up)),
            3 => (index(), count()).prop_map(|(place, count)| Step::Remove(place, count)),
            2 => index().prop_map(Step::Replace),
            1 => Just(Step::Share),
        ];
        prop::collection::vec(step, 1..25)
    }

    /// Checks the invariants of a part; gives its depth.
    fn check_part(part: &Ranks<u32>, is_root: bool) -> usize {
        let branches = match part {
            Ranks::Leaf(items) => {
                assert!(items.len() <= LEAF && items.capacity() <= LEAF);
                return 0;
            }
            Ranks::Fork(branches) => branches,
        };
        assert!(branches.len() <= FORK && branches.len() > usize::from(is_root));
        let depths = branches.iter().map(|branch| {
            assert!(branch.len > 0 && branch.len == branch.part.len());
            assert_eq!(Some(branch.first), branch.part.first());
            check_part(&branch.part, false)
        });
        let depths: Vec<_> = depths.collect();
        assert!(depths.iter().all(|depth| *depth == depths[0]));
        depths[0] + 1
    }

    fn check(ranks: &Ranks<u32>, model: &[u32]) {
        check_part(ranks, true);
        assert_eq!(ranks.len(), model.len());
        let mut rank = 0;
        while let Some((items, place)) = ranks.leaf(rank) {
            assert_eq!((place, items), (0, &model[rank..rank + items.len()]));
            assert_eq!(ranks.leaf(rank + items.len() - 1), Some((items, items.len() - 1)));
            rank += items.len();
        }
        assert_eq!(rank, model.len());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn ranks_are_a_vector_and_what_shares_them_stays(steps in steps()) {
            let (mut ranks, mut model) = (Ranks::default(), Vec::new());
            let mut shared = Vec::new();
            let mut next = 0_u32;
            for step in steps {
                match step {
                    Step::Insert(place, count, is_up) => {
                        let mut place = place.index(model.len() + 1);
                        for _ in 0..count {
                            next += 1;
                            ranks.insert(place, next);
                            model.insert(place, next);
                            place += usize::from(is_up);
                        }
                    }
                    Step::Remove(place, count) => for _ in 0..count {
                        let place = place.index(model.len() + 1);
                        let removed = (place < model.len()).then(|| model.remove(place));
                        prop_assert_eq!(ranks.remove(place), removed);
                    },
                    Step::Replace(place) => {
                        let place = place.index(model.len() + 1);
                        next += 1;
                        ranks.replace(place, next);
                        if let Some(there) = model.get_mut(place) {
                            *there = next;
                        }
                    }
                    Step::Share => shared.push((ranks.clone(), model.clone())),
                }
                check(&ranks, &model);
            }
            for (ranks, model) in shared {
                check(&ranks, &model);
            }
        }
    }

    #[test]
    fn a_point_in_a_sorted_row_is_found_and_a_change_copies_one_way_to_a_leaf() {
        let mut ranks = Ranks::default();
        for number in 0..100_000_u32 {
            ranks.insert(usize::MAX, number * 2);
        }
        assert_eq!(check_part(&ranks, true), 2);
        for number in (0..200_000_u32).step_by(173) {
            let before = usize::try_from(number.div_ceil(2)).unwrap();
            assert_eq!(ranks.count_before(|item| *item < number), before);
        }
        assert_eq!(ranks.count_before(|_| true), 100_000);
        assert_eq!(ranks.count_before(|_| false), 0);
        let whole = ranks.clone();
        assert_eq!(ranks.remove(50_000), Some(100_000));
        let copied = |part: &Ranks<u32>, old: &Ranks<u32>| match (part, old) {
            (Ranks::Fork(new), Ranks::Fork(old)) => {
                let is_old =
                    |new: &&Branch<u32>| old.iter().any(|old| Arc::ptr_eq(&old.part, &new.part));
                new.iter().filter(|new| !is_old(new)).count()
            }
            _ => panic!("so many items do not fit into a leaf"),
        };
        assert_eq!(copied(&ranks, &whole), 1);
    }
}
