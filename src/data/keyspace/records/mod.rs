//! How a database stores its keys and values, and how commands reach them.

pub(super) mod access;
pub(super) mod deferred_drop;
pub(super) mod deletions;
pub(super) mod shards;
pub(super) mod type_counts;
pub(super) mod value;
