//! Streams: their commands, entries and consumer groups.

pub(super) mod appended;
pub(super) mod claim;
pub(super) mod dump;
pub(super) mod effort;
pub(super) mod entries;
pub(super) mod entry_block;
pub(super) mod group;
mod group_trim;
pub(super) mod info;
pub(super) mod lag;
pub(super) mod read_group;
mod removal;
pub(super) mod restore;
pub(super) mod stream;
pub(super) mod stream_group;
