//! Typed list commands. Unlike in Redis, a zero timeout does not mean "wait forever".

use std::time::Duration;

use super::wait_seconds;
use crate::api::{Arg, Args, Call, Db, FromValue};

/// # Lists
impl Db {
    /// Adds elements at the head. Returns the new length.
    pub fn lpush(&self, key: impl Arg, elements: impl Args) -> Call<u64> {
        self.call(("LPUSH", key, elements))
    }

    /// Adds elements at the tail. Returns the new length.
    pub fn rpush(&self, key: impl Arg, elements: impl Args) -> Call<u64> {
        self.call(("RPUSH", key, elements))
    }

    /// Removes and returns the first element.
    pub fn lpop<T: FromValue>(&self, key: impl Arg) -> Call<Option<T>> {
        self.call(("LPOP", key))
    }

    /// Removes and returns the last element.
    pub fn rpop<T: FromValue>(&self, key: impl Arg) -> Call<Option<T>> {
        self.call(("RPOP", key))
    }

    /// Removes and returns the first element, waiting up to `timeout` if the list is empty.
    /// `Duration::MAX` waits forever. See also [`Call::with_receipt`].
    pub fn blpop<T: FromValue>(&self, key: impl Arg, timeout: Duration) -> Call<Option<T>> {
        self.blocking_pop("BLPOP", key, timeout)
    }

    /// Removes and returns the last element, waiting like [`Db::blpop`].
    pub fn brpop<T: FromValue>(&self, key: impl Arg, timeout: Duration) -> Call<Option<T>> {
        self.blocking_pop("BRPOP", key, timeout)
    }

    /// Returns the elements from `first` to `last`, inclusive. Index -1 is the tail.
    pub fn lrange<T: FromValue>(&self, key: impl Arg, first: i64, last: i64) -> Call<Vec<T>> {
        self.call(("LRANGE", key, first, last))
    }

    /// Returns the element at an index. -1 is the tail.
    pub fn lindex<T: FromValue>(&self, key: impl Arg, index: i64) -> Call<Option<T>> {
        self.call(("LINDEX", key, index))
    }

    /// Counts the elements.
    pub fn llen(&self, key: impl Arg) -> Call<u64> {
        self.call(("LLEN", key))
    }

    /// Removes up to `count` occurrences of `element` and returns the number removed. A negative
    /// `count` searches from the tail, and 0 removes all occurrences.
    pub fn lrem(&self, key: impl Arg, count: i64, element: impl Arg) -> Call<u64> {
        self.call(("LREM", key, count, element))
    }

    /// Keeps only the elements from `first` to `last`.
    pub fn ltrim(&self, key: impl Arg, first: i64, last: i64) -> Call<()> {
        self.call(("LTRIM", key, first, last))
    }

    fn blocking_pop<T: FromValue>(
        &self,
        name: &str,
        key: impl Arg,
        timeout: Duration,
    ) -> Call<Option<T>> {
        let call = self.call::<Option<((), T)>>((name, key, wait_seconds(timeout)));
        call.map(|popped| popped.map(|(_key, element)| element))
    }
}
