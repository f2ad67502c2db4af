//! Typed commands for keys of any type.

use std::time::Duration;

use super::millis;
use crate::api::{Arg, Args, Call, Db, FromValue};

/// The remaining time to live of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ttl {
    /// The key does not exist.
    Missing,
    /// The key does not expire.
    Forever,
    /// The key expires after this duration.
    Left(Duration),
}

/// # Keys of any type
impl Db {
    /// Deletes keys. Returns the number of keys deleted.
    pub fn del(&self, keys: impl Args) -> Call<u64> {
        self.call(("DEL", keys))
    }

    /// Returns `true` if a key exists.
    pub fn exists(&self, key: impl Arg) -> Call<bool> {
        self.call(("EXISTS", key))
    }

    /// Sets the time to live of a key. Returns `true` if the key exists.
    pub fn expire(&self, key: impl Arg, ttl: Duration) -> Call<bool> {
        self.call(("PEXPIRE", key, millis(ttl)))
    }

    /// Removes the expiry of a key. Returns `true` if it had one.
    pub fn persist(&self, key: impl Arg) -> Call<bool> {
        self.call(("PERSIST", key))
    }

    /// Returns the remaining time to live of a key.
    pub fn ttl(&self, key: impl Arg) -> Call<Ttl> {
        self.call(("PTTL", key)).map(|millis: i64| match u64::try_from(millis) {
            Ok(millis) => Ttl::Left(Duration::from_millis(millis)),
            Err(_) if millis == -1 => Ttl::Forever,
            Err(_) => Ttl::Missing,
        })
    }

    /// Renames a key, overwriting any existing key named `to`.
    pub fn rename(&self, key: impl Arg, to: impl Arg) -> Call<()> {
        self.call(("RENAME", key, to))
    }

    /// Returns all keys that match a glob pattern. Visits every key, so prefer [`Db::scan`] for a
    /// large database.
    pub fn keys<T: FromValue>(&self, pattern: impl Arg) -> Call<Vec<T>> {
        self.call(("KEYS", pattern))
    }

    /// Scans about `count` keys and returns the next cursor and the matches. A scan starts with
    /// cursor 0 and is complete when the returned cursor is 0.
    pub fn scan<T: FromValue>(
        &self,
        cursor: u64,
        pattern: impl Arg,
        count: usize,
    ) -> Call<(u64, Vec<T>)> {
        self.call(("SCAN", cursor, "MATCH", pattern, "COUNT", count))
    }
}
