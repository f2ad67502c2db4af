//! Commands on sorted sets, and their scores.

pub mod geo;
pub mod geohash;
pub(super) mod parse;
pub mod score;
pub mod sorted_algebra;
pub mod sorted_set;
