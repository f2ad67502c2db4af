//! Sorted sets: their commands and their members.

mod geo;
mod geo_search;
pub(super) mod members;
pub(super) mod sorted_algebra;
pub(super) mod sorted_set;
mod trigonometry;
