//! Commands on sorted sets, and their scores.

pub(super) mod parse;
pub mod score;
pub mod sorted_algebra;
pub mod sorted_set;
