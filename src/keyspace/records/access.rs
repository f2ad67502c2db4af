//! How a command accesses the keys of its database.
//!
//! Enforces the rules that all types share: an expired key is absent, an emptied collection is
//! removed, and a change advances the revision that `WATCH` compares. Invariant: no other file
//! changes a key in `Keyspace::databases`.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bytes::Bytes;

use super::value::{Collection, Record, Value};
use crate::command::Error;
use crate::ids::SessionId;
use crate::keyspace::KeyStats;
use crate::keyspace::expiry::deadline::{Clocks, Deadline};
use crate::keyspace::{Keyspace, Owner, What};
use crate::time::Timestamp;

/// Reads the keys of one database.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) database: u8,
    /// The leader's clock when the read was confirmed, at least the replicated one.
    pub(crate) at: Timestamp,
    /// Where it is noted what the read comes across; nowhere for a command that writes.
    pub(crate) context: Option<&'a ReadContext>,
}

/// What a read comes across, beside its reply.
#[derive(Debug, Default)]
pub(crate) struct ReadContext {
    /// Keys that were looked for and were not there, if that is wanted.
    pub(crate) misses: Option<RefCell<Vec<Bytes>>>,
    /// Whether a key was hidden whose time has passed, but not yet by the replicated clock.
    pub(crate) is_overdue: Cell<bool>,
    /// Makes what this read draws differ from other reads of the same state.
    pub(crate) rng_seed: u64,
    /// Its hits and misses.
    pub(crate) stats: Cell<KeyStats>,
    /// Whether the keys that it finds count as used, for eviction.
    pub(crate) is_access: bool,
    /// Whether it is part of an entry after all.
    pub(crate) is_logged: bool,
}

impl<'a> Reader<'a> {
    /// The record of a key that is alive.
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

    /// The same, for commands that look behind a key and do not count as reads of it.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<&'a Record> {
        let record = self.keyspace.databases.get(usize::from(self.database))?.get(key)?;
        self.is_visible(record).then_some(record)
    }

    /// What the clocks say to this read.
    pub(crate) const fn clocks(&self) -> Clocks {
        Clocks { steady: self.at, ..self.keyspace.clocks() }
    }

    /// Tells whether a record is alive for this read. A key is gone when the log says so: that this read hides one earlier is
    /// noted, so that the reply is not given before.
    pub(crate) fn is_visible(&self, record: &Record) -> bool {
        let is_live = record.is_live(self.clocks());
        if !is_live && self.keyspace.is_live(record) {
            self.mark_overdue();
        }
        is_live
    }

    /// Notes that something was hidden that the log has not yet declared gone.
    pub(crate) fn mark_overdue(&self) {
        if let Some(context) = self.context {
            context.is_overdue.set(true);
        }
    }

    /// The collection behind a key, if there is one.
    ///
    /// # Errors
    /// [`Error::WrongType`] when the key holds another type.
    pub(crate) fn collection<C: Collection + 'a>(
        &self,
        key: &[u8],
    ) -> Result<Option<&'a C>, Error> {
        Ok(self.shared(key)?.map(|collection| &**collection))
    }

    /// The same, to be read when the state's lock is given back. Until it is dropped, writes copy what they change of it.
    ///
    /// # Errors
    /// [`Error::WrongType`] when the key holds another type.
    pub(crate) fn shared<C: Collection + 'a>(
        &self,
        key: &[u8],
    ) -> Result<Option<&'a Arc<C>>, Error> {
        match self.record(key) {
            None => Ok(None),
            Some(record) => C::shared(&record.value).map(Some).ok_or(Error::WrongType),
        }
    }
}

/// Whether to make a key that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfMissing {
    Create,
    Skip,
}

/// Whether an edit changed anything; only a change moves the revision of a key.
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

/// Changes the keys of one database, within the application of one log entry.
pub(crate) struct Writer<'a> {
    pub(crate) keyspace: &'a mut Keyspace,
    pub(crate) database: u8,
    /// The session that submitted the operation.
    pub(crate) session: Option<SessionId>,
    /// With whose end goes what the operation writes; none if it stays.
    pub(crate) owner: Option<Owner>,
    /// The session for which a blocking command may wait; none inside a transaction.
    pub(crate) waiter: Option<SessionId>,
}

impl Writer<'_> {
    /// Reads as the state stands in the middle of this entry.
    pub(crate) fn reader(&self) -> Reader<'_> {
        let Self { ref keyspace, database, .. } = *self;
        Reader { keyspace, database, at: keyspace.now, context: None }
    }

    /// The same, in another database.
    pub(crate) fn in_database(&mut self, database: u8) -> Writer<'_> {
        let Self { session, owner, waiter, .. } = *self;
        Writer { keyspace: self.keyspace, database, session, owner, waiter }
    }

    /// What the clocks say to this entry.
    pub(crate) const fn clocks(&self) -> Clocks {
        self.keyspace.clocks()
    }

    /// Notes what happened to a key of this database.
    #[inline]
    pub(crate) fn notify(&mut self, key: &Bytes, what: What) {
        self.keyspace.notifications.emit(self.database, key, what);
    }

    /// Puts a value behind a key, whatever stood there, with the given deadline; it is bound to no owner. A deadline
    /// that has passed leaves the key absent.
    pub(crate) fn put(&mut self, key: &Bytes, value: Value, deadline: Option<Deadline>) {
        if deadline.is_some_and(|deadline| self.clocks().has_passed(deadline)) {
            self.delete_quietly(key);
            return;
        }
        self.keyspace.bound.detach(self.database, key);
        self.put_keeping_stakes(key, value, deadline);
    }

    /// The same for a deadline that has not passed, and who owns the value stays.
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
        self.keyspace.changes.record(key);
        self.keyspace.track_write(self.database, key);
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

    /// Takes a key away; gives its record if it was alive.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Record> {
        let record = self.keyspace.take(self.database, key)?;
        if self.keyspace.is_live(&record) {
            return Some(record);
        }
        self.keyspace.removed.add_value(record.value);
        None
    }

    /// Removes a key on demand. Tells whether it was alive.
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

    /// Gives a live key another deadline, or none. One that has passed removes the key. Tells whether the key was there.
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
        let revision = self.keyspace.revision;
        let Some(database) = self.keyspace.databases.get_mut(usize::from(self.database)) else {
            return false;
        };
        if let Some(slot) = database.get_mut(key) {
            *slot.revision = revision;
        }
        database.set_deadline(key, deadline)
    }

    /// Edits the value of a live key in place, its deadline kept. `edit` sees the value itself, of whatever type; it is
    /// not called, and `None` is given, when there is no such key.
    ///
    /// # Errors
    /// What `edit` gives.
    pub(crate) fn edit_value<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut Value) -> Result<(R, Change), Error>,
    ) -> Result<Option<R>, Error> {
        let (clocks, revision) = (self.clocks(), self.keyspace.revision);
        let Some(database) = self.keyspace.databases.get_mut(usize::from(self.database)) else {
            return Ok(None);
        };
        let slot = database.get_mut(key).filter(|slot| {
            !slot.deadline.is_some_and(|due| clocks.has_passed(due))
                && !slot.value.is_all_expired(clocks)
        });
        let Some(slot) = slot else { return Ok(None) };
        let (before, size_before) = (slot.value.first_due(), slot.value.footprint());
        let edited = edit(slot.value);
        let size_after = slot.value.footprint();
        if matches!(edited, Ok((_, Change::Changed))) {
            *slot.revision = revision;
            let after = slot.value.first_due();
            database.set_first_due(key, before, after);
            self.keyspace.changes.record(key);
        }
        // Also without a change that `WATCH` sees: the groups of a stream grow that way.
        database.footprint.change(key, size_before, size_after);
        self.keyspace.track_write(self.database, key);
        edited.map(|(result, _)| Some(result))
    }

    /// Edits the collection behind a key: makes it if it is missing and that is wanted, removes it if it ends up empty.
    /// Gives `None` when it is missing and was not to be made. A change is noted as `what`, and the end of the key too;
    /// without it, the caller notes both.
    ///
    /// # Errors
    /// [`Error::WrongType`] when the key holds another type, and what `edit` gives; then nothing is changed, provided
    /// `edit` changed nothing.
    pub(crate) fn edit<C: Collection, R>(
        &mut self,
        key: &Bytes,
        missing: IfMissing,
        what: Option<What>,
        edit: impl FnOnce(&mut C) -> Result<(R, Change), Error>,
    ) -> Result<Option<R>, Error> {
        let (mut emptied, mut changed) = (false, Change::Unchanged);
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

    /// Refuses a value of `size` bytes if that is more than a value may have.
    ///
    /// # Errors
    /// [`Error::TooLong`], with both numbers.
    pub(crate) fn check_size(&self, size: u64) -> Result<(), Error> {
        let limit = self.keyspace.limits.value_max;
        if size > limit { Err(Error::TooLong { size, limit }) } else { Ok(()) }
    }
}
