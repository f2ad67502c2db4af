//! Typed hash commands. A missing key behaves like an empty hash.

use std::time::Duration;

use super::millis;
use crate::api::{Arg, Args, Call, Db, FromValue};

/// # Hashes
impl Db {
    /// Returns the value of a field.
    pub fn hget<T: FromValue>(&self, key: impl Arg, field: impl Arg) -> Call<Option<T>> {
        self.call(("HGET", key, field))
    }

    /// Returns the values of several fields.
    pub fn hmget<T: FromValue>(&self, key: impl Arg, fields: impl Args) -> Call<Vec<Option<T>>> {
        self.call(("HMGET", key, fields))
    }

    /// Returns all fields and values, as a map or a `Vec` of pairs.
    pub fn hgetall<C: FromValue>(&self, key: impl Arg) -> Call<C> {
        self.call(("HGETALL", key))
    }

    /// Returns the names of all fields.
    pub fn hkeys<T: FromValue>(&self, key: impl Arg) -> Call<Vec<T>> {
        self.call(("HKEYS", key))
    }

    /// Returns the values of all fields.
    pub fn hvals<T: FromValue>(&self, key: impl Arg) -> Call<Vec<T>> {
        self.call(("HVALS", key))
    }

    /// Counts the fields.
    pub fn hlen(&self, key: impl Arg) -> Call<u64> {
        self.call(("HLEN", key))
    }

    /// Returns `true` if a field exists.
    pub fn hexists(&self, key: impl Arg, field: impl Arg) -> Call<bool> {
        self.call(("HEXISTS", key, field))
    }

    /// Sets a field. Returns `true` if it is new.
    pub fn hset(&self, key: impl Arg, field: impl Arg, value: impl Arg) -> Call<bool> {
        self.call(("HSET", key, field, value))
    }

    /// Sets several fields from field-value pairs. Returns the number of new fields.
    pub fn hset_all(&self, key: impl Arg, pairs: impl Args) -> Call<u64> {
        self.call(("HSET", key, pairs))
    }

    /// Sets a field if it does not exist. Returns `true` if it was set.
    pub fn hset_nx(&self, key: impl Arg, field: impl Arg, value: impl Arg) -> Call<bool> {
        self.call(("HSETNX", key, field, value))
    }

    /// Sets a field that expires.
    pub fn hset_ex(
        &self,
        key: impl Arg,
        field: impl Arg,
        value: impl Arg,
        ttl: Duration,
    ) -> Call<()> {
        self.call(("HSETEX", key, "PX", millis(ttl), "FIELDS", 1, field, value))
    }

    /// Adds to the counter in a field. Returns the new value.
    pub fn hincr_by(&self, key: impl Arg, field: impl Arg, amount: i64) -> Call<i64> {
        self.call(("HINCRBY", key, field, amount))
    }

    /// Deletes fields. Returns the number of fields deleted.
    pub fn hdel(&self, key: impl Arg, fields: impl Args) -> Call<u64> {
        self.call(("HDEL", key, fields))
    }
}
