//! Typed stream commands. A read that finds nothing or times out returns an empty list.

use std::time::Duration;

use quorate_data::command::StreamId;

use super::wait_millis;
use crate::api::{Arg, Args, Call, Db, FromValue};

/// # Streams
///
/// An entry consists of an id and fields. The fields are read as a map or a `Vec` of pairs.
impl Db {
    /// Appends an entry made of field-value pairs and returns its id.
    pub fn xadd(&self, key: impl Arg, pairs: impl Args) -> Call<StreamId> {
        self.call(("XADD", key, "*", pairs))
    }

    /// Counts the entries.
    pub fn xlen(&self, key: impl Arg) -> Call<u64> {
        self.call(("XLEN", key))
    }

    /// Returns up to `count` entries from `first` to `last`, inclusive.
    pub fn xrange<C: FromValue>(
        &self,
        key: impl Arg,
        first: StreamId,
        last: StreamId,
        count: usize,
    ) -> Call<Vec<(StreamId, C)>> {
        self.call(("XRANGE", key, first, last, "COUNT", count))
    }

    /// Returns up to `count` entries newer than `after`, waiting like [`Db::blpop`] if none exist.
    pub fn xread<C: FromValue>(
        &self,
        key: impl Arg,
        after: StreamId,
        count: usize,
        timeout: Duration,
    ) -> Call<Vec<(StreamId, C)>> {
        self.read_entries((
            "XREAD",
            "COUNT",
            count,
            "BLOCK",
            wait_millis(timeout),
            "STREAMS",
            key,
            after,
        ))
    }

    /// Trims the stream to its newest `length` entries. Returns the number of entries removed.
    pub fn xtrim(&self, key: impl Arg, length: u64) -> Call<u64> {
        self.call(("XTRIM", key, "MAXLEN", length))
    }

    /// Deletes entries by id. Returns the number of entries deleted.
    pub fn xdel(&self, key: impl Arg, ids: impl Args) -> Call<u64> {
        self.call(("XDEL", key, ids))
    }

    /// Creates a consumer group that reads entries newer than `after`, creating the stream if
    /// needed. Fails with `BUSYGROUP` if the group exists.
    pub fn xgroup_create(&self, key: impl Arg, group: impl Arg, after: StreamId) -> Call<()> {
        self.call(("XGROUP", "CREATE", key, group, after, "MKSTREAM"))
    }

    /// Delivers to `consumer` up to `count` entries that its group has not read yet, waiting like
    /// [`Db::blpop`] if there are none.
    pub fn xreadgroup<C: FromValue>(
        &self,
        key: impl Arg,
        group: impl Arg,
        consumer: impl Arg,
        count: usize,
        timeout: Duration,
    ) -> Call<Vec<(StreamId, C)>> {
        let options = ("COUNT", count, "BLOCK", wait_millis(timeout));
        self.read_entries(("XREADGROUP", "GROUP", group, consumer, options, "STREAMS", key, ">"))
    }

    /// Acknowledges entries for a group. Returns how many of them were pending.
    pub fn xack(&self, key: impl Arg, group: impl Arg, ids: impl Args) -> Call<u64> {
        self.call(("XACK", key, group, ids))
    }

    fn read_entries<C: FromValue>(&self, words: impl Args) -> Call<Vec<(StreamId, C)>> {
        let call = self.call::<Option<((), Vec<(StreamId, C)>)>>(words);
        call.map(|stream| stream.map(|(_key, entries)| entries).unwrap_or_default())
    }
}
