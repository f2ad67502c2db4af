//! Hashes: their commands, their fields, and fields that expire.

pub(super) mod field_expire;
pub(super) mod fields;
pub(super) mod hash;
pub(super) mod pairs;
