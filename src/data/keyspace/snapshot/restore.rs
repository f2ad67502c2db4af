//! Rebuilds a keyspace from the chunks of a snapshot.
//!
//! `mod.rs` describes the format. Invariant: damaged, truncated, reordered or forged chunks give an
//! error, never a panic or a keyspace that breaks its own invariants.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_base::codec;
use quorate_base::ids::{SessionId, WaitId};
use quorate_base::time::Timestamp;

use super::{Item, Kind, Part, extend_digest};
use crate::command::arguments::parse_integer;
use crate::command::entry::SessionRole;
use crate::command::list::End;
use crate::command::{Level, Reply};
use crate::keyspace::bound::stakes::{Stake, ValuePath};
use crate::keyspace::collections::element::Element;
use crate::keyspace::collections::integers::Integers;
use crate::keyspace::expiry::deadline::Deadline;
use crate::keyspace::records::shards::hash_of;
use crate::keyspace::records::value::{Hash, List, Record, Set, Value};
use crate::keyspace::session::{ServedWait, Session};
use crate::keyspace::sets::members::INTEGERS_MAX;
use crate::keyspace::sorted_sets::members::SortedSet;
use crate::keyspace::streams::restore::StreamParts;
use crate::keyspace::waits::unconfirmed::{PoppedElements, PoppedMember, Unconfirmed};
use crate::keyspace::{Keyspace, Limits};

const FORMAT_OLDEST: u16 = 1;

/// An invalid snapshot. Discard it and request another.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A chunk that cannot be decoded.
    #[error("snapshot chunk {number}: {source}")]
    Chunk {
        /// The zero-based index of the chunk.
        number: u64,
        /// The decoding error.
        source: codec::Error,
    },
    /// A chunk whose items are invalid or out of order.
    #[error("snapshot chunk {number}: {what}")]
    Content {
        /// The zero-based index of the chunk.
        number: u64,
        /// A description of the problem.
        what: &'static str,
    },
    /// The last chunk is missing, or a chunk was refused.
    #[error("snapshot ends after chunk {number} without its last one")]
    Incomplete {
        /// The number of chunks received.
        number: u64,
    },
    /// The snapshot was written by a later release. Use that release.
    #[error(
        "the state is at feature level {level}, and quorate {} supports levels up to {}",
        env!("CARGO_PKG_VERSION"),
        Level::NEWEST
    )]
    TooNew {
        /// The snapshot's feature level.
        level: Level,
    },
}

/// The error for an [`Item::Until`] that no deadline follows.
const NO_DEADLINE: &str = "tells the kind of a deadline that there is not";

/// Rebuilds a keyspace from the chunks of a snapshot, fed in order.
#[derive(Debug)]
pub struct Restore {
    keyspace: Keyspace,
    database: Option<u8>,
    /// Whether the deadline of the next key is Unix time.
    is_unix_deadline: bool,
    partial: PartialItem,
    chunks: u64,
    items: u64,
    digest: u64,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Empty,
    Started,
    Ended,
    Refused,
}

/// A partly restored structure that the next items may extend.
#[derive(Debug)]
enum PartialItem {
    Nothing,
    Collection {
        key: Bytes,
        deadline: Option<Deadline>,
        revision: u64,
        elements: Elements,
    },
    Part {
        part: Part,
        bytes: BytesMut,
    },
    Session {
        id: SessionId,
        session: Session,
        batch: Option<ReplyBatch>,
    },
    /// An unconfirmed pop, with the list elements or sorted set members read so far.
    Unconfirmed {
        wait: WaitId,
        popped: Unconfirmed,
        elements: Vec<Bytes>,
        members: Vec<PoppedMember>,
    },
}

#[derive(Debug)]
struct ReplyBatch {
    serial: u64,
    count: u64,
    replies: Vec<Reply>,
}

#[derive(Debug)]
enum Elements {
    Integers(Integers),
    Members(Set),
    Hash(Hash),
    List(List),
    Sorted(SortedSet),
    Stream(Box<StreamParts>),
}

impl Restore {
    /// Starts a restore into an empty keyspace.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            keyspace: Keyspace::new(limits),
            database: None,
            is_unix_deadline: false,
            partial: PartialItem::Nothing,
            chunks: 0,
            items: 0,
            digest: hash_of(b""),
            state: State::Empty,
        }
    }

    /// Applies the next chunk.
    ///
    /// # Errors
    /// Fails if the chunk is invalid or out of order. All further chunks are then refused.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let number = self.chunks;
        let result = self
            .check_level(chunk)
            .and_then(|()| {
                codec::decode::<Vec<Item>>(chunk).map_err(|source| Error::Chunk { number, source })
            })
            .and_then(|items| {
                let count = items.len() as u64;
                items
                    .into_iter()
                    .try_for_each(|item| self.apply_item(item))
                    .map_err(|what| Error::Content { number, what })?;
                self.items = self.items.saturating_add(count);
                Ok(())
            });
        if result.is_err() {
            self.state = State::Refused;
        }
        self.chunks = self.chunks.saturating_add(1);
        self.digest = extend_digest(self.keyspace.level, self.digest, chunk);
        result
    }

    /// Checks the format first, because a later release may use items that cannot be decoded.
    fn check_level(&self, chunk: &[u8]) -> Result<(), Error> {
        // The number of items, the variant of the first one, and its first field.
        match codec::decode_prefix::<(u64, u32, Level)>(chunk) {
            Ok(((_, 0, level), _)) if self.state == State::Empty && level > Level::NEWEST => {
                Err(Error::TooNew { level })
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the restored keyspace.
    ///
    /// # Errors
    /// Fails if a chunk is missing or was refused.
    pub fn finish(self) -> Result<Keyspace, Error> {
        if self.state == State::Ended {
            return Ok(self.keyspace);
        }
        Err(Error::Incomplete { number: self.chunks })
    }

    fn apply_item(&mut self, item: Item) -> Result<(), &'static str> {
        match (self.state, &item) {
            (State::Empty, Item::Start { .. }) | (State::Started, _) => {}
            (State::Empty, _) => return Err("does not begin with a start"),
            (State::Ended, _) => return Err("stands behind the end"),
            (State::Refused, _) => return Err("stands behind a chunk that was refused"),
        }
        let Some(item) = self.partial.add(item)? else {
            return Ok(());
        };
        self.finish_partial()?;
        let has_deadline = matches!(
            item,
            Item::String { .. }
                | Item::Collection { .. }
                | Item::Unconfirmed { .. }
                | Item::UnconfirmedSorted { .. }
        );
        if self.is_unix_deadline && !has_deadline {
            return Err(NO_DEADLINE);
        }
        self.apply_top_level(item)
    }

    fn start(&mut self, format: u16, now: Timestamp, revision: u64) -> Result<(), &'static str> {
        if self.state == State::Started {
            return Err("starts twice");
        }
        if format < FORMAT_OLDEST {
            return Err("is of another format");
        }
        self.keyspace.level = Level::new(format).max(Level::V0_2);
        (self.keyspace.now, self.keyspace.revision) = (now, revision);
        self.keyspace.edits.known_from = revision;
        self.state = State::Started;
        Ok(())
    }

    /// Applies an item that does not continue the previous one.
    fn apply_top_level(&mut self, item: Item) -> Result<(), &'static str> {
        match item {
            Item::Start { format, now, revision } => self.start(format, now, revision)?,
            Item::Database { number, swapped } => self.begin_database(number, swapped)?,
            Item::String { key, deadline, revision, value } => {
                let deadline = self.deadline(deadline)?;
                self.insert(&key, Record::new(Value::String(value.into()), deadline, revision))?;
            }
            Item::Collection { key, deadline, revision, kind } => {
                let deadline = self.deadline(deadline)?;
                self.partial =
                    PartialItem::Collection { key, deadline, revision, elements: kind.into() };
            }
            Item::Stake { key, element, stake } => {
                let database = self.database.ok_or("holds a stake of no database")?;
                self.stake(ValuePath { database, key, element }, stake)?;
            }
            Item::Confirms(wait) => self.restore_confirms(wait)?,
            Item::Unconfirmed { wait, order, database, key, end, deadline } => {
                let held = PoppedElements::Elements { end, elements: Vec::new().into() };
                self.begin_unconfirmed(wait, (order, database, key), deadline, held)?;
            }
            Item::UnconfirmedSorted { wait, order, database, key, deadline } => {
                let held = PoppedElements::Members(Vec::new().into());
                self.begin_unconfirmed(wait, (order, database, key), deadline, held)?;
            }
            Item::UnixTime { offset } => self.keyspace.offset = Some(offset),
            Item::Shared(shared) => {
                shared.in_effect.check().map_err(|_| "holds settings that cannot be used")?;
                self.keyspace.put_shared(*shared);
            }
            Item::Notify { flags, revision } => self.keyspace.notify = Some((flags, revision)),
            Item::Until => self.is_unix_deadline = true,
            Item::Store(it) => Arc::make_mut(&mut self.keyspace.claims).attachment = Some(it),
            Item::Bridge(mark) => self.keyspace.bridge = Some(mark),
            Item::Script(body) => self.keyspace.scripts.keep(body),
            Item::Messages(count) => self.keyspace.messages = count,
            Item::Epochs(epochs) => Arc::make_mut(&mut self.keyspace.claims).epochs = epochs,
            Item::Claim(name, it) => Arc::make_mut(&mut self.keyspace.claims).restore(name, *it)?,
            Item::User(name, user) => drop(self.users().stored.insert(name, user)),
            Item::UsersFiles(digests) => self.users().files = digests,
            Item::LoadedScript(body) => self.keyspace.scripts.load(body),
            Item::Library(library) => self.keyspace.libraries.restore(*library)?,
            Item::Part(part) => self.partial = PartialItem::Part { part, bytes: BytesMut::new() },
            Item::Session { id, node, placement, nonce, last } => {
                let mut session = Session::new(node, placement, nonce);
                session.set_last_serial(last);
                self.partial = PartialItem::Session { id, session, batch: None };
            }
            Item::End { chunks, items, digest } => self.end(chunks, items, digest)?,
            Item::Integer(_)
            | Item::Member(_)
            | Item::Field(..)
            | Item::Scored(..)
            | Item::Expiring { .. }
            | Item::HeldMember { .. }
            | Item::History { .. }
            | Item::Block { .. }
            | Item::Group { .. }
            | Item::Consumer { .. }
            | Item::Pending { .. }
            | Item::Piece(_)
            | Item::Batch { .. }
            | Item::Reply(_)
            | Item::Role(_)
            | Item::Served { .. } => return Err("holds a part of nothing"),
        }
        Ok(())
    }

    fn restore_confirms(&mut self, wait: WaitId) -> Result<(), &'static str> {
        let exists = self.keyspace.waits.set_confirms(wait);
        exists.then_some(()).ok_or("tells of a wait that is not there")
    }

    fn users(&mut self) -> &mut crate::keyspace::Users {
        Arc::make_mut(&mut self.keyspace.users)
    }

    fn begin_database(&mut self, number: u8, swapped: u64) -> Result<(), &'static str> {
        let db = self.keyspace.databases.get_mut(usize::from(number));
        db.ok_or("names a database that does not exist")?.swap_revision = swapped;
        self.database = Some(number);
        Ok(())
    }

    /// Verifies the snapshot's totals, digest and sessions, and marks it complete.
    fn end(&mut self, chunks: u64, items: u64, digest: u64) -> Result<(), &'static str> {
        if (chunks, items, digest) != (self.chunks, self.items, self.digest) {
            return Err("ends another sequence of chunks");
        }
        self.check_sessions()?;
        self.state = State::Ended;
        Ok(())
    }

    fn begin_unconfirmed(
        &mut self,
        wait: WaitId,
        (order, database, key): (u64, u8, Bytes),
        deadline: Option<Timestamp>,
        held: PoppedElements,
    ) -> Result<(), &'static str> {
        let deadline = self.deadline(deadline)?;
        let popped = Unconfirmed { order, database, key, deadline, held };
        if self.keyspace.databases.len() <= usize::from(database) {
            return Err("names a database that does not exist");
        }
        let elements = Vec::new();
        let members = Vec::new();
        self.partial = PartialItem::Unconfirmed { wait, popped, elements, members };
        Ok(())
    }

    /// Converts `at` to a deadline, consuming a preceding [`Item::Until`].
    fn deadline(&mut self, at: Option<Timestamp>) -> Result<Option<Deadline>, &'static str> {
        match (std::mem::take(&mut self.is_unix_deadline), at) {
            (true, None) => Err(NO_DEADLINE),
            (true, at) => Ok(at.map(Deadline::Unix)),
            (false, at) => Ok(at.map(Deadline::Steady)),
        }
    }

    fn check_sessions(&self) -> Result<(), &'static str> {
        let Keyspace { bound, unconfirmed, sessions, .. } = &self.keyspace;
        if bound.owners().keys().any(|owner| !sessions.contains_key(&owner.session)) {
            return Err("binds something to a session that is not open");
        }
        if self.keyspace.claims.sessions().any(|session| !sessions.contains_key(&session)) {
            return Err("holds a claim of a session that is not open");
        }
        let holders = unconfirmed.values().flat_map(|popped| popped.held.holders());
        let mut all = unconfirmed.keys().map(|wait| wait.session).chain(holders);
        if all.any(|session| !sessions.contains_key(&session)) {
            return Err("holds elements for a session that is not open");
        }
        Ok(())
    }

    fn finish_partial(&mut self) -> Result<(), &'static str> {
        match std::mem::replace(&mut self.partial, PartialItem::Nothing) {
            PartialItem::Nothing => Ok(()),
            PartialItem::Collection { key, deadline, revision, elements } => {
                let value = elements.into_value().ok_or("holds an empty collection")?;
                self.insert(&key, Record::new(value, deadline, revision))
            }
            PartialItem::Part { part, bytes } => {
                match part {
                    Part::Deletions => self.keyspace.deletions = decode(&bytes)?,
                    Part::Waits => self.keyspace.waits = decode(&bytes)?,
                }
                Ok(())
            }
            PartialItem::Unconfirmed { wait, popped, elements, members } => {
                let held = match popped.held {
                    PoppedElements::Elements { end, .. } => {
                        PoppedElements::Elements { end, elements: elements.into() }
                    }
                    PoppedElements::Members(_) => PoppedElements::Members(members.into()),
                };
                if held.len() == 0 {
                    return Err("holds no element for a client");
                }
                let popped = Unconfirmed { held, ..popped };
                let old = self.keyspace.unconfirmed.insert(wait, popped);
                if old.is_some() { Err("holds elements for a client twice") } else { Ok(()) }
            }
            PartialItem::Session { id, session, batch } => {
                if batch.is_some() {
                    return Err("holds a batch without all its replies");
                }
                if session.role != SessionRole::Pinned && self.keyspace.level < Level::V0_4 {
                    return Err("holds a role below feature level 4");
                }
                let sessions = &mut self.keyspace.sessions;
                if sessions.values().any(|other| other.node == session.node) {
                    return Err("holds two sessions of a node");
                }
                let old = sessions.insert(id, session);
                if old.is_some() { Err("holds a session twice") } else { Ok(()) }
            }
        }
    }

    /// Restores the record of which sessions or clients own a value (it is removed when they end).
    /// First checks that the value exists and that its type matches the record.
    fn stake(&mut self, path: ValuePath, stake: Stake) -> Result<(), &'static str> {
        let db = self.keyspace.databases.get(usize::from(path.database));
        let record = db.and_then(|db| db.get(&path.key));
        let (Some(record), None) = (record, self.keyspace.bound.get(&path)) else {
            return Err("binds what is not there, or twice");
        };
        let text = match (&record.value, &path.element) {
            (Value::String(text), None) => Some(&text[..]),
            (Value::Hash(hash), Some(field)) => hash.get(field).map(Element::as_slice),
            _ => None,
        };
        let is_valid = match (&stake, text) {
            (Stake::Owned(_), text) => {
                let consumer = match (&record.value, &path.element) {
                    (Value::Stream(stream), Some(consumer)) => stream.has_consumer(consumer),
                    _ => false,
                };
                text.is_some() || consumer
            }
            (Stake::Shares { amounts, .. }, Some(text)) => {
                !amounts.is_empty() && parse_integer(text).is_some()
            }
            (Stake::Held(holders), None) => {
                let is_member = match (&record.value, &path.element) {
                    (Value::Set(set), Some(member)) => set.contains(member),
                    (Value::Sorted(set), Some(member)) => set.score(member).is_some(),
                    _ => false,
                };
                is_member && !holders.is_empty()
            }
            (Stake::Shares { .. }, None) | (Stake::Held(_), Some(_)) => false,
        };
        if !is_valid {
            return Err("binds a value as it cannot be bound");
        }
        self.keyspace.bound.put(path, stake);
        Ok(())
    }

    fn insert(&mut self, key: &[u8], record: Record) -> Result<(), &'static str> {
        let number = self.database.ok_or("holds a key of no database")?;
        let db = self.keyspace.databases.get_mut(usize::from(number));
        let db = db.ok_or("names a database that does not exist")?;
        if db.insert(key, record).is_some() { Err("holds a key twice") } else { Ok(()) }
    }
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, &'static str> {
    codec::decode(bytes).map_err(|_| "holds a part that cannot be decoded")
}

impl PartialItem {
    /// Adds `item`, or returns it if it does not belong to this structure.
    fn add(&mut self, item: Item) -> Result<Option<Item>, &'static str> {
        match (self, item) {
            (Self::Collection { elements, .. }, item) => elements.add(item),
            (Self::Unconfirmed { popped, elements, .. }, Item::Member(element))
                if matches!(popped.held, PoppedElements::Elements { .. }) =>
            {
                elements.push(element);
                Ok(None)
            }
            (
                Self::Unconfirmed { popped, members, .. },
                Item::HeldMember { member, score, holders },
            ) if matches!(popped.held, PoppedElements::Members(_)) && !score.is_nan() => {
                members.push(PoppedMember { member, score, holders });
                Ok(None)
            }
            (Self::Part { bytes, .. }, Item::Piece(piece)) => {
                if bytes.len().saturating_add(piece.len()) > codec::LIMIT {
                    return Err("holds a part that is too large");
                }
                bytes.extend_from_slice(&piece);
                Ok(None)
            }
            (Self::Session { session, .. }, Item::Role(role)) => {
                session.role = role;
                Ok(None)
            }
            (Self::Session { session, batch, .. }, Item::Batch { serial, count }) => {
                if batch.is_some() {
                    return Err("holds a batch without all its replies");
                }
                *batch = Some(ReplyBatch { serial, count, replies: Vec::new() });
                finish_batch(session, batch);
                Ok(None)
            }
            (Self::Session { session, batch: None, .. }, Item::Served { wait, after, reply }) => {
                session.cache_served(ServedWait { wait, after, reply });
                Ok(None)
            }
            (Self::Session { session, batch, .. }, Item::Reply(reply)) => {
                let open = batch.as_mut().ok_or("holds a reply of no batch")?;
                open.replies.push(reply);
                finish_batch(session, batch);
                Ok(None)
            }
            (_, item) => Ok(Some(item)),
        }
    }
}

/// Moves `batch` into its session once it has all its replies.
fn finish_batch(session: &mut Session, batch: &mut Option<ReplyBatch>) {
    if let Some(full) = batch.take_if(|batch| batch.replies.len() as u64 >= batch.count) {
        session.restore_replies(full.serial, Arc::from(full.replies));
    }
}

impl From<Kind> for Elements {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Integers => Self::Integers(Integers::default()),
            Kind::Members => Self::Members(Set::unsorted()),
            Kind::Hash => Self::Hash(Hash::default()),
            Kind::List => Self::List(List::default()),
            Kind::Sorted => Self::Sorted(SortedSet::default()),
            Kind::Stream => Self::Stream(Box::default()),
        }
    }
}

impl Elements {
    /// Adds `item`, or returns it if it is not an element of this kind of collection.
    fn add(&mut self, item: Item) -> Result<Option<Item>, &'static str> {
        let is_new = match (self, item) {
            (Self::Integers(numbers), Item::Integer(number)) => {
                let len = numbers.len();
                if len == INTEGERS_MAX {
                    return Err("holds too many sorted integers");
                }
                let is_new = len == 0 || numbers.get(len - 1) < Some(number);
                numbers.insert(len, number);
                is_new
            }
            (Self::Members(members), Item::Member(member)) => members.insert(&member),
            (Self::List(list), Item::Member(element)) => {
                list.push(End::Right, &[element]);
                true
            }
            (Self::Hash(hash), Item::Field(field, value)) => hash.insert(&field, &value),
            (Self::Hash(hash), Item::Expiring { field, value, deadline, is_unix }) => {
                let kind = if is_unix { Deadline::Unix } else { Deadline::Steady };
                let is_new = hash.insert(&field, &value);
                hash.set_deadline(&field, Some(kind(deadline)));
                is_new
            }
            (Self::Sorted(set), Item::Scored(member, score)) => {
                !score.is_nan() && set.insert(&member, score).is_none()
            }
            (Self::Stream(parts), item) => return parts.add(item),
            (_, item) => return Ok(Some(item)),
        };
        if is_new { Ok(None) } else { Err("holds an element twice or out of order") }
    }

    /// Returns the value, or `None` if it is empty.
    fn into_value(self) -> Option<Value> {
        match self {
            Self::Integers(numbers) => {
                (numbers.len() > 0).then_some(Value::Set(Set::Integers(numbers)))
            }
            Self::Members(set) => (set.len() > 0).then_some(Value::Set(set)),
            Self::Hash(hash) => (hash.len() > 0).then_some(Value::Hash(hash)),
            Self::List(list) => (list.len() > 0).then_some(Value::List(list)),
            Self::Sorted(set) => (set.len() > 0).then_some(Value::Sorted(set)),
            Self::Stream(parts) => parts.into_value(),
        }
    }
}
