//! Compares the linearizability search with brute force on tiny random histories.
//!
//! Both use the same models, but brute force has no memoization or shortcuts.

use crate::check::linearizable::{Entry, SearchResult, search, shrink};
use crate::check::models::{State, Step};
use crate::harness::rng::Rng;

fn brute_force(entries: &[Entry], order: &mut Vec<usize>, state: State) -> bool {
    let is_pending = |entry: usize| !order.contains(&entry);
    let left: Vec<usize> = (0..entries.len()).filter(|entry| is_pending(*entry)).collect();
    if left.iter().all(|entry| entries[*entry].returned.is_none()) {
        return true;
    }
    left.iter().any(|next| {
        let is_first = left
            .iter()
            .all(|other| entries[*other].returned.is_none_or(|end| end >= entries[*next].invoked));
        let Some(after) = is_first.then(|| entries[*next].step.apply(state)).flatten() else {
            return false;
        };
        order.push(*next);
        let fits = brute_force(entries, order, after);
        order.pop();
        fits
    })
}

fn random_step(model: usize, is_known: bool, returned: u64, rng: &mut Rng) -> Step {
    let value = rng.below(3) as u64 + 1;
    let observed = [None, Some(1), Some(2), Some(3)][rng.below(4)];
    let reply = if is_known { [None, Some(false), Some(true)][rng.below(3)] } else { None };
    let small = i64::try_from(rng.below(4)).expect("small");
    let number = is_known.then_some(small).filter(|_| rng.below(2) == 0);
    let digest = |values: &[u64]| {
        let mut state = State::default();
        for value in values {
            let step = Step::Append { value: *value, length: None, longer_than: 0 };
            state = step.apply(state).expect("appended");
        }
        let [low, high, length, _] = state.words();
        Step::ReadList { length, digest: u128::from(low) | u128::from(high) << 64 }
    };
    match (model, rng.below(5)) {
        (0, 0) => Step::Set { value, existed: reply },
        (0, 1) => Step::Clear { existed: reply, returned },
        (0, 2) => Step::Cas { from: observed, to: value, done: reply },
        (0, _) => Step::Get(observed),
        (1, 0..=2) => Step::Add { by: small - 1, sum: number },
        (1, _) => Step::Sum(small),
        (2, 0..=2) => Step::Append { value, length: number, longer_than: 0 },
        (2, _) => digest(&[value, 3][..rng.below(3)]),
        (_, 0) => Step::SetTtl { value, min_expiry: rng.below(12) as u64 },
        (_, 1) => Step::Persist { applied: reply, returned },
        (_, 2) if rng.below(2) == 0 => Step::Set { value, existed: None },
        (_, _) => Step::GetExpiring { value: observed, is_late: rng.below(3) == 0, returned },
    }
}

fn tiny_history(model: usize, rng: &mut Rng) -> Vec<Entry> {
    let count = rng.below(6) + 1;
    let entry = |operation| {
        let invoked = rng.below(10) as u64;
        let end = invoked + rng.below(5) as u64;
        let mut returned = (rng.below(5) > 0).then_some(end);
        let mut step = random_step(model, returned.is_some(), returned.unwrap_or(u64::MAX), rng);
        if step.is_read() {
            returned = Some(end);
            if let Step::GetExpiring { returned, .. } = &mut step {
                *returned = end;
            }
        }
        Entry { invoked, returned, step, operation }
    };
    (0..count).map(entry).collect()
}

#[test]
fn the_search_agrees_with_brute_force() {
    let mut rng = Rng::new(Some(11));
    let mut seen = [[0; 2]; 4];
    for round in 0..40_000 {
        let model = round % 4;
        let entries = tiny_history(model, &mut rng);
        let expected = brute_force(&entries, &mut Vec::new(), State::default());
        let actual = search(&entries, &mut 1_000_000);
        let actual = match actual {
            SearchResult::Linearizable => true,
            SearchResult::Impossible => false,
            SearchResult::Unknown => panic!("too many steps for {entries:?}"),
        };
        assert_eq!(actual, expected, "{entries:#?}");
        seen[model][usize::from(expected)] += 1;
    }
    assert!(seen.iter().flatten().all(|count| *count > 500), "both answers are frequent: {seen:?}");
}

#[test]
fn writes_without_an_answer_do_not_multiply_the_work_for_each_read() {
    let entry = |invoked, returned, step| Entry { invoked, returned, step, operation: 0 };
    let lost = (0..12).map(|value| entry(0, None, Step::Set { value, existed: None }));
    let reads = (1..=5_000).map(|at| entry(2 * at, Some(2 * at + 1), Step::Get(None)));
    let entries: Vec<_> = lost.chain(reads).collect();
    assert_eq!(search(&entries, &mut 10_000), SearchResult::Linearizable);
}

#[test]
fn a_shrunk_history_still_fails() {
    let mut rng = Rng::new(Some(12));
    for round in 0..4_000 {
        let entries = tiny_history(round % 4, &mut rng);
        if search(&entries, &mut 1_000_000) == SearchResult::Impossible {
            let shrunk = shrink(&entries, 1_000_000);
            assert!(shrunk.len() <= entries.len());
            assert!(
                !brute_force(&shrunk, &mut Vec::new(), State::default()),
                "{entries:#?} {shrunk:#?}"
            );
        }
    }
}

#[test]
fn the_entry_set_works_across_word_boundaries() {
    // One slow write overlaps 200 others; only the read at the end tells where it belongs.
    let entry = |invoked, returned, step| Entry { invoked, returned, step, operation: 0 };
    let set = |value| Step::Set { value, existed: None };
    let mut entries = vec![entry(0, Some(10_000), set(9_999))];
    for number in 1..=200_u64 {
        entries.push(entry(number * 10, Some(number * 10 + 5), set(number)));
        entries.push(entry(number * 10 + 6, Some(number * 10 + 7), Step::Get(Some(number))));
    }
    entries.push(entry(10_001, Some(10_002), Step::Get(Some(9_999))));
    assert_eq!(search(&entries, &mut 1_000_000), SearchResult::Linearizable);
    entries.push(entry(10_003, Some(10_004), Step::Get(Some(200))));
    assert_eq!(search(&entries, &mut 1_000_000), SearchResult::Impossible);
    let shrunk = shrink(&entries, 1_000_000);
    assert!(shrunk.len() <= 4, "{shrunk:#?}");
}
