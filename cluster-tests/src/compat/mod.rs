//! Compatibility with Redis and its clients.

pub mod driver;
pub mod presence;
pub mod script;
