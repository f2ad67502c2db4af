//! Typed calls on streams.
//!
//! Owns their Rust form. Invariant: a read that finds nothing gives no entries, also after a wait.

use std::time::Duration;

use super::wait_millis;
use crate::api::{Arg, Args, Call, Db, FromValue};
use crate::command::StreamId;

/// # Streams
///
/// An entry is its id with its fields. The fields are read as a map or a `Vec` of pairs.
impl Db {
    /// Appends an entry, from pairs of field and value. Gives its id.
    pub fn xadd(&self, key: impl Arg, pairs: impl Args) -> Call<StreamId> {
        self.call(("XADD", key, "*", pairs))
    }

    /// Counts the entries.
    pub fn xlen(&self, key: impl Arg) -> Call<u64> {
        self.call(("XLEN", key))
    }

    /// Gives up to `count` entries from `first` to `last`, both included.
    pub fn xrange<C: FromValue>(
        &self,
        key: impl Arg,
        first: StreamId,
        last: StreamId,
        count: usize,
    ) -> Call<Vec<(StreamId, C)>> {
        self.call(("XRANGE", key, first, last, "COUNT", count))
    }

    /// Gives up to `count` entries behind `after`. If there are none, it waits as [`Db::blpop`] does.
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

    /// Keeps only the newest `length` entries. Gives how many it removed.
    pub fn xtrim(&self, key: impl Arg, length: u64) -> Call<u64> {
        self.call(("XTRIM", key, "MAXLEN", length))
    }

    /// Deletes entries by their ids. Gives how many there were.
    pub fn xdel(&self, key: impl Arg, ids: impl Args) -> Call<u64> {
        self.call(("XDEL", key, ids))
    }

    /// Creates a consumer group that reads the entries behind `after`, and the stream if it is missing. An existing group is the error `BUSYGROUP`.
    pub fn xgroup_create(&self, key: impl Arg, group: impl Arg, after: StreamId) -> Call<()> {
        self.call(("XGROUP", "CREATE", key, group, after, "MKSTREAM"))
    }

    /// Gives a consumer up to `count` entries that its group has not read. If there are none, it waits as [`Db::blpop`] does.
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

    /// Marks entries as done for a group. Gives how many were pending.
    pub fn xack(&self, key: impl Arg, group: impl Arg, ids: impl Args) -> Call<u64> {
        self.call(("XACK", key, group, ids))
    }

    fn read_entries<C: FromValue>(&self, words: impl Args) -> Call<Vec<(StreamId, C)>> {
        let call = self.call::<Option<((), Vec<(StreamId, C)>)>>(words);
        call.map(|stream| stream.map(|(_key, entries)| entries).unwrap_or_default())
    }
}
