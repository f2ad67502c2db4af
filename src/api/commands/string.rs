//! Typed string and counter commands. A missing key reads as `None`.

use std::time::Duration;

use super::millis;
use crate::api::{Arg, Args, Call, Db, FromValue};

/// # Strings and counters
impl Db {
    /// Returns the value of a key.
    pub fn get<T: FromValue>(&self, key: impl Arg) -> Call<Option<T>> {
        self.call(("GET", key))
    }

    /// Returns the values of several keys.
    pub fn mget<T: FromValue>(&self, keys: impl Args) -> Call<Vec<Option<T>>> {
        self.call(("MGET", keys))
    }

    /// Sets a key, and removes its expiry.
    pub fn set(&self, key: impl Arg, value: impl Arg) -> Call<()> {
        self.call(("SET", key, value))
    }

    /// Sets a key that expires.
    pub fn set_ex(&self, key: impl Arg, value: impl Arg, ttl: Duration) -> Call<()> {
        self.call(("SET", key, value, "PX", millis(ttl)))
    }

    /// Sets a key if it does not exist. Returns `true` if it was set.
    pub fn set_nx(&self, key: impl Arg, value: impl Arg) -> Call<bool> {
        self.call(("SET", key, value, "NX"))
    }

    /// Sets a key with an expiry unless the key exists. Returns `true` if it was set.
    pub fn set_nx_ex(&self, key: impl Arg, value: impl Arg, ttl: Duration) -> Call<bool> {
        self.call(("SET", key, value, "NX", "PX", millis(ttl)))
    }

    /// Atomically sets several keys from key-value pairs.
    pub fn mset(&self, pairs: impl Args) -> Call<()> {
        self.call(("MSET", pairs))
    }

    /// Deletes a key and returns its value.
    pub fn getdel<T: FromValue>(&self, key: impl Arg) -> Call<Option<T>> {
        self.call(("GETDEL", key))
    }

    /// Appends to a string. Returns its new length.
    pub fn append(&self, key: impl Arg, value: impl Arg) -> Call<u64> {
        self.call(("APPEND", key, value))
    }

    /// Adds 1 to a counter. Returns the new value.
    pub fn incr(&self, key: impl Arg) -> Call<i64> {
        self.call(("INCR", key))
    }

    /// Subtracts 1 from a counter. Returns the new value.
    pub fn decr(&self, key: impl Arg) -> Call<i64> {
        self.call(("DECR", key))
    }

    /// Adds to a counter. Returns the new value.
    pub fn incr_by(&self, key: impl Arg, amount: i64) -> Call<i64> {
        self.call(("INCRBY", key, amount))
    }

    /// Adds to a decimal number. Returns the new value.
    pub fn incr_by_float(&self, key: impl Arg, amount: f64) -> Call<f64> {
        self.call(("INCRBYFLOAT", key, amount))
    }

    /// Returns one bit of a string.
    pub fn getbit(&self, key: impl Arg, offset: u64) -> Call<bool> {
        self.call(("GETBIT", key, offset))
    }

    /// Sets one bit of a string. Returns the bit's previous value.
    pub fn setbit(&self, key: impl Arg, offset: u64, bit: bool) -> Call<bool> {
        self.call(("SETBIT", key, offset, bit))
    }

    /// Counts the bits of a string that are set.
    pub fn bitcount(&self, key: impl Arg) -> Call<u64> {
        self.call(("BITCOUNT", key))
    }
}
