//! Typed sorted set commands. A member precedes its score in both arguments and results.

use crate::api::{Arg, Args, Call, Db, FromValue};

/// # Sorted sets
impl Db {
    /// Sets the score of a member. Returns `true` if the member is new.
    pub fn zadd(&self, key: impl Arg, member: impl Arg, score: f64) -> Call<bool> {
        self.call(("ZADD", key, score, member))
    }

    /// Adds to the score of a member. Returns the new score.
    pub fn zincr_by(&self, key: impl Arg, member: impl Arg, amount: f64) -> Call<f64> {
        self.call(("ZINCRBY", key, amount, member))
    }

    /// Removes members. Returns the number of members removed.
    pub fn zrem(&self, key: impl Arg, members: impl Args) -> Call<u64> {
        self.call(("ZREM", key, members))
    }

    /// Returns the score of a member.
    pub fn zscore(&self, key: impl Arg, member: impl Arg) -> Call<Option<f64>> {
        self.call(("ZSCORE", key, member))
    }

    /// Returns the rank of a member. The lowest score has rank 0.
    pub fn zrank(&self, key: impl Arg, member: impl Arg) -> Call<Option<u64>> {
        self.call(("ZRANK", key, member))
    }

    /// Returns the rank of a member. The highest score has rank 0.
    pub fn zrevrank(&self, key: impl Arg, member: impl Arg) -> Call<Option<u64>> {
        self.call(("ZREVRANK", key, member))
    }

    /// Counts the members.
    pub fn zcard(&self, key: impl Arg) -> Call<u64> {
        self.call(("ZCARD", key))
    }

    /// Returns the members ranked `first` to `last`, lowest score first. -1 is the last rank.
    pub fn zrange<T: FromValue>(&self, key: impl Arg, first: i64, last: i64) -> Call<Vec<T>> {
        self.call(("ZRANGE", key, first, last))
    }

    /// Like [`Db::zrange`], but highest score first.
    pub fn zrevrange<T: FromValue>(&self, key: impl Arg, first: i64, last: i64) -> Call<Vec<T>> {
        self.call(("ZRANGE", key, first, last, "REV"))
    }

    /// Like [`Db::zrange`], but includes the scores. Whole scores can be read as integers.
    pub fn zrange_with_scores<T: FromValue, S: FromValue>(
        &self,
        key: impl Arg,
        first: i64,
        last: i64,
    ) -> Call<Vec<(T, S)>> {
        self.call(("ZRANGE", key, first, last, "WITHSCORES"))
    }

    /// Like [`Db::zrange_with_scores`], but highest score first.
    pub fn zrevrange_with_scores<T: FromValue, S: FromValue>(
        &self,
        key: impl Arg,
        first: i64,
        last: i64,
    ) -> Call<Vec<(T, S)>> {
        self.call(("ZRANGE", key, first, last, "REV", "WITHSCORES"))
    }

    /// Returns the members with a score from `min` to `max`, inclusive.
    pub fn zrange_by_score<T: FromValue>(&self, key: impl Arg, min: f64, max: f64) -> Call<Vec<T>> {
        self.call(("ZRANGE", key, min, max, "BYSCORE"))
    }

    /// Removes and returns up to `count` members with the lowest scores.
    pub fn zpopmin<T: FromValue, S: FromValue>(
        &self,
        key: impl Arg,
        count: usize,
    ) -> Call<Vec<(T, S)>> {
        self.call(("ZPOPMIN", key, count))
    }

    /// Removes and returns up to `count` members with the highest scores.
    pub fn zpopmax<T: FromValue, S: FromValue>(
        &self,
        key: impl Arg,
        count: usize,
    ) -> Call<Vec<(T, S)>> {
        self.call(("ZPOPMAX", key, count))
    }
}
