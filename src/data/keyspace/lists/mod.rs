//! Lists: their commands and their elements.

pub(super) mod list;
pub(super) mod sequence;
