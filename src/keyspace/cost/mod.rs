//! What the state and its commands cost: size, growth, the size limit, and work per entry.

pub(super) mod effort;
pub(super) mod footprint;
pub(super) mod growth;
pub(super) mod quota;
