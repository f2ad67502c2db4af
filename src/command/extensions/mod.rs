//! Commands that Redis lacks: bound state, claims, the bridge, eviction and cluster settings.

pub mod bound;
pub mod bridge;
pub mod claim;
pub mod cluster;
pub mod eviction;
pub mod settings;
