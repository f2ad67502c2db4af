//! Compares the map, the set and the sort with those of the standard library.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds};

use proptest::collection::vec;
use proptest::prelude::*;

use super::map::CHUNK_MAX;
use super::{ColdSort, OrdMap, OrdSet};

const KEYS: usize = 8 * CHUNK_MAX;

#[test]
fn every_range_is_right_from_both_ends() {
    for len in [0, 1, CHUNK_MAX + 1] {
        let map = OrdMap::from_iter((0..len).map(|number| (2 * number + 1, ())));
        // The keys around both ends, and around the place where the first chunk was split.
        let keys = [0, CHUNK_MAX - 2, 2 * CHUNK_MAX - 2].into_iter().flat_map(|it| it..it + 6);
        let bounds = keys.flat_map(|key| [Bound::Included(key), Bound::Excluded(key)]);
        let bounds = Vec::from_iter(bounds.chain([Bound::Unbounded]));
        for range in bounds.iter().flat_map(|start| bounds.iter().map(|end| (*start, *end))) {
            let mut expected = map.iter().filter(|(key, ())| range.contains(key));
            assert!(map.range(range).eq(expected.clone()), "{range:?}");
            assert!(map.range(range).rev().eq(expected.clone().rev()), "{range:?}");
            let mut entries = map.range(range);
            for _ in 0..=len {
                assert_eq!(entries.next(), expected.next());
                assert_eq!(entries.next_back(), expected.next_back());
            }
        }
    }
}

proptest! {
    #[test]
    fn a_map_behaves_like_a_btree_map(steps in vec((0..1000, 0..KEYS), 2000..4000)) {
        let mut map = OrdMap::new();
        let mut model = BTreeMap::new();
        // The second round begins with a map that was emptied.
        for _ in 0..2 {
            for (value, &(choice, key)) in steps.iter().enumerate() {
                match choice {
                    0..450 => assert_eq!(map.insert(key, value), model.insert(key, value)),
                    450..700 => assert_eq!(map.entry(key).or_default(), model.entry(key).or_default()),
                    700..950 => assert_eq!(map.remove(&key), model.remove(&key)),
                    950..975 => assert_eq!(map.pop_last(), model.pop_last()),
975..998 => assert_eq!(map.pop_first(), model.pop_first()),
                    _ => {
                        map.retain(|other, _| other.abs_diff(key) > CHUNK_MAX);
                        model.retain(|other, _| other.abs_diff(key) > CHUNK_MAX);
                    }
                }
                assert_eq!(map.len(), model.len());
                assert_eq!(map.get(&(key / 2)), model.get(&(key / 2)));
            }
            assert!(map.iter().rev().eq(model.iter().rev()));
            assert!(map.iter_mut().eq(&mut model));
            assert!(map.clone().into_iter().eq(model.clone()));
            while let Some(entry) = model.pop_first() {
                assert_eq!(map.pop_first(), Some(entry));
            }
            assert_eq!(map, OrdMap::new());
        }
    }

    #[test]
    fn maps_and_sets_have_the_encoding_of_btrees(entries in vec((0..KEYS, any::<u8>()), 0..KEYS)) {
        let ours = (OrdMap::from_iter(entries.clone()), OrdSet::from_iter(entries.clone()));
        let standard = (BTreeMap::from_iter(entries.clone()), BTreeSet::from_iter(entries));
        let text = serde_json::to_string(&standard).unwrap();
        assert_eq!(serde_json::to_string(&ours).unwrap(), text);
        assert_eq!(ours, serde_json::from_str(&text).unwrap());
        assert_eq!(format!("{ours:?}"), format!("{standard:?}"));
    }

    #[test]
    fn the_cold_sort_is_stable(mut items in vec((0..20, any::<u32>()), 0..300)) {
        let mut expected = items.clone();
        expected.sort_by_key(|item| item.0);
        items.cold_sort_by_key(|item| item.0);
        assert_eq!(items, expected);
    }
}
