//! Commands on hashes and on the expiry of their fields.

pub mod field_expire;
pub mod hash;
