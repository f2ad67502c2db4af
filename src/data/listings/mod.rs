//! The listings of game rooms: rows, filters and sort orders.
//!
//! `presence/driver` has the public calls. Invariant: nothing here does I/O or reads a clock.

pub(crate) mod access;
mod cache;
mod coercion;
mod filter;
mod row;
mod table;
mod unseen;

pub(crate) use self::cache::Caches;
pub(crate) use self::filter::Search;
pub use self::filter::{Conditions, Order, Sort};
pub use self::row::Row;
pub(crate) use self::table::Table;
pub(crate) use self::unseen::warning_of_unseen;

/// The hash of listings by room id. Source: `@colyseus/redis-driver` 0.14 to 0.18.
pub const ROOMS_KEY: &str = "roomcaches";
