//! A counted B+ tree: finds an item by its rank, or by a predicate that partitions the items.
//!
//! A snapshot shares each subtree until it is written. The caller defines the order. Invariants: no
//! branch is empty; all leaves have the same depth; each branch stores the count and the first item
//! of its subtree.

use triomphe::Arc;

use super::capacity::reserve_one;

/// Maximum items per leaf. Trades the cost of a change against the depth of the tree.
const LEAF_MAX: usize = 256;

const FANOUT: usize = 64;

/// A sequence of items, indexed by rank.
#[derive(Clone, Debug)]
pub(crate) enum RankTree<T> {
    Leaf(Vec<T>),
    Inner(Vec<Branch<T>>),
}

#[derive(Clone, Debug)]
pub(crate) struct Branch<T> {
    first: T,
    len: usize,
    node: Arc<RankTree<T>>,
}

impl<T> Default for RankTree<T> {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

impl<T: Clone> Branch<T> {
    fn new(node: RankTree<T>) -> Option<Self> {
        Some(Self { first: node.first()?.clone(), len: node.len(), node: Arc::new(node) })
    }
}

impl<T: Clone> RankTree<T> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Inner(branches) => branches.iter().map(|branch| branch.len).sum(),
        }
    }

    pub(crate) fn first(&self) -> Option<&T> {
        match self {
            Self::Leaf(items) => items.first(),
            Self::Inner(branches) => branches.first().map(|branch| &branch.first),
        }
    }

    /// Returns the number of leading items for which `is_before` holds. Cost: O(log n) calls.
    pub(crate) fn count_before(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let mut node = self;
        let mut skipped = 0;
        loop {
            match node {
                Self::Leaf(items) => return skipped + items.partition_point(&is_before),
                Self::Inner(branches) => {
                    let split = branches.partition_point(|branch| is_before(&branch.first));
                    let Some((last, preceding)) = branches.get(..split).and_then(<[_]>::split_last)
                    else {
                        return skipped;
                    };
                    skipped += preceding.iter().map(|branch| branch.len).sum::<usize>();
                    node = &last.node;
                }
            }
        }
    }

    /// Returns the leaf that holds `rank`, and the item's offset in it.
    pub(crate) fn leaf(&self, mut rank: usize) -> Option<(&[T], usize)> {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(items) => return (rank < items.len()).then_some((items, rank)),
                Self::Inner(branches) => {
                    let (number, offset) = locate(branches, rank, 0)?;
                    (node, rank) = (&branches.get(number)?.node, offset);
                }
            }
        }
    }

    pub(crate) fn iter_from(&self, rank: usize) -> impl Iterator<Item = T> {
        self.items_from(rank).cloned()
    }

    pub(crate) fn items_from(&self, mut rank: usize) -> impl Iterator<Item = &T> {
        let mut rest = &[][..];
        std::iter::from_fn(move || {
            if rest.is_empty() {
                let (leaf, pos) = self.leaf(rank)?;
                rest = leaf.get(pos..)?;
                rank += rest.len();
            }
            let (first, tail) = rest.split_first()?;
            rest = tail;
            Some(first)
        })
    }

    /// Inserts an item at `rank`, or at the end if out of range. Cost: O(log n).
    pub(crate) fn insert(&mut self, rank: usize, item: T) {
        if let Some(right) = self.insert_within(rank, item) {
            let left = std::mem::take(self);
            *self = Self::Inner([left, right].into_iter().filter_map(Branch::new).collect());
        }
    }

    /// Inserts into this subtree. Returns the new right sibling if the node had to be split.
    fn insert_within(&mut self, rank: usize, item: T) -> Option<Self> {
        match self {
            Self::Leaf(items) if items.len() < LEAF_MAX => {
                reserve_one(items, LEAF_MAX);
                items.insert(rank.min(items.len()), item);
                None
            }
            Self::Leaf(items) => {
                // Split at the end when appending, so that ascending inserts leave full leaves.
                let half = if rank >= LEAF_MAX { LEAF_MAX } else { LEAF_MAX / 2 };
                let mut right = Self::Leaf(items.split_off(half));
                items.shrink_to_fit();
                let (node, rank) =
                    if rank < half { (self, rank) } else { (&mut right, rank - half) };
                node.insert_within(rank, item);
                Some(right)
            }
            Self::Inner(branches) => {
                let last = branches.len().saturating_sub(1);
                let (number, offset) = locate(branches, rank, 1).unwrap_or((last, usize::MAX));
                let branch = branches.get_mut(number)?;
                let node = Arc::make_mut(&mut branch.node);
                let right = node.insert_within(offset, item).and_then(Branch::new);
                branch.first = node.first()?.clone();
                branch.len = branch.len + 1 - right.as_ref().map_or(0, |right| right.len);
                let right = right?;
                reserve_one(branches, FANOUT + 1);
                branches.insert(number + 1, right);
                let half = if number == last { FANOUT } else { FANOUT / 2 };
                (branches.len() > FANOUT).then(|| Self::Inner(branches.split_off(half)))
            }
        }
    }

    /// Removes and returns the item at `rank`. Cost: O(log n).
    pub(crate) fn remove(&mut self, rank: usize) -> Option<T> {
        let item = self.remove_within(rank)?;
        while let Self::Inner(branches) = self
            && branches.len() < 2
        {
            let only = branches.pop().map(|branch| Arc::unwrap_or_clone(branch.node));
            *self = only.unwrap_or_default();
        }
        Some(item)
    }

    fn remove_within(&mut self, rank: usize) -> Option<T> {
        let branches = match self {
            Self::Leaf(items) => return (rank < items.len()).then(|| items.remove(rank)),
            Self::Inner(branches) => branches,
        };
        let (number, offset) = locate(branches, rank, 0)?;
        let branch = branches.get_mut(number)?;
        let node = Arc::make_mut(&mut branch.node);
        let item = node.remove_within(offset)?;
        branch.len -= 1;
        match node.first() {
            Some(first) => {
                branch.first = first.clone();
                merge_if_small(branches, number);
            }
            None => drop(branches.remove(number)),
        }
        Some(item)
    }

    pub(crate) fn replace(&mut self, rank: usize, item: T) {
        match self {
            Self::Leaf(items) => {
                if let Some(slot) = items.get_mut(rank) {
                    *slot = item;
                }
            }
            Self::Inner(branches) => {
                if let Some((number, offset)) = locate(branches, rank, 0)
                    && let Some(branch) = branches.get_mut(number)
                {
                    if offset == 0 {
                        branch.first = item.clone();
                    }
                    Arc::make_mut(&mut branch.node).replace(offset, item);
                }
            }
        }
    }

    /// Returns the node's occupancy, from 0 to 64.
    fn occupancy(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len() * 64 / LEAF_MAX,
            Self::Inner(branches) => branches.len() * 64 / FANOUT,
        }
    }

    fn append(&mut self, right: Self) {
        match (self, right) {
            (Self::Leaf(items), Self::Leaf(mut more)) => {
                items.reserve_exact(more.len());
                items.append(&mut more);
            }
            (Self::Inner(branches), Self::Inner(mut more)) => branches.append(&mut more),
            _ => unreachable!("neighbours are equally deep"),
        }
    }
}

/// Returns the branch that holds `rank`, and the offset in it. With `end` set to 1, the rank just
/// past a branch's last item also belongs to that branch.
fn locate<T>(branches: &[Branch<T>], mut rank: usize, end: usize) -> Option<(usize, usize)> {
    branches.iter().enumerate().find_map(|(number, branch)| {
        if rank < branch.len + end {
            return Some((number, rank));
        }
        rank -= branch.len;
        None
    })
}

/// Merges a branch below 1/4 occupancy with a neighbour, if together they fill at most 3/4.
fn merge_if_small<T: Clone>(branches: &mut Vec<Branch<T>>, number: usize) {
    let fill = |number: usize| branches.get(number).map(|branch| branch.node.occupancy());
    if fill(number).is_none_or(|fill| fill >= 16) {
        return;
    }
    let pairs = [Some(number), number.checked_sub(1)].into_iter().flatten();
    let fits = |left: &usize| fill(*left).zip(fill(*left + 1)).is_some_and(|(a, b)| a + b <= 48);
    let Some(left) = pairs.into_iter().find(fits) else { return };
    let right = branches.remove(left + 1);
    if let Some(branch) = branches.get_mut(left) {
        branch.len += right.len;
        Arc::make_mut(&mut branch.node).append(Arc::unwrap_or_clone(right.node));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        /// Inserts a run of items, at ascending ranks or all at the same rank.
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
                .prop_map(|(pos, count, ascending)| Step::Insert(pos, count, ascending)),
            3 => (index(), count()).prop_map(|(pos, count)| Step::Remove(pos, count)),
            2 => index().prop_map(Step::Replace),
            1 => Just(Step::Share),
        ];
        prop::collection::vec(step, 1..25)
    }

    /// Checks the invariants of a subtree and returns its depth.
    fn check_node(node: &RankTree<u32>, is_root: bool) -> usize {
        let branches = match node {
            RankTree::Leaf(items) => {
                assert!(items.len() <= LEAF_MAX && items.capacity() <= LEAF_MAX);
                return 0;
            }
            RankTree::Inner(branches) => branches,
        };
        assert!(branches.len() <= FANOUT && branches.len() > usize::from(is_root));
        let depths = branches.iter().map(|branch| {
            assert!(branch.len > 0 && branch.len == branch.node.len());
            assert_eq!(Some(&branch.first), branch.node.first());
            check_node(&branch.node, false)
        });
        let depths: Vec<_> = depths.collect();
        assert!(depths.iter().all(|depth| *depth == depths[0]));
        depths[0] + 1
    }

    fn check(ranks: &RankTree<u32>, model: &[u32]) {
        check_node(ranks, true);
        assert_eq!(ranks.len(), model.len());
        let mut rank = 0;
        while let Some((items, pos)) = ranks.leaf(rank) {
            assert_eq!((pos, items), (0, &model[rank..rank + items.len()]));
            assert_eq!(ranks.leaf(rank + items.len() - 1), Some((items, items.len() - 1)));
            rank += items.len();
        }
        assert_eq!(rank, model.len());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn behaves_like_a_vec_and_leaves_clones_unchanged(steps in steps()) {
            let mut ranks = RankTree::default();
            let mut model = Vec::new();
            let mut shared = Vec::new();
            let mut next = 0_u32;
            for step in steps {
                match step {
                    Step::Insert(pos, count, ascending) => {
                        let mut pos = pos.index(model.len() + 1);
                        for _ in 0..count {
                            next += 1;
                            ranks.insert(pos, next);
                            model.insert(pos, next);
                            pos += usize::from(ascending);
                        }
                    }
                    Step::Remove(pos, count) => for _ in 0..count {
                        let pos = pos.index(model.len() + 1);
                        let removed = (pos < model.len()).then(|| model.remove(pos));
                        prop_assert_eq!(ranks.remove(pos), removed);
                    },
                    Step::Replace(pos) => {
                        let pos = pos.index(model.len() + 1);
                        next += 1;
                        ranks.replace(pos, next);
                        if let Some(slot) = model.get_mut(pos) {
                            *slot = next;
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
    fn finds_partition_points_and_copies_one_path_per_change() {
        let mut ranks = RankTree::default();
        for number in 0..100_000_u32 {
            ranks.insert(usize::MAX, number * 2);
        }
        assert_eq!(check_node(&ranks, true), 2);
        for number in (0..200_000_u32).step_by(173) {
            let before = usize::try_from(number.div_ceil(2)).unwrap();
            assert_eq!(ranks.count_before(|item| *item < number), before);
        }
        assert_eq!(ranks.count_before(|_| true), 100_000);
        assert_eq!(ranks.count_before(|_| false), 0);
        let original = ranks.clone();
        assert_eq!(ranks.remove(50_000), Some(100_000));
        let copied = |node: &RankTree<u32>, old: &RankTree<u32>| match (node, old) {
            (RankTree::Inner(new), RankTree::Inner(old)) => {
                let is_old =
                    |new: &&Branch<u32>| old.iter().any(|old| Arc::ptr_eq(&old.node, &new.node));
                new.iter().filter(|new| !is_old(new)).count()
            }
            _ => panic!("so many items do not fit into a leaf"),
        };
        assert_eq!(copied(&ranks, &original), 1);
    }
}
