//! How a database stores its keys and values, and how commands reach them.

pub(super) mod access;
pub(super) mod census;
pub(super) mod deletions;
pub(super) mod removed;
pub(super) mod shards;
pub(super) mod value;
