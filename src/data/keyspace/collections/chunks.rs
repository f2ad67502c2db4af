//! A chunked deque: no change moves or copies more than a few chunks.
//!
//! Stores the elements of large lists, sets and hashes. Chunks are copy-on-write. Invariant: no
//! chunk is empty and all inner chunks are full, so an index maps to its chunk without a search.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Weak};

use super::capacity::growth;

/// The usual size of a chunk. Trades the cost of copying a chunk against that of the chunk list.
pub(crate) const CHUNK_LEN: usize = 512;

type Chunk<T> = VecDeque<T>;

/// Elements in chunks of up to `LEN`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Chunks<T, const LEN: usize = CHUNK_LEN> {
    /// A single unshared chunk.
    One(Chunk<T>),
    /// At least two chunks.
    Many(VecDeque<Arc<Chunk<T>>>),
}

/// One chunk, for a reader that caches what it derives from the elements.
pub(crate) struct Part<'a, T> {
    pub(crate) elements: &'a Chunk<T>,
    shared: Option<&'a Arc<Chunk<T>>>,
}

/// Identifies the contents of a chunk, without keeping them alive.
///
/// Every change goes through `Arc::make_mut`, which moves a chunk that has weak references to a new
/// allocation. The weak reference keeps the old address from being reused.
#[derive(Debug, Default)]
pub struct PartVersion<T>(Weak<Chunk<T>>);

impl<T> Part<'_, T> {
    pub(crate) fn version(&self) -> PartVersion<T> {
        PartVersion(self.shared.map(Arc::downgrade).unwrap_or_default())
    }

    /// Returns `true` if the elements are certainly the same as at `version`.
    pub(crate) fn is_at(&self, version: &PartVersion<T>) -> bool {
        self.shared.is_some_and(|chunk| std::ptr::eq(Arc::as_ptr(chunk), version.0.as_ptr()))
    }
}

impl<T, const LEN: usize> Default for Chunks<T, LEN> {
    fn default() -> Self {
        Self::One(Chunk::new())
    }
}

impl<T: Clone, const LEN: usize> Chunks<T, LEN> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::One(chunk) => chunk.len(),
            Self::Many(chunks) => {
                let ends = chunks.front().map_or(0, |chunk| chunk.len())
                    + chunks.back().map_or(0, |chunk| chunk.len());
                ends + chunks.len().saturating_sub(2) * LEN
            }
        }
    }

    /// Returns the chunk number and the offset within it for `pos`.
    fn locate(chunks: &VecDeque<Arc<Chunk<T>>>, pos: usize) -> (usize, usize) {
        let first = chunks.front().map_or(0, |chunk| chunk.len());
        match pos.checked_sub(first) {
            None => (0, pos),
            Some(rest) => (1 + rest / LEN, rest % LEN),
        }
    }

    #[inline]
    pub(crate) fn get(&self, pos: usize) -> Option<&T> {
        match self {
            Self::One(chunk) => chunk.get(pos),
            Self::Many(chunks) => {
                let (number, pos) = Self::locate(chunks, pos);
                chunks.get(number)?.get(pos)
            }
        }
    }

    /// Returns a mutable element, first copying its chunk if that is shared.
    pub(crate) fn get_mut(&mut self, pos: usize) -> Option<&mut T> {
        match self {
            Self::One(chunk) => chunk.get_mut(pos),
            Self::Many(chunks) => {
                let (number, pos) = Self::locate(chunks, pos);
                Arc::make_mut(chunks.get_mut(number)?).get_mut(pos)
            }
        }
    }

    pub(crate) fn push_back(&mut self, element: T) {
        match self {
            Self::One(chunk) if chunk.len() < LEN => {
                reserve_one(chunk, LEN);
                chunk.push_back(element);
            }
            Self::One(chunk) => {
                *self = Self::Many([std::mem::take(chunk), [element].into()].map(Arc::new).into());
            }
            Self::Many(chunks) => match chunks.back_mut().filter(|last| last.len() < LEN) {
                Some(last) => {
                    let last = Arc::make_mut(last);
                    reserve_one(last, LEN);
                    last.push_back(element);
                }
                None => chunks.push_back(Arc::new([element].into())),
            },
        }
    }

    pub(crate) fn push_front(&mut self, element: T) {
        match self {
            Self::One(chunk) if chunk.len() < LEN => {
                reserve_one(chunk, LEN);
                chunk.push_front(element);
            }
            Self::One(chunk) => {
                *self = Self::Many([[element].into(), std::mem::take(chunk)].map(Arc::new).into());
            }
            Self::Many(chunks) => match chunks.front_mut().filter(|first| first.len() < LEN) {
                Some(first) => {
                    let first = Arc::make_mut(first);
                    reserve_one(first, LEN);
                    first.push_front(element);
                }
                None => chunks.push_front(Arc::new([element].into())),
            },
        }
    }

    pub(crate) fn pop_back(&mut self) -> Option<T> {
        let chunks = match self {
            Self::One(chunk) => return chunk.pop_back(),
            Self::Many(chunks) => chunks,
        };
        let last = Arc::make_mut(chunks.back_mut()?);
        let element = last.pop_back();
        if last.is_empty() {
            chunks.pop_back();
            self.collapse();
        }
        element
    }

    pub(crate) fn pop_front(&mut self) -> Option<T> {
        let chunks = match self {
            Self::One(chunk) => return chunk.pop_front(),
            Self::Many(chunks) => chunks,
        };
        let first = Arc::make_mut(chunks.front_mut()?);
        let element = first.pop_front();
        if first.is_empty() {
            chunks.pop_front();
            self.collapse();
        }
        element
    }

    fn collapse(&mut self) {
        if let Self::Many(chunks) = self
            && chunks.len() < 2
        {
            *self = Self::One(chunks.pop_front().map(Arc::unwrap_or_clone).unwrap_or_default());
        }
    }

    /// Inserts an element at `pos`, or at the end if out of range. Cost: O(chunks).
    pub(crate) fn insert(&mut self, pos: usize, element: T) {
        let chunks = match self {
            _ if pos >= self.len() => return self.push_back(element),
            _ if pos == 0 => return self.push_front(element),
            Self::One(chunk) if chunk.len() < LEN => {
                reserve_one(chunk, LEN);
                return chunk.insert(pos, element);
            }
            Self::One(chunk) => {
                let last = chunk.split_off(LEN / 2);
                *self = Self::Many([std::mem::take(chunk), last].map(Arc::new).into());
                return self.insert(pos, element);
            }
            Self::Many(chunks) => chunks,
        };
        let (number, pos) = Self::locate(chunks, pos);
        let mut carry = Some((pos, element));
        // A full chunk passes its last element on to the front of the next one.
        for chunk in chunks.range_mut(number..) {
            let Some((pos, element)) = carry.take() else { return };
            let chunk = Arc::make_mut(chunk);
            carry = if chunk.len() < LEN { None } else { chunk.pop_back() }.map(|last| (0, last));
            reserve_one(chunk, LEN);
            chunk.insert(pos, element);
        }
        if let Some((_, element)) = carry {
            chunks.push_back(Arc::new([element].into()));
        }
    }

    /// Keeps only the range `kept`, and returns the elements before and after it.
    pub(crate) fn trim(&mut self, kept: Range<usize>) -> [Self; 2] {
        let tail = self.split_off(kept.end);
        let rest = self.split_off(kept.start);
        [std::mem::replace(self, rest), tail]
    }

    fn split_off(&mut self, pos: usize) -> Self {
        let mut tail = match self {
            Self::One(chunk) => return Self::One(chunk.split_off(pos.min(chunk.len()))),
            Self::Many(chunks) => {
                let (number, pos) = Self::locate(chunks, pos);
                if number >= chunks.len() {
                    return Self::default();
                }
                let mut tail = chunks.split_off(number);
                if pos > 0
                    && let Some(first) = tail.front_mut()
                {
                    let rest = Arc::make_mut(first).split_off(pos);
                    chunks.push_back(std::mem::replace(first, Arc::new(rest)));
                    if tail.front().is_some_and(|first| first.is_empty()) {
                        tail.pop_front();
                    }
                }
                Self::Many(tail)
            }
        };
        self.collapse();
        tail.collapse();
        tail
    }

    /// Retains only the elements for which `keep` returns `true`. Cost: O(n).
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        match self {
            Self::One(chunk) => chunk.retain(keep),
            Self::Many(chunks) => {
                let chunks = std::mem::take(chunks).into_iter().map(Arc::unwrap_or_clone);
                *self = chunks.flatten().filter(|element| keep(element)).collect();
            }
        }
    }

    pub(crate) fn part(&self, number: usize) -> Option<Part<'_, T>> {
        match self {
            Self::One(elements) => (number == 0).then_some(Part { elements, shared: None }),
            Self::Many(chunks) => {
                chunks.get(number).map(|chunk| Part { elements: chunk, shared: Some(chunk) })
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.range(0..usize::MAX)
    }

    pub(crate) fn range(&self, range: Range<usize>) -> impl Iterator<Item = &T> {
        let (one, many, first) = match self {
            Self::One(chunk) => (Some(chunk), None, range.start),
            Self::Many(chunks) => {
                let (number, first) = Self::locate(chunks, range.start);
                (None, Some(chunks.range(number.min(chunks.len())..)), first)
            }
        };
        let chunks = one.into_iter().chain(many.into_iter().flatten().map(|chunk| &**chunk));
        let starts = std::iter::once(first).chain(std::iter::repeat(0));
        let parts = chunks.zip(starts).map(|(chunk, start)| chunk.range(start.min(chunk.len())..));
        parts.flatten().take(range.len())
    }
}

fn reserve_one<T>(chunk: &mut Chunk<T>, max: usize) {
    if chunk.len() == chunk.capacity() {
        chunk.reserve_exact(growth::<T>(chunk.len(), max));
    }
}

impl<T: Clone, const LEN: usize> FromIterator<T> for Chunks<T, LEN> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        let mut chunks = Self::default();
        elements.into_iter().for_each(|element| chunks.push_back(element));
        chunks
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        PushBack(u16),
        PushFront(u16),
        PopBack(u16),
        PopFront(u16),
        Insert(prop::sample::Index),
        Set(prop::sample::Index),
        Trim(u16, u16),
        Retain(u32),
        Share,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let index = any::<prop::sample::Index>;
        let step = prop_oneof![
            4 => (0..900_u16).prop_map(Step::PushBack),
            4 => (0..900_u16).prop_map(Step::PushFront),
            2 => (0..700_u16).prop_map(Step::PopBack),
            2 => (0..700_u16).prop_map(Step::PopFront),
            4 => index().prop_map(Step::Insert),
            4 => index().prop_map(Step::Set),
            1 => (0..900_u16, 0..900_u16).prop_map(|(front, back)| Step::Trim(front, back)),
            1 => (2..40_u32).prop_map(Step::Retain),
            2 => Just(Step::Share),
        ];
        prop::collection::vec(step, 1..30)
    }

    fn check(chunks: &Chunks<u32>, model: &VecDeque<u32>) {
        assert_eq!(chunks.len(), model.len());
        assert!(chunks.iter().eq(model));
        if let Chunks::Many(chunks) = chunks {
            assert!(chunks.len() > 1);
            assert!(chunks.iter().all(|chunk| !chunk.is_empty()));
            assert!(chunks.range(1..chunks.len() - 1).all(|chunk| chunk.len() == CHUNK_LEN));
        }
        for pos in [0, 1, CHUNK_LEN - 1, CHUNK_LEN, CHUNK_LEN + 1, model.len() / 2, model.len()] {
            assert_eq!(chunks.get(pos), model.get(pos));
            let end = (pos + CHUNK_LEN + 3).min(model.len());
            let start = pos.min(end);
            assert!(chunks.range(start..end).eq(model.range(start..end)));
        }
    }

    #[test]
    fn a_change_copies_no_more_than_two_chunks() {
        let original: Chunks<u32> = (0..20_000).collect();
        let copied = |change: &dyn Fn(&mut Chunks<u32>)| {
            let mut changed = original.clone();
            change(&mut changed);
            let (Chunks::Many(before), Chunks::Many(after)) = (&original, &changed) else {
                panic!("so many elements do not fit into one chunk")
            };
            let is_old = |chunk: &&Arc<_>| before.iter().any(|old| Arc::ptr_eq(old, chunk));
            assert!(before.len() > 30 && after.len() > 30);
            after.iter().filter(|chunk| !is_old(chunk)).count()
        };
        assert_eq!(copied(&|chunks| chunks.push_back(7)), 1);
        assert_eq!(copied(&|chunks| chunks.push_front(7)), 1);
        assert_eq!(copied(&|chunks| assert!(chunks.pop_back().is_some())), 1);
        assert_eq!(copied(&|chunks| assert!(chunks.pop_front().is_some())), 1);
        assert_eq!(copied(&|chunks| *chunks.get_mut(9_999).unwrap() = 7), 1);
        assert_eq!(copied(&|chunks| drop(chunks.trim(1_000..18_000))), 2);
    }

    proptest! {
        #[test]
        fn behaves_like_a_deque_and_leaves_clones_unchanged(steps in steps()) {
            let mut next = 0..;
            let mut chunks = Chunks::default();
            let mut model = VecDeque::new();
            let mut shared = Vec::new();
            for step in steps {
                match step {
                    Step::PushBack(count) => next.by_ref().take(count.into()).for_each(|number| {
                        chunks.push_back(number);
                        model.push_back(number);
                    }),
                    Step::PushFront(count) => next.by_ref().take(count.into()).for_each(|number| {
                        chunks.push_front(number);
                        model.push_front(number);
                    }),
                    Step::PopBack(count) => for _ in 0..count {
                        assert_eq!(chunks.pop_back(), model.pop_back());
                    },
                    Step::PopFront(count) => for _ in 0..count {
                        assert_eq!(chunks.pop_front(), model.pop_front());
                    },
                    Step::Insert(index) => {
                        let pos = index.index(model.len() + 1);
                        let number = next.next().unwrap();
                        chunks.insert(pos, number);
                        model.insert(pos, number);
                    }
                    Step::Set(index) if !model.is_empty() => {
                        let pos = index.index(model.len());
                        let number = next.next().unwrap();
                        *chunks.get_mut(pos).unwrap() = number;
                        model[pos] = number;
                    }
                    Step::Set(_) => assert_eq!(chunks.get_mut(0), None),
                    Step::Trim(front, back) => {
                        let end = model.len().saturating_sub(back.into());
                        let start = usize::from(front).min(end);
                        let [before, tail] = chunks.trim(start..end);
                        check(&tail, &model.split_off(end));
                        let rest = model.split_off(start);
                        check(&before, &std::mem::replace(&mut model, rest));
                    }
                    Step::Retain(divisor) => {
                        chunks.retain(|number| number % divisor != 0);
                        model.retain(|number| number % divisor != 0);
                    }
                    Step::Share => shared.push((chunks.clone(), model.clone())),
                }
                check(&chunks, &model);
            }
            for (chunks, model) in shared {
                check(&chunks, &model);
            }
        }
    }
}
