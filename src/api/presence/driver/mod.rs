//! The matchmaking driver, which lists and finds game rooms.
//!
//! The rows are in the hash `roomcaches`, from room id to JSON text, as Colyseus stores them in
//! Redis. Invariant: if two processes insert the same room, exactly one is told that it owns the
//! room.
//!
//! A `Driver` stores the list of rooms that a matchmaker searches. This finds the fullest unlocked
//! room for a game mode:
//!
//! ```rust
//! use quorate::presence::driver::{Conditions, Driver, Error, Order, Row, Sort};
//!
//! async fn join(rooms: &dyn Driver) -> Result<Option<Row>, Error> {
//!     let open = Conditions::none().and("name", "chess").and("locked", false).and("mode", "blitz"); // `mode` is in the metadata
//!     rooms.find_one(&open, &Sort::none().by("clients", Order::Descending)).await
//! }
//! ```
//!
//! In a cluster, each query runs on a node that has a copy of the data, and a room's listing is
//! removed when its process ends.

mod cluster;
mod error;
mod json;
mod local;
mod order;
mod redis;
mod seats;
mod traffic;

use std::collections::BTreeMap;
use std::fmt::Debug;

use async_trait::async_trait;
use serde_json::{Map, Value};

pub use self::cluster::ClusterDriver;
pub use self::error::Error;
pub use self::json::Listing;
pub use self::local::LocalDriver;
pub use self::redis::RedisDriver;
#[doc(hidden)]
pub use self::seats::Found;
#[doc(hidden)]
pub use crate::node::game_rooms::matchmaking::{Accuracy, CreationLock, Place};
pub use crate::node::listings::{Conditions, Order, ROOMS_KEY, Row, Sort};

/// The room listings of all processes, modelled on the matchmaker driver of Colyseus 0.18.
///
/// [`LocalDriver`], [`ClusterDriver`] and [`RedisDriver`] are interchangeable implementations.
#[async_trait]
pub trait Driver: Debug + Send + Sync {
    /// Returns `true` if the room is listed.
    ///
    /// # Errors
    /// Fails if the listings cannot be read.
    async fn has(&self, room_id: &str) -> Result<bool, Error>;

    /// Returns all matching rows, sorted.
    ///
    /// # Errors
    /// Fails if the listings cannot be read.
    async fn query(&self, conditions: &Conditions, sort: &Sort) -> Result<Vec<Row>, Error>;

    /// Returns the first matching row. A `roomId` condition makes this a direct lookup.
    ///
    /// # Errors
    /// Fails if the listings cannot be read.
    async fn find_one(&self, conditions: &Conditions, sort: &Sort) -> Result<Option<Row>, Error>;

    /// Returns the rows of the given rooms by id, omitting those that are not listed.
    ///
    /// # Errors
    /// Fails if the listings cannot be read.
    async fn find_by_ids(&self, room_ids: &[String]) -> Result<BTreeMap<String, Row>, Error>;

    /// Adds a room unless its id is taken. Of several concurrent callers, only one gets `true`.
    ///
    /// # Errors
    /// Fails if the write is not confirmed; see [`Error::effect_is_none`].
    async fn insert(&self, row: &Row) -> Result<bool, Error>;

    /// Inserts or overwrites a room's row. Returns `true` if the row was written.
    ///
    /// # Errors
    /// Fails if the write is not confirmed; see [`Error::effect_is_none`].
    async fn persist(&self, row: &Row) -> Result<bool, Error>;

    /// Sets and increments fields of a room. Returns the new row, or `None` if it is not listed.
    ///
    /// # Errors
    /// Fails if the write is not confirmed; see [`Error::effect_is_none`].
    async fn update(
        &self,
        room_id: &str,
        set: &Map<String, Value>,
        increment: &Map<String, Value>,
    ) -> Result<Option<Row>, Error>;

    /// Removes a room. Returns `true` if it was listed.
    ///
    /// # Errors
    /// Fails if the write is not confirmed; see [`Error::effect_is_none`].
    async fn remove(&self, room_id: &str) -> Result<bool, Error>;

    /// Removes all rooms of one process and returns their number.
    ///
    /// # Errors
    /// Fails if the removal is not confirmed. Some rooms may have been removed.
    async fn cleanup(&self, process_id: &str) -> Result<usize, Error>;

    /// Removes all rooms. Intended for tests.
    ///
    /// # Errors
    /// Fails if the write is not confirmed; see [`Error::effect_is_none`].
    async fn clear(&self) -> Result<(), Error>;

    /// Waits until the driver can be used.
    ///
    /// # Errors
    /// Fails if the driver cannot start.
    async fn boot(&self) -> Result<(), Error>;

    /// Shuts the driver down. A [`RedisDriver`] shuts down its presence; a [`ClusterDriver`] waits
    /// for writes in flight and leaves its node running.
    async fn shutdown(&self);
}
