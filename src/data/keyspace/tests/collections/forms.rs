//! Seeded changes that take each collection in and out of its packed form, beside a plain model.

use std::collections::VecDeque;

use bytes::Bytes;
use indexmap::{IndexMap, IndexSet};

use crate::command::list::End;
use crate::keyspace::collections::element::Element;
use crate::keyspace::random::Random;
use crate::keyspace::records::value::{Collection, Hash, List, Set};
use crate::keyspace::sorted_sets::members::{RankIter, SortedSet};
use crate::keyspace::tests::packing::is_packed;

/// Makes up elements. Long ones reach the limit of bytes before that of elements.
struct Source {
    random: Random,
    padding: usize,
}

impl Source {
    fn word(&mut self) -> Bytes {
        match self.random.below(2000) {
            0..20 => Bytes::new(),
            number => format!("w{number}{}", "_".repeat(number % self.padding)).into(),
        }
    }
}

/// Grows a collection until it is large, and empties it, twice for each seed. `change` gets whether
/// to grow. `check` also gets an earlier clone, which must not have changed.
fn run<C: Collection, M: Clone + Default>(
    empty: &C,
    change: fn(&mut C, &mut M, &mut Source, bool),
    check: fn(&C, &M),
) {
    for (rng_seed, padding) in [(1, 1), (2, 70), (3, 2000)] {
        let mut source = Source { random: Random::new(rng_seed), padding };
        let mut pair = (empty.clone(), M::default());
        let mut earlier = pair.clone();
        for is_growing in [true, false, true, false] {
            for step in 0.. {
                let grows = is_growing != (source.random.below(5) == 0);
                let was_packed = is_packed(&pair.0.clone().into_value());
                change(&mut pair.0, &mut pair.1, &mut source, grows);
                let is_packed = is_packed(&pair.0.clone().into_value());
                if step % 32 == 0 || is_packed != was_packed {
                    check(&pair.0, &pair.1);
                    check(&earlier.0, &earlier.1);
                    earlier = pair.clone();
                }
                if if is_growing { !is_packed && step % 32 == 0 } else { pair.0.is_empty() } {
                    break;
                }
            }
        }
    }
}

#[test]
fn hash_behaves_like_an_index_map() {
    run(
        &Hash::default(),
        |hash, model: &mut IndexMap<Bytes, Bytes>, source, grows| {
            let known =
                model.get_index(source.random.below(model.len() + 1)).map(|it| it.0.clone());
            let is_new = grows && source.random.below(4) > 0;
            let field = known.filter(|_| !is_new).unwrap_or_else(|| source.word());
            assert_eq!(hash.get(&field), model.get(&field).map(Element::Shared));
            if grows {
                let value = source.word();
                assert_eq!(hash.insert(&field, &value), model.insert(field, value).is_none());
            } else {
                assert_eq!(hash.swap_remove(&field), model.swap_remove(&field));
            }
        },
        |hash, model| {
            assert!(hash.iter().map(|(f, v)| (f.bytes(), v.bytes())).eq(model.clone()));
            assert_eq!(
                hash.shape().bytes,
                model.iter().map(|(f, v)| f.len() + v.len()).sum::<usize>()
            );
        },
    );
}

#[test]
fn set_behaves_like_an_index_set() {
    run(
        &Set::unsorted(),
        |set, model: &mut IndexSet<Bytes>, source, grows| {
            let member = source.word();
            if grows {
                assert_eq!(set.insert(&member), model.insert(member));
            } else if model.contains(&member) {
                assert_eq!(set.remove(&member), model.swap_remove(&member));
            } else {
                let pos = source.random.below(model.len() + 1);
                assert_eq!(set.take_at(pos), model.swap_remove_index(pos));
            }
        },
        |set, model| {
            assert!(set.clone().into_shared().flatten().eq(model.clone()));
            assert!(model.iter().all(|member| set.contains(member)) && !set.contains(b"other"));
        },
    );
}

fn change_list(list: &mut List, model: &mut VecDeque<Bytes>, source: &mut Source, grows: bool) {
    let end = [End::Left, End::Right][source.random.below(2)];
    let pos = source.random.below(model.len() + 1);
    let count = source.random.below(4);
    let word = source.word();
    match (grows, source.random.below(4)) {
        (true, 0) => {
            list.insert(pos, &word);
            model.insert(pos, word);
        }
        (_, 1) => assert_eq!(list.replace(pos, &word), model.get_mut(pos).map(|it| *it = word)),
        (true, _) => {
            let new: Vec<_> = (0..count).map(|_| source.word()).collect();
            list.push(end, &new);
            let push = if end == End::Left { VecDeque::push_front } else { VecDeque::push_back };
            new.into_iter().for_each(|element| push(model, element));
        }
        (false, 0) => {
            let gone = model.get(pos).cloned().unwrap_or_default();
            list.retain(|element| *element != *gone);
            model.retain(|element| *element != gone);
        }
        (false, 2) => {
            model.truncate(model.len().saturating_sub(count));
            let start = model.len().min(1);
            list.trim(start..model.len());
            model.drain(..start);
        }
        (false, _) => {
            let pop = if end == End::Left { VecDeque::pop_front } else { VecDeque::pop_back };
            assert!(list.pop(end, count).into_iter().eq((0..count).filter_map(|_| pop(model))));
        }
    }
}

#[test]
fn list_behaves_like_a_deque() {
    run(&List::default(), change_list, |list, model| {
        assert!(list.iter().eq(model.iter().map(Element::Shared)));
        assert_eq!(list.shape().bytes, model.iter().map(Bytes::len).sum::<usize>());
    });
}

#[test]
fn sorted_set_behaves_like_an_index_map_that_is_sorted_for_each_read() {
    run(
        &SortedSet::default(),
        |set, model: &mut IndexMap<Bytes, f64>, source, grows| {
            let known =
                model.get_index(source.random.below(model.len() + 1)).map(|it| it.0.clone());
            let is_new = grows && source.random.below(4) > 0;
            let member = known.filter(|_| !is_new).unwrap_or_else(|| source.word());
            let magnitude = 2_f64.powi(i32::try_from(source.random.below(70)).unwrap() - 2);
            let scores = [0.0, 1.0, magnitude, -magnitude, magnitude - 1.0, f64::NEG_INFINITY];
            let score = scores[source.random.below(scores.len())];
            if grows {
                assert_eq!(set.insert(&member, score), model.insert(member, score));
            } else {
                assert_eq!(set.remove(&member), model.swap_remove(&member));
            }
        },
        |set, model| {
            assert!(set.iter().eq(model.iter().map(|(member, score)| (&member[..], *score))));
            assert_eq!(set.shape().bytes, model.keys().map(Bytes::len).sum::<usize>());
            let sorted = model.clone().sorted_by(|a, x, b, y| x.total_cmp(y).then(a.cmp(b)));
            assert!(RankIter::new(set.clone(), 0..set.len(), false).eq(sorted));
        },
    );
}
