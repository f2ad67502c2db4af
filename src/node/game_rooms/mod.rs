//! Searches among the listings of game rooms, for the drivers of Colyseus and of Rust.
//!
//! A join's search and its lock are in `matchmaking.rs`, and all other searches in `rooms.rs`.
//! `deferred` keeps the counts of clients out of the log. The rows, their filters and their order
//! are in `src/node/listings`. `census.rs` counts rooms and players for the metrics.

pub(crate) mod census;
pub(super) mod deferred;
pub(crate) mod matchmaking;
pub(crate) mod rooms;
