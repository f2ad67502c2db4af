//! Commands on one set and on several sets.

pub(super) mod members;
pub(super) mod set;
pub(super) mod set_algebra;
