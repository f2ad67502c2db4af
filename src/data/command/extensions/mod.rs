//! Commands that Redis lacks: bound state, claims, the bridge, eviction and cluster settings.

pub(super) mod attachment;
pub mod bound;
pub mod bridge;
pub mod claim;
pub mod cluster;
mod delta;
pub mod eviction;
pub(super) mod session;
pub mod settings;
