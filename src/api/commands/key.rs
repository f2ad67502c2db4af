//! Typed calls on keys of any type.
//!
//! Owns their Rust form. Invariant: Redis' negative times become variants of [`Ttl`].

use std::time::Duration;

use super::millis;
use crate::api::{Arg, Args, Call, Db, FromValue};

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ttl {
    /// The key does not exist.
    Missing,
    /// It does not expire.
    Forever,
    /// It expires after this time.
    Left(Duration),
}

/// # Keys of any type
impl Db {
    /// Deletes keys. Gives how many there were.
    pub fn del(&self, keys: impl Args) -> Call<u64> {
        self.call(("DEL", keys))
    }

    /// Tells whether a key exists.
    pub fn exists(&self, key: impl Arg) -> Call<bool> {
        self.call(("EXISTS", key))
    }

    /// Lets a key expire. Tells whether it exists.
    pub fn expire(&self, key: impl Arg, ttl: Duration) -> Call<bool> {
        self.call(("PEXPIRE", key, millis(ttl)))
    }

    /// Removes the expiry of a key. Tells whether it had one.
    pub fn persist(&self, key: impl Arg) -> Call<bool> {
        self.call(("PERSIST", key))
    }

    /// Tells when a key expires.
    pub fn ttl(&self, key: impl Arg) -> Call<Ttl> {
        self.call(("PTTL", key)).map(|millis: i64| match u64::try_from(millis) {
            Ok(millis) => Ttl::Left(Duration::from_millis(millis)),
            Err(_) if millis == -1 => Ttl::Forever,
            Err(_) => Ttl::Missing,
        })
    }

    /// Renames a key, and replaces what had the new name.
    pub fn rename(&self, key: impl Arg, to: impl Arg) -> Call<()> {
        self.call(("RENAME", key, to))
    }

    /// Gives all keys that match a glob pattern. It looks at every key, so prefer [`Db::scan`] for a large state.
    pub fn keys<T: FromValue>(&self, pattern: impl Arg) -> Call<Vec<T>> {
        self.call(("KEYS", pattern))
    }

    /// Looks at about `count` keys. Gives the next cursor, and the keys that match. The first and the last cursor are 0.
    pub fn scan<T: FromValue>(
        &self,
        cursor: u64,
        pattern: impl Arg,
        count: usize,
    ) -> Call<(u64, Vec<T>)> {
        self.call(("SCAN", cursor, "MATCH", pattern, "COUNT", count))
    }
}
