//! Searches for a sequential order of operations that explains every reply.
//!
//! The algorithm is from Wing and Gong, "Testing and verifying concurrent objects" (1993), with the
//! memoization of Lowe, "Testing for linearizability" (2017), and the linked list of Knossos and
//! Porcupine. The budget counts steps, so the result does not depend on the machine.
//!
//! An operation with an unknown outcome may take effect at any later point, or never. A read that
//! matches the state is linearized at once and not tried elsewhere, because it affects no other
//! operation.

use std::collections::HashSet;
use std::iter::successors;

use super::models::{State, Step};
use crate::check::history::Nanos;

/// One operation on one independent object.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) invoked: Nanos,
    /// The return time, or `None` if the outcome is unknown.
    pub(super) returned: Option<Nanos>,
    pub(super) step: Step,
    /// Index into the key's operations.
    pub(super) operation: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SearchResult {
    Linearizable,
    /// Every order has been ruled out.
    Impossible,
    /// The step budget ran out.
    Unknown,
}

/// Searches for a linearization, and subtracts the steps used from `steps`.
pub(super) fn search(entries: &[Entry], steps: &mut u64) -> SearchResult {
    Search::new(entries).run(steps)
}

const HEAD: usize = 0;
const NONE: usize = usize::MAX;

struct Search<'a> {
    entries: &'a [Entry],
    /// Doubly linked list of calls and returns in time order, starting at `HEAD`.
    next: Vec<usize>,
    previous: Vec<usize>,
    /// For each list node, its entry and whether it is the call.
    nodes: Vec<(usize, bool)>,
    /// For each entry, the list nodes of its call and its return.
    positions: Vec<(usize, usize)>,
    linearized: EntrySet,
    seen: HashSet<Box<[u64]>>,
    /// The entries linearized so far, each with the state before it.
    path: Vec<(usize, State)>,
    state: State,
    remaining: usize,
}

impl<'a> Search<'a> {
    fn new(entries: &'a [Entry]) -> Self {
        let mut events: Vec<(Nanos, bool, usize)> = Vec::with_capacity(2 * entries.len());
        for (entry, Entry { invoked, returned, .. }) in entries.iter().enumerate() {
            events.push((*invoked, false, entry));
            events.extend(returned.map(|returned| (returned.max(*invoked), true, entry)));
        }
        // At equal times calls sort first, so the operations count as concurrent.
        events.sort_unstable();
        let length = events.len() + 1;
        let mut nodes = vec![(NONE, false); length];
        let mut positions = vec![(NONE, NONE); entries.len()];
        for (index, (_, is_return, entry)) in events.iter().enumerate() {
            nodes[index + 1] = (*entry, !is_return);
            let position = &mut positions[*entry];
            *(if *is_return { &mut position.1 } else { &mut position.0 }) = index + 1;
        }
        let next = (1..length).chain([NONE]).collect();
        let previous = [NONE].into_iter().chain(0..length - 1).collect();
        let (seen, path) = (HashSet::new(), Vec::new());
        let remaining = entries.iter().filter(|entry| entry.returned.is_some()).count();
        let (linearized, state) = (EntrySet::new(entries), State::default());
        Self { entries, next, previous, nodes, positions, linearized, seen, path, state, remaining }
    }

    fn run(mut self, steps: &mut u64) -> SearchResult {
        let mut position = self.first_choice();
        while self.remaining > 0 {
            let Some(left) = steps.checked_sub(1) else { return SearchResult::Unknown };
            *steps = left;
            let (entry, is_call) =
                if position == NONE { (NONE, false) } else { self.nodes[position] };
            if is_call {
                position = if self.try_linearize(entry) {
                    self.first_choice()
                } else {
                    self.next[position]
                };
            } else if let Some(entry) = self.backtrack() {
                // Reached the return of an entry that is not linearized yet, so try another choice.
                position = self.next[self.positions[entry].0];
            } else {
                return SearchResult::Impossible;
            }
        }
        SearchResult::Linearizable
    }

    /// Returns the position of a read that may come next and matches the state, or else the first.
    ///
    /// Writes with an unknown outcome stay at the head of the list. If they came first, all their
    /// subsets would be tried before each read.
    fn first_choice(&self) -> usize {
        let positions = successors(Some(self.next[HEAD]), |at| self.next.get(*at).copied());
        let mut calls = positions.take_while(|at| self.nodes.get(*at).is_some_and(|node| node.1));
        let is_match = |at: &usize| {
            let step = self.entries[self.nodes[*at].0].step;
            step.is_read() && step.apply(self.state) == Some(self.state)
        };
        calls.find(is_match).unwrap_or(self.next[HEAD])
    }

    /// Linearizes `entry` next, if the model allows it and the resulting state is unvisited.
    fn try_linearize(&mut self, entry: usize) -> bool {
        let Some(state) = self.entries[entry].step.apply(self.state) else { return false };
        self.linearized.set(entry, true);
        if !self.mark_visited(state) {
            self.linearized.set(entry, false);
            return false;
        }
        self.path.push((entry, self.state));
        self.state = state;
        let (call, ret) = self.positions[entry];
        self.unlink(call);
        if ret != NONE {
            self.remaining -= 1;
            self.unlink(ret);
        }
        true
    }

    /// Undoes entries up to the last one that has an alternative, and returns that entry.
    fn backtrack(&mut self) -> Option<usize> {
        loop {
            let (entry, state) = self.path.pop()?;
            let is_pure_read = self.entries[entry].step.is_read() && state == self.state;
            self.state = state;
            self.linearized.set(entry, false);
            let (call, ret) = self.positions[entry];
            if ret != NONE {
                self.remaining += 1;
                self.link(ret);
            }
            self.link(call);
            if !is_pure_read {
                return Some(entry);
            }
        }
    }

    fn mark_visited(&mut self, state: State) -> bool {
        let key = self.linearized.key(state);
        if self.seen.contains(key) {
            return false;
        }
        self.seen.insert(key.into())
    }

    fn unlink(&mut self, position: usize) {
        let (before, after) = (self.previous[position], self.next[position]);
        self.next[before] = after;
        if after != NONE {
            self.previous[after] = before;
        }
    }

    fn link(&mut self, position: usize) {
        let (before, after) = (self.previous[position], self.next[position]);
        self.next[before] = position;
        if after != NONE {
            self.previous[after] = position;
        }
    }
}

/// Bitset of the linearized entries. Completed entries come first, in call order, so only a small
/// window of their words is partly filled.
struct EntrySet {
    /// The bit of each entry.
    bits: Vec<usize>,
    words: Vec<u64>,
    /// Index of the first word for entries without a return.
    unknown: usize,
    /// All words before this one are full.
    full: usize,
    count: u64,
    key: Vec<u64>,
}

impl EntrySet {
    fn new(entries: &[Entry]) -> Self {
        let mut order: Vec<usize> = (0..entries.len()).collect();
        order.sort_by_key(|entry| (entries[*entry].returned.is_none(), entries[*entry].invoked));
        let known = entries.iter().filter(|entry| entry.returned.is_some()).count();
        let unknown = known.div_ceil(64);
        let mut bits = vec![0; entries.len()];
        for (position, entry) in order.into_iter().enumerate() {
            bits[entry] = if position < known { position } else { unknown * 64 + position - known };
        }
        let words = vec![0; unknown + (entries.len() - known).div_ceil(64)];
        Self { bits, words, unknown, full: 0, count: 0, key: Vec::new() }
    }

    fn set(&mut self, entry: usize, value: bool) {
        let bit = self.bits[entry];
        let (word, mask) = (bit / 64, 1 << (bit % 64));
        let is_known = word < self.unknown;
        if value {
            self.words[word] |= mask;
            self.count += u64::from(is_known);
        } else {
            self.words[word] &= !mask;
            self.count -= u64::from(is_known);
            self.full = self.full.min(word);
        }
    }

    /// Returns a compact memoization key for this set and `state`.
    fn key(&mut self, state: State) -> &[u64] {
        while self.full < self.unknown && self.words[self.full] == u64::MAX {
            self.full += 1;
        }
        self.key.clear();
        self.key.push(self.full as u64);
        let mut left = self.count - 64 * self.full as u64;
        let window = &self.words[self.full..self.unknown];
        for word in window.iter().take_while(|word| {
            let is_more = left > 0;
            left -= u64::from(word.count_ones());
            is_more
        }) {
            self.key.push(*word);
        }
        self.key.extend_from_slice(&self.words[self.unknown..]);
        self.key.extend(state.words());
        &self.key
    }
}

/// Shrinks a non-linearizable history to its shortest failing prefix, minus irrelevant reads and
/// unread writes. Returns the best result so far after `steps_max` steps.
pub(super) fn shrink(entries: &[Entry], steps_max: u64) -> Vec<Entry> {
    let left = std::cell::Cell::new(steps_max);
    let fails = |subset: &[Entry]| {
        let mut steps = left.get();
        let answer = search(subset, &mut steps);
        left.set(steps);
        answer == SearchResult::Impossible
    };
    let mut budget = 600_u32;
    let mut kept = remove_chunks(failing_prefix(entries, &fails), &mut budget, &fails);
    for index in 0..kept.len() {
        let mut weaker = kept.clone();
        weaker[index].step = kept[index].step.unanswered();
        if weaker[index].step != kept[index].step && fails(&weaker) {
            kept = weaker;
        }
    }
    remove_chunks(kept, &mut budget, &fails)
}

/// Removes ever smaller chunks, as long as the rest still fails.
fn remove_chunks(
    mut kept: Vec<Entry>,
    budget: &mut u32,
    fails: &impl Fn(&[Entry]) -> bool,
) -> Vec<Entry> {
    let mut size = kept.len().div_ceil(2);
    while size > 0 && *budget > 0 {
        let mut start = 0;
        while start < kept.len() && *budget > 0 {
            let part = start..kept.len().min(start + size);
            let rest = without_range(&kept, part);
            if rest.len() < kept.len() {
                *budget -= 1;
                if fails(&rest) {
                    kept = rest;
                    continue;
                }
            }
            start += size;
        }
        size /= 2;
    }
    kept
}

/// Returns the shortest failing prefix. Writes in flight at its end get an unknown outcome.
fn failing_prefix(entries: &[Entry], fails: &impl Fn(&[Entry]) -> bool) -> Vec<Entry> {
    let mut ends: Vec<Nanos> = entries.iter().filter_map(|entry| entry.returned).collect();
    ends.sort_unstable();
    let prefix = |end: Nanos| -> Vec<Entry> {
        let begun = entries.iter().filter(|entry| entry.invoked <= end);
        begun
            .filter_map(|entry| match entry.returned {
                Some(returned) if returned <= end => Some(*entry),
                _ if entry.step.is_read() => None,
                _ => Some(Entry { returned: None, step: entry.step.unanswered(), ..*entry }),
            })
            .collect()
    };
    let first = ends.partition_point(|end| !fails(&prefix(*end)));
    ends.get(first).map_or_else(|| entries.to_vec(), |end| prefix(*end))
}

/// Removes, within `part`, the reads and those writes that no other entry depends on.
fn without_range(entries: &[Entry], part: std::ops::Range<usize>) -> Vec<Entry> {
    let stays = |index: usize| {
        let step = &entries[index].step;
        let is_seen = |(other, entry): (usize, &Entry)| {
            other != index && !part.contains(&other) && entry.step.depends_on(step)
        };
        let is_removable =
            step.is_read() || step.is_plain_write() && !entries.iter().enumerate().any(is_seen);
        !(part.contains(&index) && is_removable)
    };
    (0..entries.len()).filter(|index| stays(*index)).map(|index| entries[index]).collect()
}
