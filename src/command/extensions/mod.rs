//! Commands that Redis does not have: bound state, claims, the bridge and cluster settings.

pub mod bound;
pub mod bridge;
pub mod claim;
pub mod cluster;
pub mod settings;
