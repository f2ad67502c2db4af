//! The listings of game rooms: rows, filters and sort orders.
//!
//! `presence/driver` has the public calls. Invariant: nothing here does I/O or reads a clock.

pub(crate) mod access;
mod cache;
mod coercion;
mod filter;
mod row;
mod table;

pub use quorate_data::colyseus_keys::ROOMS_KEY;

pub(crate) use self::cache::Caches;
pub(crate) use self::filter::Search;
pub use self::filter::{Conditions, Order, Sort};
pub use self::row::Row;
pub(crate) use self::table::Table;
