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
use crate::command::stream::{Trim, TrimRule};
use crate::command::{Reply, StreamId};
use crate::keyspace::collections::chunks::Chunks;
use crate::keyspace::cost::footprint::{BLOCK_COST, cost_of};

/// So many blocks without entries may stay whatever the size of the stream.
const EMPTY_BLOCKS_MAX: usize = 64;

/// Entries with IDs that grow.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    blocks: Chunks<Arc<Block>>,
    /// How many blocks have lost all their entries and stand between others.
    empty_blocks: usize,
    len: usize,
    /// How many bytes the blocks have together.
    bytes: usize,
    /// The greatest ID that an entry has had, or that was set.
    pub(crate) last: StreamId,
    /// The greatest ID that was removed by a client.
    pub(crate) deleted: StreamId,
    /// How many entries it has ever had.
    pub(crate) added: u64,
    pub(crate) groups: Groups,
}

/// Equal if they have the same entries and groups, and what comes next is kept alike.
impl PartialEq for Stream {
    fn eq(&self, other: &Self) -> bool {
        let metadata = |stream: &Self| (stream.len, stream.last, stream.deleted, stream.added);
        metadata(self) == metadata(other)
            && self.groups == other.groups
            && self.blocks().eq(other.blocks())
    }
}

impl Stream {
    /// How many entries there are.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Its size. Blocks without entries, which no snapshot has, do not count.
    pub(crate) fn footprint(&self) -> u64 {
        cost_of(self.count_blocks(), BLOCK_COST, self.bytes).saturating_add(self.groups.footprint())
    }

    /// How many pieces of memory it has.
    pub(crate) fn allocations(&self) -> usize {
        let groups = self.groups.values().map(|group| group.allocations());
        groups.fold(self.count_blocks(), usize::saturating_add)
    }

    /// The blocks that have entries.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = &Arc<Block>> {
        self.blocks.iter().filter(|block| block.len > 0)
    }

    /// How many they are.
    pub(crate) fn count_blocks(&self) -> usize {
        self.blocks.len() - self.empty_blocks
    }

    /// The ID of the first entry.
    pub(crate) fn first_id(&self) -> Option<StreamId> {
        self.blocks.get(0)?.entries().next().map(|entry| entry.id)
    }

    /// The ID of the last entry.
    pub(crate) fn last_id(&self) -> Option<StreamId> {
        self.blocks.get(self.blocks.len().checked_sub(1)?)?.last()
    }

    /// Adds an entry behind all others; its ID is greater than [`Stream::last`].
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
            // It grows no more. One that is shared has no space to spare.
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

    /// Puts a block of a snapshot behind all others; tells whether it fits there.
    pub(crate) fn push_block(&mut self, block: Block) -> bool {
        let is_ordered = self.last_id().is_none_or(|last| last < block.first);
        self.len += block.len as usize;
        self.bytes += block.bytes.len();
        self.blocks.push_back(Arc::new(block));
        is_ordered
    }

    /// The place of the block that has an ID, if any has. Cost: O(log n).
    fn block_of(&self, id: StreamId) -> usize {
        let (mut low, mut high) = (0, self.blocks.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.blocks.get(middle) {
                Some(block) if block.first <= id => low = middle + 1,
                _ => high = middle,
            }
        }
        low.saturating_sub(1)
    }

    /// An entry as it is replied.
    pub(crate) fn get(&self, id: StreamId) -> Option<Reply> {
        let block = self.blocks.get(self.block_of(id))?;
        let entry = block.entries().find(|entry| entry.id >= id).filter(|entry| entry.id == id)?;
        // Its words alone: many that are asked for one by one would keep a copy of the block each.
        let text = |range| block.bytes.get(range).map(Bytes::copy_from_slice).unwrap_or_default();
        Some(block.to_reply(&entry, text))
    }

    pub(crate) fn contains(&self, id: StreamId) -> bool {
        let block = self.blocks.get(self.block_of(id));
        let next = block.and_then(|block| block.entries().find(|entry| entry.id >= id));
        next.is_some_and(|entry| entry.id == id)
    }

    /// Removes an entry; tells whether it was there.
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

    /// Holds the invariant about blocks without entries, and lets no more of them stand than others.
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

    /// About how many entries stand between two IDs, up to `most`. Blocks without entries, which no snapshot has, do not count, so
    /// that all nodes say the same.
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

    /// About how many entries a trim removes.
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

    /// Removes the oldest entries; gives how many, and what is to be freed.
    pub(crate) fn trim(&mut self, trim: Trim) -> (usize, Option<Self>) {
        let limit = usize::try_from(trim.limit).ok().filter(|limit| *limit > 0);
        let (mut full_blocks, mut removed, mut partial) = (0, 0, 0);
        while let Some(block) = self.blocks.get(full_blocks) {
            let (remaining, entries) = (self.len - removed, block.len as usize);
            if limit.is_some_and(|limit| removed + entries > limit) {
                break;
            }
            // How many of its entries are to go.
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
                partial = if trim.is_rough { 0 } else { excess };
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

/// The entries between two IDs, one by one, as they are replied.
pub(crate) struct EntryIter<S> {
    stream: S,
    ids: (StreamId, StreamId),
    is_reversed: bool,
    /// The place of the next block; none behind the last.
    next: Option<usize>,
    /// What is left of the block before, the next entry last.
    positions: Vec<EntryPosition>,
    block: Arc<Block>,
    /// The bytes of that block.
    bytes: Bytes,
}

impl<S: Deref<Target = Stream>> EntryIter<S> {
    pub(crate) fn new(stream: S, start: StreamId, end: StreamId, is_reversed: bool) -> Self {
        let next = stream.block_of(if is_reversed { end } else { start });
        let block = Arc::new(Block { first: start, added: 0, len: 0, bytes: Vec::new() });
        let (next, positions, bytes) = (Some(next), Vec::new(), Bytes::new());
        Self { stream, ids: (start, end), is_reversed, next, positions, block, bytes }
    }

    /// Takes the entries of the next block that has some; tells whether there is one.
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
            // All that comes next is before the first ID.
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
