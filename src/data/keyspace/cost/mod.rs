//! Cost accounting: the state's size, its growth and limit, and the work per entry.

pub(super) mod effort;
pub(super) mod footprint;
pub(super) mod growth;
pub(super) mod quota;
