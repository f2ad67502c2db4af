//! How a command accesses the keys of its database.
//!
//! Enforces the rules that all types share: an expired key is absent, an emptied collection is
//! removed, and a change advances the revision that `WATCH` compares. Invariant: no other file
//! changes a key in `Keyspace::databases`.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::SessionId;
use quorate_base::time::Timestamp;

use super::value::{Collection, Record, Value};
use crate::command::{Error, Reply};
use crate::keyspace::KeyStats;
use crate::keyspace::cost::footprint::sizes;
use crate::keyspace::expiry::deadline::{Clocks, Deadline};
use crate::keyspace::streams::entries::Stream;
use crate::keyspace::{Keyspace, Owner, What};

/// Reads the keys of one database.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) database: u8,
    /// The leader's clock when the read was confirmed. Never behind the replicated clock.
    pub(crate) at: Timestamp,
    /// `None` for the lookups of a write command.
    pub(crate) context: Option<&'a ReadContext>,
}

/// The options of one read, and the misses, statistics and overdue flag that it collects.
#[derive(Debug, Default)]
pub(crate) struct ReadContext {
    /// The keys that were not found. `None` disables their collection.
    pub(crate) misses: Option<RefCell<Vec<Bytes>>>,
    /// Whether a key was hidden that has expired by [`Reader::at`] but not by the replicated clock.
    pub(crate) is_overdue: Cell<bool>,
    /// Varies the random replies between reads of the same state.
    pub(crate) rng_seed: u64,
    pub(crate) stats: Cell<KeyStats>,
    /// Whether hits count as accesses for eviction.
    pub(crate) is_access: bool,
    /// Whether the read is part of a log entry.
    pub(crate) is_logged: bool,
}

impl<'a> Reader<'a> {
    /// Returns the record of a live key, and counts the hit or miss.
    pub(crate) fn record(&self, key: &[u8]) -> Option<&'a Record> {
        let record = self.peek(key);
        if let Some(context) = self.context {
            let mut stats = context.stats.get();
            stats += KeyStats::lookup(record.is_some());
            context.stats.set(stats);
        }
        if record.is_some() {
            self.track_read(key);
        } else if let Some(misses) = self.context.and_then(|context| context.misses.as_ref()) {
            misses.borrow_mut().push(Bytes::copy_from_slice(key));
        }
        record
    }

    /// Like [`Self::record`], but does not count as an access.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<&'a Record> {
        let record = self.keyspace.databases.get(usize::from(self.database))?.get(key)?;
        self.is_visible(record).then_some(record)
    }

    pub(crate) const fn clocks(&self) -> Clocks {
        Clocks { steady: self.at, ..self.keyspace.clocks() }
    }

    /// Returns `true` if `record` is live for this read. Hiding a record that the log has not
    /// expired yet marks the read as overdue. The caller then retries it, because an entry in
    /// flight may still extend the deadline.
    pub(crate) fn is_visible(&self, record: &Record) -> bool {
        let is_live = record.is_live(self.clocks());
        if !is_live && self.keyspace.is_live(record) {
            self.mark_overdue();
        }
        is_live
    }

    /// Records that this read hid data that the log has not expired yet.
    pub(crate) fn mark_overdue(&self) {
        if let Some(context) = self.context {
            context.is_overdue.set(true);
        }
    }

    /// Returns the collection at `key`. Except for a stream, it is cheap to clone, and the clone
    /// can be read without the state's lock. Writes are copy-on-write while such a clone exists.
    pub(crate) fn collection<C: Collection + 'a>(
        &self,
        key: &[u8],
    ) -> Result<Option<&'a C>, Error> {
        self.record(key).map(|record| C::of(&record.value).ok_or(Error::WrongType)).transpose()
    }

    /// Like [`Self::collection`], but returns a stream that is cheap to clone.
    pub(crate) fn shared_stream(&self, key: &[u8]) -> Result<Option<&'a Arc<Stream>>, Error> {
        match self.record(key).map(|record| &record.value) {
            None => Ok(None),
            Some(Value::Stream(stream)) => Ok(Some(stream)),
            Some(_) => Err(Error::WrongType),
        }
    }
}

/// Whether an edit creates a missing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfMissing {
    Create,
    Skip,
}

/// Whether an edit changed anything. Only a change updates the revision of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Changed,
    Unchanged,
}

impl Change {
    pub(crate) const fn when(changed: bool) -> Self {
        if changed { Self::Changed } else { Self::Unchanged }
    }
}

/// Modifies the keys of one database while an entry is applied.
pub(crate) struct Writer<'a> {
    pub(crate) keyspace: &'a mut Keyspace,
    pub(crate) database: u8,
    /// The session that submitted the operation.
    pub(crate) session: Option<SessionId>,
    /// The owner to which written data is bound, if any.
    pub(crate) owner: Option<Owner>,
    /// The session for which a blocking command may wait. `None` inside a transaction.
    pub(crate) waiter: Option<SessionId>,
}

impl Writer<'_> {
    /// Returns a reader that sees this entry's writes so far.
    pub(crate) fn reader(&self) -> Reader<'_> {
        let Self { ref keyspace, database, .. } = *self;
        Reader { keyspace, database, at: keyspace.now, context: None }
    }

    pub(crate) fn in_database(&mut self, database: u8) -> Writer<'_> {
        let Self { session, owner, waiter, .. } = *self;
        Writer { keyspace: self.keyspace, database, session, owner, waiter }
    }

    pub(crate) const fn clocks(&self) -> Clocks {
        self.keyspace.clocks()
    }

    #[inline]
    pub(crate) fn notify(&mut self, key: &Bytes, what: What) {
        self.keyspace.notifications.emit(self.database, key, what);
    }

    /// Overwrites `key` with an unbound value. A deadline in the past deletes the key instead.
    pub(crate) fn put(&mut self, key: &Bytes, value: Value, deadline: Option<Deadline>) {
        if deadline.is_some_and(|deadline| self.clocks().has_passed(deadline)) {
            self.delete_quietly(key);
            return;
        }
        self.keyspace.bound.detach(self.database, key);
        self.put_keeping_stakes(key, value, deadline);
    }

    /// Like [`Self::put`], but keeps the key's owners. `deadline` must not have passed.
    pub(crate) fn put_keeping_stakes(
        &mut self,
        key: &Bytes,
        value: Value,
        deadline: Option<Deadline>,
    ) {
        let is_poppable = matches!(value, Value::List(_) | Value::Sorted(_));
        let is_stream = matches!(value, Value::Stream(_));
        let record = Record::new(value, deadline, self.keyspace.revision);
        let Some(database) = self.keyspace.databases.get_mut(usize::from(self.database)) else {
            return;
        };
        let old = database.insert(key, record);
        self.keyspace.note_replaced(self.database, key, old.as_ref());
        self.keyspace.changes.record(key);
        self.keyspace.track_write(self.database, key);
        self.touch_bound(key, None);
        if old.as_ref().is_some_and(|old| !self.keyspace.is_live(old)) {
            self.notify(key, What::Expired);
            self.notify(key, What::New);
        } else if old.is_none() {
            self.notify(key, What::New);
        }
        self.keyspace.removed.add_record(old);
        if is_poppable {
            self.keyspace.waits.mark_ready(self.database, key);
        } else {
            self.keyspace.waits.mark_gone(self.database, key);
        }
        if is_stream {
            self.keyspace.grown_streams.insert(self.database, key);
        }
    }

    /// Stores a set or sorted set of `len` members, or deletes the key if it is empty. Replies with
    /// `len`.
    pub(crate) fn store_members(
        &mut self,
        key: &Bytes,
        len: usize,
        set: impl Collection,
        what: What,
    ) -> Reply {
        if set.is_empty() {
            self.delete(key);
        } else {
            let value = set.into_value();
            if let Err(error) = self.check_value(key, &value) {
                return error.into();
            }
            self.put(key, value, None);
            self.notify(key, what);
            self.bind_all(key);
        }
        Reply::count(len)
    }

    /// Removes a key and returns its record if it was live.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Record> {
        let record = self.keyspace.take(self.database, key)?;
        if self.keyspace.is_live(&record) {
            return Some(record);
        }
        self.keyspace.removed.add_value(record.value);
        None
    }

    /// Deletes a key and emits `del`. Returns `true` if it was live.
    pub(crate) fn delete(&mut self, key: &Bytes) -> bool {
        let existed = self.delete_quietly(key);
        if existed {
            self.notify(key, What::Delete);
        }
        existed
    }

    fn delete_quietly(&mut self, key: &[u8]) -> bool {
        let record = self.remove(key);
        let existed = record.is_some();
        self.keyspace.removed.add_record(record);
        existed
    }

    /// Sets or clears a key's deadline; a past one deletes it. Returns `true` if the key was live.
    pub(crate) fn set_deadline(&mut self, key: &Bytes, deadline: Option<Deadline>) -> bool {
        let Some(record) = self.reader().record(key) else {
            return false;
        };
        if deadline.is_some_and(|deadline| self.clocks().has_passed(deadline)) {
            return self.delete(key);
        }
        match (record.deadline(), deadline) {
            (_, Some(_)) => self.notify(key, What::Expire),
            (Some(_), None) => self.notify(key, What::Persist),
            (None, None) => {}
        }
        self.keyspace.changes.record(key);
        self.keyspace.track_write(self.database, key);
        self.touch_bound(key, None);
        let revision = self.keyspace.revision;
        let Some(database) = self.keyspace.databases.get_mut(usize::from(self.database)) else {
            return false;
        };
        if let Some(slot) = database.get_mut(key) {
            *slot.revision = revision;
        }
        database.set_deadline(key, deadline)
    }

    /// Edits a value of any type in place, keeping its deadline. Returns `None` without calling
    /// `edit` if the key is not live.
    pub(crate) fn edit_value<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut Value) -> Result<(R, Change), Error>,
    ) -> Result<Option<R>, Error> {
        let clocks = self.clocks();
        let revision = self.keyspace.revision;
        let Some(database) = self.keyspace.databases.get_mut(usize::from(self.database)) else {
            return Ok(None);
        };
        let slot = database.get_mut(key).filter(|slot| {
            !slot.deadline.is_some_and(|due| clocks.has_passed(due))
                && !slot.value.is_all_expired(clocks)
        });
        let Some(slot) = slot else { return Ok(None) };
        let before = slot.value.first_due();
        let size_before = sizes(|level| slot.value.footprint(level));
        let edited = edit(slot.value);
        let size_after = sizes(|level| slot.value.footprint(level));
        if matches!(edited, Ok((_, Change::Changed))) {
            *slot.revision = revision;
            self.keyspace.follows.edited(self.database, key, slot.value);
            let after = slot.value.first_due();
            database.set_first_due(key, before, after);
            self.keyspace.changes.record(key);
        }
        // The size can change even if `Unchanged`: stream groups are invisible to `WATCH`.
        database.footprint.change(key, size_before, size_after);
        self.keyspace.track_write(self.database, key);
        self.touch_bound(key, None);
        edited.map(|(result, _)| Some(result))
    }

    /// Edits the collection at `key` and removes it if it ends up empty. Returns `None` if the key
    /// is missing and not created.
    ///
    /// A change emits `what`, and a removal also emits `del`. Without `what`, the caller emits
    /// both.
    ///
    /// # Errors
    /// Returns [`Error::WrongType`] or an error from `edit`, whose changes are not rolled back.
    pub(crate) fn edit<C: Collection, R>(
        &mut self,
        key: &Bytes,
        missing: IfMissing,
        what: Option<What>,
        edit: impl FnOnce(&mut C) -> Result<(R, Change), Error>,
    ) -> Result<Option<R>, Error> {
        let mut emptied = false;
        let mut changed = Change::Unchanged;
        let mut edit = Some(edit);
        let result = self.edit_value(key, |value| {
            let collection = C::of_mut(value).ok_or(Error::WrongType)?;
            let edit = edit.take().expect("it is taken nowhere else before");
            let outcome = edit(collection)?;
            (emptied, changed) = (collection.is_empty(), outcome.1);
            Ok(outcome)
        })?;
        if let Some(what) = what.filter(|_| changed == Change::Changed) {
            self.notify(key, what);
        }
        if emptied {
            self.remove(key);
            if what.is_some() {
                self.notify(key, What::Delete);
            }
        }
        if let (None, IfMissing::Create, Some(edit)) = (&result, missing, edit) {
            let mut collection = C::default();
            let (result, _) = edit(&mut collection)?;
            if !collection.is_empty() {
                self.put(key, collection.into_value(), None);
                what.into_iter().for_each(|what| self.notify(key, what));
            }
            return Ok(Some(result));
        }
        Ok(result)
    }

    pub(crate) fn check_size(&self, size: u64) -> Result<(), Error> {
        let limit = self.keyspace.limits.value_max;
        if size > limit { Err(Error::TooLong { size, limit }) } else { Ok(()) }
    }
}
