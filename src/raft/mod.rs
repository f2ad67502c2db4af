//! One order of writes, and reads that see it, within one formation.

pub(crate) mod config;
pub(crate) mod error;
pub(crate) mod observers;
pub(crate) mod replica;
pub(crate) mod requests;
pub(crate) mod session;
