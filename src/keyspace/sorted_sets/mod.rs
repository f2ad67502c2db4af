//! Sorted sets: their commands and their members.

pub(super) mod members;
pub(super) mod sorted_algebra;
pub(super) mod sorted_set;
