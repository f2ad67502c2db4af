//! Removes expired keys and fields: a few with each applied entry, the earliest first.
//!
//! Invariant: once the log has expired something, it never comes back, whatever happens to clocks.
//!
//! A key expires with the first entry whose time is past its deadline. While a key is due, the
//! leader writes such entries itself (`src/raft/requests/sessions.rs`).

use bytes::Bytes;
use quorate_base::time::{Timestamp, UnixOffset};

use super::deadline::{Clocks, Deadline};
use crate::command::entry::DATABASES;
use crate::keyspace::collections::text::Text;
use crate::keyspace::cost::footprint::sizes;
use crate::keyspace::records::value::{Record, Value};
use crate::keyspace::{Keyspace, What};

/// Maximum expired keys and fields that one entry removes. The rest stay hidden until later.
const EXPIRED_PER_ENTRY: usize = 1000;

enum ExpiredItem {
    Key(u8, Bytes),
    Fields(u8, Bytes),
}

impl Keyspace {
    /// Returns when the next key, field or vacant name expires, by the replicated clock.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let claims = self.claims.next_deadline();
        if self.is_replica() {
            return claims;
        }
        let keys = self.databases.iter().flat_map(|db| db.deadlines.first());
        let fields = self.databases.iter().flat_map(|db| db.due_fields.first());
        keys.chain(fields).map(|(deadline, _)| self.clocks().due(deadline)).chain(claims).min()
    }

    /// Returns Unix time minus the replicated clock, once an entry has set it.
    #[must_use]
    pub const fn offset(&self) -> Option<UnixOffset> {
        self.offset
    }

    pub(in crate::keyspace) const fn clocks(&self) -> Clocks {
        Clocks { steady: self.now, offset: self.offset, expires: !self.is_replica() }
    }

    /// Returns `true` if `record` has not expired by the replicated clock. Such expiry is final.
    pub(in crate::keyspace) fn is_live(&self, record: &Record) -> bool {
        record.is_live(self.clocks())
    }

    /// Removes up to [`EXPIRED_PER_ENTRY`] expired keys and fields, earliest first.
    pub(in crate::keyspace) fn remove_expired(&mut self) {
        self.remove_due_claims();
        let mut budget = EXPIRED_PER_ENTRY;
        while budget > 0
            && let Some(due) = self.next_due()
        {
            self.revision = self.revision.saturating_add(1);
            let count = match due {
                ExpiredItem::Key(number, key) => {
                    let due = self.take(number, &key);
                    self.removed.add_record(due);
                    1
                }
                ExpiredItem::Fields(number, key) => self.remove_due_fields(number, &key, budget),
            };
            budget = budget.saturating_sub(count.max(1));
        }
    }

    /// Returns the item that expired first, if any.
    fn next_due(&self) -> Option<ExpiredItem> {
        let clocks = self.clocks();
        let is_due = |(deadline, _): &(Deadline, &Text)| clocks.has_passed(*deadline);
        // Skip databases without deadlines early, since this runs for every entry.
        let databases = (0..DATABASES).zip(&self.databases).filter(|(_, it)| it.has_deadlines());
        let due = databases.flat_map(|(number, database)| {
            let keys = database.deadlines.first().map(|due| (due, false));
            let fields = database.due_fields.first().map(|due| (due, true));
            let all = keys.chain(fields).filter(move |(due, _)| is_due(due));
            all.map(move |((at, key), is_field)| (clocks.due(at), number, is_field, key))
        });
        let first = due.min_by_key(|(at, number, is_field, _)| (*at, *number, *is_field));
        first.map(|(_, number, is_field, key)| match is_field {
            true => ExpiredItem::Fields(number, key.bytes()),
            false => ExpiredItem::Key(number, key.bytes()),
        })
    }

    /// Removes up to `limit` expired fields, and the hash if it becomes empty. Returns their count.
    fn remove_due_fields(&mut self, number: u8, key: &Bytes, limit: usize) -> usize {
        let clocks = self.clocks();
        let revision = self.revision;
        let Some(database) = self.databases.get_mut(usize::from(number)) else { return 0 };
        let Some(slot) = database.get_mut(key) else { return 0 };
        let Value::Hash(hash) = slot.value else { return 0 };
        let before = hash.first_due();
        let size_before = sizes(|level| hash.footprint(level));
        let mut expired = Vec::new();
        while expired.len() < limit
            && let Some(field) = hash.next_expired(clocks)
        {
            let old = hash.swap_remove(&field);
            self.follows.removed(number, key, &field, old);
            expired.push(field);
        }
        let after = hash.first_due();
        let is_empty = hash.len() == 0;
        let size_after = sizes(|level| hash.footprint(level));
        *slot.revision = revision;
        database.footprint.change(key, size_before, size_after);
        database.set_first_due(key, before, after);
        if !self.bound.is_empty() {
            let mut writer = self.writer(number);
            expired.iter().for_each(|field| writer.unbind(key, field));
        }
        self.changes.record(key);
        self.notifications.emit(number, key, What::FieldsExpired);
        if is_empty && let Some(record) = self.take(number, key) {
            // If the key itself has expired too, `take` has already emitted `expired`.
            if self.is_live(&record) {
                self.notifications.emit(number, key, What::Delete);
            }
            self.removed.add_record(Some(record));
        }
        expired.len()
    }

    /// Returns `true` if `database` has expired fields that are not removed yet.
    pub(in crate::keyspace) fn has_due_fields(&self, database: u8) -> bool {
        let db = self.databases.get(usize::from(database));
        let mut first = db.into_iter().flat_map(|db| db.due_fields.first());
        first.any(|(deadline, _)| self.clocks().has_passed(deadline))
    }

    /// Sets the Unix offset. Ignored while expired items await removal, because a smaller offset
    /// would revive them; the leader then sends it again.
    pub(in crate::keyspace) fn set_offset(&mut self, offset: UnixOffset) {
        if self.next_due().is_none() {
            if self.offset.replace(offset) != Some(offset) {
                self.touch_bound_deadlines();
            }
            self.remove_expired();
        }
    }
}
