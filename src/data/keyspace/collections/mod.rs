//! The data structures behind all value types, and ways to sample and scan them.

mod buffer;
pub(super) mod capacity;
pub(super) mod chunks;
pub(super) mod element;
pub(super) mod index;
pub(super) mod integers;
pub(super) mod packed;
pub(super) mod rank_tree;
pub(super) mod sample;
pub(super) mod sorted_map;
pub(super) mod table;
pub(super) mod text;
pub(super) mod walk;
