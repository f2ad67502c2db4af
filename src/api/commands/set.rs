//! Typed set commands. A missing key behaves like an empty set.

use crate::api::{Arg, Args, Call, Db, FromValue};

/// # Sets
impl Db {
    /// Adds members. Returns the number of new members.
    pub fn sadd(&self, key: impl Arg, members: impl Args) -> Call<u64> {
        self.call(("SADD", key, members))
    }

    /// Removes members. Returns the number of members removed.
    pub fn srem(&self, key: impl Arg, members: impl Args) -> Call<u64> {
        self.call(("SREM", key, members))
    }

    /// Returns all members, as a set or a `Vec`.
    pub fn smembers<C: FromValue>(&self, key: impl Arg) -> Call<C> {
        self.call(("SMEMBERS", key))
    }

    /// Returns `true` if the set contains `member`.
    pub fn sismember(&self, key: impl Arg, member: impl Arg) -> Call<bool> {
        self.call(("SISMEMBER", key, member))
    }

    /// Counts the members.
    pub fn scard(&self, key: impl Arg) -> Call<u64> {
        self.call(("SCARD", key))
    }

    /// Removes and returns a random member.
    pub fn spop<T: FromValue>(&self, key: impl Arg) -> Call<Option<T>> {
        self.call(("SPOP", key))
    }

    /// Returns the members that are in all of the sets.
    pub fn sinter<C: FromValue>(&self, keys: impl Args) -> Call<C> {
        self.call(("SINTER", keys))
    }

    /// Returns the members that are in any of the sets.
    pub fn sunion<C: FromValue>(&self, keys: impl Args) -> Call<C> {
        self.call(("SUNION", keys))
    }
}
