//! Computes the links to cut for each shape of partition.
//!
//! Shapes depend only on their arguments; callers shuffle `order` for randomness.

use std::collections::BTreeSet;

use crate::harness::network::{Cut, halves};
use crate::harness::rng::Rng;

/// Puts the first `count` on one side and all others on the other.
pub(in super::super) fn split(order: &[usize], count: usize) -> BTreeSet<Cut> {
    let (left, right) = order.split_at(count.min(order.len()));
    halves(left, right)
}

/// Arranges the nodes in a ring where each reaches just enough neighbours for a majority. A ring of
/// three is fully connected, so that case falls back to a bridge.
pub(in super::super) fn ring(order: &[usize]) -> BTreeSet<Cut> {
    let count = order.len();
    if count <= 3 {
        return bridge(order);
    }
    // Neighbours needed on each side for a majority, counting the node itself.
    let reach = (count / 2).div_ceil(2);
    let mut cuts = BTreeSet::new();
    for (i, from) in order.iter().enumerate() {
        for (j, to) in order.iter().enumerate() {
            let distance = i.abs_diff(j);
            if distance.min(count - distance) > reach {
                cuts.insert((*from, *to));
            }
        }
    }
    cuts
}

/// Splits the nodes into two sides; the first node in `order` reaches both.
pub(in super::super) fn bridge(order: &[usize]) -> BTreeSet<Cut> {
    let others = order.get(1..).unwrap_or_default();
    split(others, others.len() / 2)
}

/// Cuts at least one random link, each in one direction only.
pub(in super::super) fn one_way(slots: &[usize], rng: &mut Rng) -> BTreeSet<Cut> {
    let mut cuts = BTreeSet::new();
    while cuts.is_empty() && slots.len() > 1 {
        for (at, one) in slots.iter().enumerate() {
            for other in slots.iter().skip(at + 1) {
                match rng.below(5) {
                    0 => cuts.insert((*one, *other)),
                    1 => cuts.insert((*other, *one)),
                    _ => false,
                };
            }
        }
    }
    cuts
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Returns, for each node, the nodes that it receives from, including itself.
    fn reachability(order: &[usize], cuts: &BTreeSet<Cut>) -> BTreeMap<usize, BTreeSet<usize>> {
        let senders = |node: usize| {
            let passes = |other: &usize| *other == node || !cuts.contains(&(*other, node));
            (node, order.iter().copied().filter(passes).collect())
        };
        order.iter().copied().map(senders).collect()
    }

    #[test]
    fn ring_gives_each_node_a_distinct_majority() {
        for count in 4..=9 {
            let order: Vec<usize> = (0..count).map(|at| at * 7 % count + 1).collect();
            let order = if count == 7 { (1..=7).collect() } else { order };
            let cuts = ring(&order);
            let views = reachability(&order, &cuts);
            assert!(views.values().all(|view| view.len() > count / 2), "{count}: {views:?}");
            if count >= 5 {
                let distinct: BTreeSet<_> = views.values().collect();
                assert_eq!(distinct.len(), count, "{views:?}");
            }
            assert!(cuts.iter().all(|(from, to)| cuts.contains(&(*to, *from))), "both ways");
        }
        let five = reachability(&[1, 2, 3, 4, 5], &ring(&[1, 2, 3, 4, 5]));
        assert!(five.values().all(|view| view.len() == 3), "just a majority: {five:?}");
        assert_eq!(ring(&[2, 1, 3]), BTreeSet::from([(1, 3), (3, 1)]), "one link");
    }

    #[test]
    fn only_the_bridge_node_reaches_both_sides() {
        let order = [3, 1, 2, 4, 5];
        let views = reachability(&order, &bridge(&order));
        assert_eq!(views[&3].len(), 5);
        assert_eq!(views[&1], BTreeSet::from([1, 2, 3]));
        assert_eq!(views[&5], BTreeSet::from([3, 4, 5]));
        assert_eq!(bridge(&[2, 1, 3]), BTreeSet::from([(1, 3), (3, 1)]));
    }

    #[test]
    fn a_split_has_two_sides() {
        let views = reachability(&[1, 2, 3, 4, 5], &split(&[4, 2, 1, 3, 5], 2));
        assert_eq!(views[&4], BTreeSet::from([2, 4]));
        assert_eq!(views[&5], BTreeSet::from([1, 3, 5]));
    }

    #[test]
    fn one_way_cuts_keep_the_reverse_direction() {
        for seed in 0..50 {
            let cuts = one_way(&[1, 2, 3], &mut Rng::new(Some(seed)));
            assert!(!cuts.is_empty());
            assert!(cuts.iter().all(|(from, to)| !cuts.contains(&(*to, *from))), "{cuts:?}");
        }
    }
}
