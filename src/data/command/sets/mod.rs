//! Commands on one set and on several sets.

pub mod set;
pub mod set_algebra;
