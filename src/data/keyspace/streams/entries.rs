//! A stream value: entries in the order of their IDs, and consumer groups.
//!
//! The entries are in blocks (`entry_block.rs`), which a snapshot shares until they are written.
//! Invariants: IDs increase, and none is greater than `last`; the first and the last block are not
//! empty.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;

use super::entry_block::{Block, ENTRIES_MAX, EntryPosition};
use super::group::Groups;
use crate::command::stream::{Trim, TrimMode, TrimRule};
use crate::command::{Reply, StreamId};
use crate::keyspace::collections::chunks::Chunks;
use crate::keyspace::cost::footprint::{BLOCK_COST, cost_of};

/// Empty blocks tolerated regardless of the stream's size.
const EMPTY_BLOCKS_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    blocks: Chunks<Arc<Block>>,
    /// The number of inner blocks whose entries were all deleted.
    empty_blocks: usize,
    len: usize,
    bytes: usize,
    /// The greatest ID ever added or set by `XSETID`.
    pub(crate) last: StreamId,
    /// The greatest ID that was removed by a client.
    pub(crate) deleted: StreamId,
    /// The number of entries ever added.
    pub(crate) added: u64,
    pub(crate) groups: Groups,
}

/// Streams are equal if they have the same metadata, groups and non-empty blocks.
impl PartialEq for Stream {
    fn eq(&self, other: &Self) -> bool {
        let metadata = |stream: &Self| (stream.len, stream.last, stream.deleted, stream.added);
        metadata(self) == metadata(other)
            && self.groups == other.groups
            && self.blocks().eq(other.blocks())
    }
}

impl Stream {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the size, ignoring empty blocks because snapshots omit them.
    pub(crate) fn footprint(&self) -> u64 {
        cost_of(self.count_blocks(), BLOCK_COST, self.bytes).saturating_add(self.groups.footprint())
    }

    /// Estimates the number of allocations.
    pub(crate) fn allocations(&self) -> usize {
        let groups = self.groups.values().map(|group| group.allocations());
        groups.fold(self.count_blocks(), usize::saturating_add)
    }

    pub(crate) fn blocks(&self) -> impl Iterator<Item = &Arc<Block>> {
        self.blocks.iter().filter(|block| block.len > 0)
    }

    pub(crate) fn count_blocks(&self) -> usize {
        self.blocks.len() - self.empty_blocks
    }

    pub(crate) fn first_id(&self) -> Option<StreamId> {
        self.blocks.get(0)?.entries().next().map(|entry| entry.id)
    }

    pub(crate) fn last_id(&self) -> Option<StreamId> {
        self.blocks.get(self.blocks.len().checked_sub(1)?)?.last()
    }

    /// Appends an entry. `id` must be greater than [`Stream::last`].
    pub(crate) fn push(&mut self, id: StreamId, fields: &[(Bytes, Bytes)]) {
        let last = self.blocks.len().checked_sub(1);
        if let Some(last) = last
            && let Some(block) = self.blocks.get_mut(last)
        {
            if !block.is_full_for(fields) {
                let before = block.bytes.len();
                Arc::make_mut(block).push(id, fields);
                self.bytes += block.bytes.len() - before;
                return self.record_push(id);
            }
            // The block is full, so release its spare capacity unless it is shared.
            if let Some(block) = Arc::get_mut(block) {
                block.bytes.shrink_to_fit();
            }
        }
        let block = Block::new(id, fields);
        self.bytes += block.bytes.len();
        self.blocks.push_back(Arc::new(block));
        self.record_push(id);
    }

    const fn record_push(&mut self, id: StreamId) {
        self.len += 1;
        self.added = self.added.saturating_add(1);
        self.last = id;
    }

    /// Appends a block from a snapshot. Returns `false` if its IDs are out of order.
    pub(crate) fn push_block(&mut self, block: Block) -> bool {
        let is_ordered = self.last_id().is_none_or(|last| last < block.first);
        self.len += block.len as usize;
        self.bytes += block.bytes.len();
        self.blocks.push_back(Arc::new(block));
        is_ordered
    }

    /// Returns the index of the only block that could contain `id`. Cost: O(log n).
    fn block_of(&self, id: StreamId) -> usize {
        let mut low = 0;
        let mut high = self.blocks.len();
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.blocks.get(middle) {
                Some(block) if block.first <= id => low = middle + 1,
                _ => high = middle,
            }
        }
        low.saturating_sub(1)
    }

    /// Returns an entry in reply form.
    pub(crate) fn get(&self, id: StreamId) -> Option<Reply> {
        let block = self.blocks.get(self.block_of(id))?;
        let entry = block.entries().find(|entry| entry.id >= id).filter(|entry| entry.id == id)?;
        // Copy only this entry's strings, or each reply would retain a copy of the whole block.
        let text = |range| block.bytes.get(range).map(Bytes::copy_from_slice).unwrap_or_default();
        Some(block.to_reply(&entry, text))
    }

    pub(crate) fn contains(&self, id: StreamId) -> bool {
        let block = self.blocks.get(self.block_of(id));
        let next = block.and_then(|block| block.entries().find(|entry| entry.id >= id));
        next.is_some_and(|entry| entry.id == id)
    }

    /// Removes an entry. Returns `true` if it existed.
    pub(crate) fn remove(&mut self, id: StreamId) -> bool {
        let index = self.block_of(id);
        if !self.contains(id) {
            return false;
        }
        let Some(block) = self.blocks.get_mut(index).map(Arc::make_mut) else { return false };
        let before = block.bytes.len();
        block.remove(id);
        self.bytes -= before - block.bytes.len();
        self.len -= 1;
        if block.len == 0 {
            self.empty_blocks += 1;
            self.drop_empty_blocks();
        }
        true
    }

    /// Drops empty blocks from both ends, and from the middle once they are the majority.
    fn drop_empty_blocks(&mut self) {
        let is_empty = |block: Option<&Arc<Block>>| block.is_some_and(|block| block.len == 0);
        while is_empty(self.blocks.get(0)) {
            self.blocks.pop_front();
            self.empty_blocks -= 1;
        }
        while is_empty(self.blocks.get(self.blocks.len().wrapping_sub(1))) {
            self.blocks.pop_back();
            self.empty_blocks -= 1;
        }
        if self.empty_blocks > EMPTY_BLOCKS_MAX.max(self.blocks.len() / 2) {
            self.blocks.retain(|block| block.len > 0);
            self.empty_blocks = 0;
        }
    }

    /// Estimates the number of entries between two IDs, up to `max`. Ignores empty blocks, which
    /// snapshots omit, so that all nodes agree.
    pub(crate) fn estimate_count(&self, start: StreamId, end: StreamId, max: usize) -> usize {
        let later = self.blocks.range(self.block_of(start)..usize::MAX);
        let later = later.filter(|block| block.len > 0 && block.first > start);
        let mut count = ENTRIES_MAX as usize;
        for block in later.take_while(|block| block.first <= end) {
            if count >= max {
                break;
            }
            count = count.saturating_add(block.len as usize);
        }
        count.min(max).min(self.len)
    }

    /// Estimates how many entries `trim` removes.
    pub(crate) fn count_trimmed(&self, trim: Trim) -> usize {
        let excess = match trim.kept {
            TrimRule::Newest(max) => {
                self.len.saturating_sub(usize::try_from(max).unwrap_or(usize::MAX))
            }
            TrimRule::From(id) => self.estimate_count(StreamId::MIN, id, usize::MAX),
        };
        let limit = usize::try_from(trim.limit).ok().filter(|limit| *limit > 0);
        excess.min(limit.unwrap_or(usize::MAX))
    }

    /// Removes the oldest entries. Returns their count and the removed blocks, to be freed later.
    pub(crate) fn trim(&mut self, trim: Trim) -> (usize, Option<Self>) {
        if trim.involves_groups() {
            return (self.trim_with_groups(trim), None);
        }
        let limit = usize::try_from(trim.limit).ok().filter(|limit| *limit > 0);
        let mut full_blocks = 0;
        let mut removed = 0;
        let mut partial = 0;
        while let Some(block) = self.blocks.get(full_blocks) {
            let remaining = self.len - removed;
            let entries = block.len as usize;
            if limit.is_some_and(|limit| removed + entries > limit) {
                break;
            }
            let excess = match trim.kept {
                TrimRule::Newest(max) => {
                    remaining.saturating_sub(usize::try_from(max).unwrap_or(usize::MAX))
                }
                TrimRule::From(id) if block.first >= id => 0,
                TrimRule::From(id) => match self.blocks.get(full_blocks + 1) {
                    Some(next) if next.first <= id => entries,
                    _ => block.entries().take_while(|entry| entry.id < id).count(),
                },
            };
            if excess < entries || remaining == 0 {
                partial = if trim.mode == TrimMode::WholeBlocks { 0 } else { excess };
                break;
            }
            self.empty_blocks -= usize::from(entries == 0);
            self.bytes -= block.bytes.len();
            removed += entries;
            full_blocks += 1;
        }
        self.len -= removed + partial;
        if partial > 0
            && let Some(block) = self.blocks.get_mut(full_blocks)
        {
            let before = block.bytes.len();
            Arc::make_mut(block).remove_first(u32::try_from(partial).unwrap_or(u32::MAX));
            self.bytes -= before - block.bytes.len();
        }
        if full_blocks == 0 {
            return (partial, None);
        }
        let [before, _] = self.blocks.trim(full_blocks..usize::MAX);
        self.drop_empty_blocks();
        (removed + partial, Some(Self { blocks: before, ..Self::default() }))
    }
}

/// An iterator over the entries in an ID range, in reply form.
pub(crate) struct EntryIter<S> {
    stream: S,
    ids: (StreamId, StreamId),
    is_reversed: bool,
    /// The index of the next block to load, if any.
    next: Option<usize>,
    /// The remaining entries of the current block, in reverse order.
    positions: Vec<EntryPosition>,
    block: Arc<Block>,
    /// A copy of the current block's bytes, from which replies are sliced.
    bytes: Bytes,
}

impl<S: Deref<Target = Stream>> EntryIter<S> {
    pub(crate) fn new(stream: S, start: StreamId, end: StreamId, is_reversed: bool) -> Self {
        let next = stream.block_of(if is_reversed { end } else { start });
        let block = Arc::new(Block { first: start, added: 0, len: 0, bytes: Vec::new() });
        let next = Some(next);
        let positions = Vec::new();
        let bytes = Bytes::new();
        Self { stream, ids: (start, end), is_reversed, next, positions, block, bytes }
    }

    /// Loads the next block that has entries in range. Returns `false` if there is none.
    fn load_block(&mut self) -> bool {
        let (start, end) = self.ids;
        while let Some(at) = self.next
            && let Some(block) = self.stream.blocks.get(at)
            && block.first <= end
        {
            self.next = if self.is_reversed { at.checked_sub(1) } else { Some(at + 1) };
            let from_start = block.entries().skip_while(|entry| entry.id < start);
            self.positions.extend(from_start.take_while(|entry| entry.id <= end));
            if !self.positions.is_empty() {
                if !self.is_reversed {
                    self.positions.reverse();
                }
                self.bytes = Bytes::copy_from_slice(&block.bytes);
                self.block = Arc::clone(block);
                return true;
            }
            // All further blocks are before `start`.
            if self.is_reversed && block.len > 0 && block.first < start {
                break;
            }
        }
        false
    }
}

impl<S: Deref<Target = Stream>> Iterator for EntryIter<S> {
    type Item = (StreamId, Reply);

    fn next(&mut self) -> Option<Self::Item> {
        if self.positions.is_empty() && !self.load_block() {
            return None;
        }
        let entry = self.positions.pop()?;
        Some((entry.id, self.block.to_reply(&entry, |range| self.bytes.slice(range))))
    }
}
