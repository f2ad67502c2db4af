//! Records how a log entry changes the hashes and sets that are being followed.
//!
//! Each write notes the old values of the fields that it touches. When its request ends, they are
//! compared with the state, so a transaction or script is reported as its net effect. A set counts
//! as a hash with empty values, and any other type as an empty hash. An expired field counts until
//! the sweep removes it.
//!
//! Invariants: a change of a followed key is recorded either exactly or as a gap; the recording is
//! not replicated, and never affects what an entry does.

use std::sync::Arc;

use bytes::Bytes;
use indexmap::IndexMap;
use quorate_base::ordered::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::Keyspace;
use super::collections::element::Element;
use super::records::access::Writer;
use super::records::shards::Database;
use super::records::value::{Record, Value};
use crate::command::entry::DATABASES;

/// How many fields of deleted or replaced keys one entry compares. Beyond that it records a gap,
/// or deleting a large hash would hold the state's lock for as long as it takes to list it.
const REPLACED_FIELDS_MAX: usize = 16_384;
/// Estimated memory of a [`FieldChange`] beyond its field and value.
const CHANGE_COST: usize = 96;

/// A database and a key in it.
pub type FollowedKey = (u8, Bytes);

/// The followed keys of each database.
pub type FollowedKeys = [OrdSet<Bytes>; DATABASES as usize];

/// The values that fields had before the current request, in the order of their first change.
type OldValues = IndexMap<Bytes, Option<Bytes>>;

/// The new value of one field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldChange {
    pub field: Bytes,
    /// `None` if the field was removed.
    pub value: Option<Bytes>,
    /// Whether the next change belongs to the same atomic write.
    pub has_more: bool,
}

impl FieldChange {
    /// Returns the estimated memory in bytes.
    pub fn size(&self) -> usize {
        CHANGE_COST + self.field.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// A key's value at one instant. It shares memory with the state, and is read without its lock.
#[derive(Debug)]
pub struct Contents(Option<Value>);

impl Contents {
    /// Returns `true` if the key holds something other than a hash or a set.
    pub const fn is_wrong_type(&self) -> bool {
        !matches!(self.0, None | Some(Value::Hash(_) | Value::Set(_)))
    }

    /// Returns the field at `position` with its value.
    pub fn at(&self, position: usize) -> Option<(Bytes, Bytes)> {
        field_at(self.0.as_ref(), position)
    }
}

fn field_count(value: Option<&Value>) -> usize {
    match value {
        Some(Value::Hash(hash)) => hash.len(),
        Some(Value::Set(set)) => set.len(),
        _ => 0,
    }
}

fn field_at(value: Option<&Value>, position: usize) -> Option<(Bytes, Bytes)> {
    match value {
        Some(Value::Hash(hash)) => hash.at(position).map(|it| (it.0.bytes(), it.1.bytes())),
        Some(Value::Set(set)) => set.at(position).map(|member| (member, Bytes::new())),
        _ => None,
    }
}

fn field_value(value: Option<&Value>, field: &[u8]) -> Option<Bytes> {
    match value {
        Some(Value::Hash(hash)) => hash.get(field).map(Element::bytes),
        Some(Value::Set(set)) => set.contains(field).then(Bytes::new),
        _ => None,
    }
}

/// Returns the value of a key, even if it has expired.
fn stored<'a>(databases: &'a [Database], database: u8, key: &[u8]) -> Option<&'a Value> {
    Some(&databases.get(usize::from(database))?.get(key)?.value)
}

/// The current entry's changes to the followed keys.
#[derive(Debug, Default)]
pub struct Recording {
    /// `None` if nothing is followed, which costs a write one branch.
    keys: Option<Arc<FollowedKeys>>,
    touched: OrdMap<FollowedKey, OldValues>,
    replaced_fields: usize,
    /// The changes of the finished requests, in order. Incomplete for a key in `gaps`.
    pub changes: OrdMap<FollowedKey, Vec<FieldChange>>,
    /// The keys whose followers need a new snapshot.
    pub gaps: OrdSet<FollowedKey>,
}

impl Recording {
    /// Returns `true` if the changes of `key` are recorded.
    #[inline]
    pub fn covers(&self, database: u8, key: &[u8]) -> bool {
        let keys = self.keys.as_ref().and_then(|keys| keys.get(usize::from(database)));
        keys.is_some_and(|keys| keys.contains(key))
    }

    fn old_values(&mut self, database: u8, key: &[u8]) -> &mut OldValues {
        self.touched.entry((database, Bytes::copy_from_slice(key))).or_default()
    }

    /// Notes an edit in place. If the request names none of the key's fields, this becomes a gap.
    /// So a command that lacks a call of [`Writer::will_edit`] causes a snapshot, and is not lost.
    #[inline]
    pub(super) fn edited(&mut self, database: u8, key: &[u8], value: &Value) {
        if matches!(value, Value::Hash(_) | Value::Set(_)) && self.covers(database, key) {
            self.old_values(database, key);
        }
    }

    /// Notes that `field`, which had the value `old`, was removed.
    #[inline]
    pub(super) fn removed(&mut self, database: u8, key: &[u8], field: &Bytes, old: Option<Bytes>) {
        if self.covers(database, key) {
            self.old_values(database, key).entry(field.clone()).or_insert(old);
        }
    }

    /// Notes that the database `number` was flushed or swapped.
    pub(super) fn replaced_database(&mut self, number: u8, old: &Database, new: &Database) {
        let Some(keys) = self.keys.clone() else { return };
        for key in keys.get(usize::from(number)).into_iter().flatten() {
            let old = old.get(key).map(|record| &record.value);
            self.replaced(number, key, old, new.get(key).map(|record| &record.value));
        }
    }

    fn replaced(&mut self, database: u8, key: &[u8], old: Option<&Value>, new: Option<&Value>) {
        let count = field_count(old) + field_count(new);
        if self.replaced_fields + count > REPLACED_FIELDS_MAX {
            self.gaps.insert((database, Bytes::copy_from_slice(key)));
        } else if count > 0 {
            self.replaced_fields += count;
            let old_values = self.old_values(database, key);
            for (field, value) in (0..).map_while(|position| field_at(old, position)) {
                old_values.entry(field).or_insert(Some(value));
            }
            for (field, _) in (0..).map_while(|position| field_at(new, position)) {
                old_values.entry(field).or_insert(None);
            }
        }
    }

    /// Turns the old values into changes, by comparing them with `databases`.
    fn compare(&mut self, databases: &[Database]) {
        for (key, old_values) in std::mem::take(&mut self.touched) {
            if old_values.is_empty() {
                self.gaps.insert(key);
                continue;
            }
            let current = stored(databases, key.0, &key.1);
            let changes = self.changes.entry(key).or_default();
            for (field, old) in old_values {
                let value = field_value(current, &field);
                if value != old {
                    changes.push(FieldChange { field, value, has_more: true });
                }
            }
            if let Some(last) = changes.last_mut() {
                last.has_more = false;
            }
        }
    }
}

impl Keyspace {
    /// Records the changes of `keys` until [`Self::take_recording`].
    pub fn start_recording(&mut self, keys: Arc<FollowedKeys>) {
        self.follows.keys = Some(keys);
    }

    /// Ends the recording and returns it, if one was started.
    #[inline]
    pub fn take_recording(&mut self) -> Option<Recording> {
        self.follows.keys.as_ref()?;
        self.end_followed_write();
        Some(std::mem::take(&mut self.follows))
    }

    /// Returns the value that later recordings of `key` build on. Cost: O(1).
    pub fn contents(&self, (database, key): &FollowedKey) -> Contents {
        Contents(stored(&self.databases, *database, key).cloned())
    }

    /// Marks the boundary between two atomic writes.
    #[inline]
    pub(super) fn end_followed_write(&mut self) {
        if !self.follows.touched.is_empty() {
            self.follows.compare(&self.databases);
        }
    }

    /// Notes that `key`, which held `old`, was just created, overwritten or removed.
    #[inline]
    pub(super) fn note_replaced(&mut self, database: u8, key: &[u8], old: Option<&Record>) {
        if self.follows.covers(database, key) {
            let new = stored(&self.databases, database, key);
            self.follows.replaced(database, key, old.map(|record| &record.value), new);
        }
    }
}

impl Writer<'_> {
    /// Notes the values of `fields`. Call this before editing a hash or a set in place.
    #[inline]
    pub(super) fn will_edit<'f>(
        &mut self,
        key: &[u8],
        fields: impl IntoIterator<Item = &'f Bytes>,
    ) {
        if self.keyspace.follows.covers(self.database, key) {
            self.note_old_values(key, &mut fields.into_iter());
        }
    }

    fn note_old_values(&mut self, key: &[u8], fields: &mut dyn Iterator<Item = &Bytes>) {
        let current = stored(&self.keyspace.databases, self.database, key);
        let old_values = self.keyspace.follows.old_values(self.database, key);
        for field in fields {
            old_values.entry(field.clone()).or_insert_with(|| field_value(current, field));
        }
    }
}
