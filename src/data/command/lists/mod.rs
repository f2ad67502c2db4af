//! Commands on lists.

pub mod list;
pub(super) mod parse;
