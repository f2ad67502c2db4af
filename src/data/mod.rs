//! The replicated data, the commands that change it, and Redis' formats.

#[cfg_attr(not(clippy), doc(hidden))]
pub mod command;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod keyspace;
pub(crate) mod listings;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod lua;
#[doc(hidden)]
pub mod rdb;
#[doc(hidden)]
pub mod resp;
