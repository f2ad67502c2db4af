//! Commands on streams and their consumer groups.

pub(super) mod group_parse;
pub(super) mod parse;
pub mod removal;
pub mod stream;
pub mod stream_group;
pub mod stream_id;
