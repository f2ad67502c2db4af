//! Takes a snapshot of the keyspace and encodes it.
//!
//! The format is a sequence of chunks, each a list of items, so neither side holds a second copy of
//! everything. `restore.rs` reads it. Invariants: equal states give equal chunks on every node; the
//! chunks have everything that a later reply can depend on.
//!
//! ```text
//! chunk    codec version, items (a list, bincode)              about 1 MiB at most, unless one item is larger
//! items    Start Shared? Notify? UnixTime?
//!          Database (Until? (String | Collection Element*))* Stake*   sixteen times, by shards
//!          where an Element is Integer, Member, Field, Expiring or Scored,
//!          or those of a stream are History Block* (Group (Consumer Pending*)*)*
//!          Part Deletions Piece*   Part Waits Piece*   Confirms*
//!          (Until? (Unconfirmed Member+ | UnconfirmedSorted HeldMember+))*
//!          Script* LoadedScript* Library* Messages? (Epochs Claim*)? User* UsersFiles? Bridge? Store?
//!          (Session Role? (Batch Reply*)* Served*)*
//! last     End with the number of chunks and items before it and the digest of those chunks
//! ```
//!
//! The format number equals the state's feature level. The digest is XXH3 with the last digest as
//! its seed, and up to format 5 the much slower FNV-1a. Format 4 lacks `Store`.
//! Format 3 lacks `Role`. Format 2 also lacks
//! `Shared`, `Notify`, `LoadedScript`, `Library`, `Messages`, `Epochs`, `Claim` and the users.
//! Format 1 has only the variants up to `Served` and no Unix deadlines; it is read as level 2.

mod carry_over;
pub(super) mod diff;
pub mod merge;
pub(super) mod restore;

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::{NodeId, Placement, SessionId, WaitId};
use quorate_base::ordered::OrdSet;
use quorate_base::time::{Timestamp, UnixOffset};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::bound::stakes::{DatabaseStakes, Stake, Stakes};
use super::claims::{ClaimRecord, Claims, Epochs};
use super::collections::text::Text;
use super::expiry::deadline::Deadline;
use super::lua::libraries::Libraries;
use super::lua::store::ScriptStore;
use super::records::deletions::Deletions;
use super::records::shards::{Shard, extend_hash, hash_of};
use super::records::value::{Record, Set, Value};
use super::session::Sessions;
use super::streams::entries::Stream;
use super::streams::group::{Consumer, Pending};
use super::waits::unconfirmed::{PoppedElements, PoppedMember, Unconfirmed, UnconfirmedByWait};
use super::waits::wait::Waits;
use super::{Keyspace, MessageCount, Owner, SharedSettings, Users};
use crate::command::bridge::BridgeMark;
use crate::command::entry::{Attachment, SessionRole};
use crate::command::function::Library;
use crate::command::list::End;
use crate::command::users::User;
use crate::command::{Level, Reply, StreamId};

/// Approximate maximum size of a chunk, in bytes.
pub(super) const CHUNK_MAX: usize = 1024 * 1024;

/// Maximum items per chunk, since a reader decodes a whole chunk at once.
const ITEMS_MAX: usize = 16_384;

/// Maximum size of an [`Item::Piece`], in bytes.
const PIECE_MAX: usize = 256 * 1024;

/// One step in building a keyspace. The order of the variants is the format; see the golden test.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Item {
    Start {
        format: u16,
        now: Timestamp,
        revision: u64,
    },
    Database {
        number: u8,
        swapped: u64,
    },
    String {
        key: Bytes,
        deadline: Option<Timestamp>,
        revision: u64,
        value: Bytes,
    },
    /// A key with a collection, whose elements follow.
    Collection {
        key: Bytes,
        deadline: Option<Timestamp>,
        revision: u64,
        kind: Kind,
    },
    /// A member of a set of integers.
    Integer(i64),
    /// A member of a non-integer set, or an element of a list.
    Member(Bytes),
    Field(Bytes, Bytes),
    /// Begins a structure whose encoding follows in pieces.
    Part(Part),
    /// A slice of the current part's encoding.
    Piece(Bytes),
    Session {
        id: SessionId,
        node: NodeId,
        placement: Placement,
        nonce: u64,
        last: u64,
    },
    /// Begins the cached replies to a batch; `count` replies follow.
    Batch {
        serial: u64,
        count: u64,
    },
    /// A reply of the current batch.
    Reply(Reply),
    End {
        chunks: u64,
        items: u64,
        digest: u64,
    },
    /// The ownership of a value in the current database.
    Stake {
        key: Bytes,
        element: Option<Bytes>,
        stake: Stake,
    },
    /// A served wait and its reply, cached until the session acknowledges a serial above `after`.
    Served {
        wait: WaitId,
        after: u64,
        reply: Reply,
    },
    /// A wait whose client must confirm the elements it receives.
    Confirms(WaitId),
    /// Begins an unconfirmed pop from a list; its elements follow.
    Unconfirmed {
        wait: WaitId,
        order: u64,
        database: u8,
        key: Bytes,
        end: End,
        deadline: Option<Timestamp>,
    },
    /// How far Unix time is ahead of the replicated clock.
    UnixTime {
        offset: UnixOffset,
    },
    /// The deadline of the key that follows is an instant of Unix time.
    Until,
    Scored(Bytes, f64),
    /// Begins an unconfirmed pop from a sorted set; its members follow.
    UnconfirmedSorted {
        wait: WaitId,
        order: u64,
        database: u8,
        key: Bytes,
        deadline: Option<Timestamp>,
    },
    /// A popped member, with its score and former owners.
    HeldMember {
        member: Bytes,
        score: f64,
        holders: OrdSet<Owner>,
    },
    /// A script stored by `EVAL`. These come oldest first.
    Script(Bytes),
    Expiring {
        field: Bytes,
        value: Bytes,
        deadline: Timestamp,
        is_unix: bool,
    },
    /// A stream's last ID, highest deleted ID and total entries added; its blocks and groups
    /// follow.
    History {
        last: StreamId,
        deleted: StreamId,
        added: u64,
    },
    /// Entries of a stream, as `streams/entry_block.rs` writes them.
    Block {
        first: StreamId,
        added: u32,
        bytes: Bytes,
    },
    /// Begins a consumer group; its consumers follow.
    Group {
        name: Bytes,
        last: StreamId,
        read: Option<u64>,
    },
    /// Begins a consumer; its pending entries follow.
    Consumer {
        name: Bytes,
        seen: Timestamp,
        active: Option<Timestamp>,
    },
    Pending {
        id: StreamId,
        given: Timestamp,
        deliveries: u64,
    },
    /// The state of the Redis bridge: which side takes writes, and the replication offset.
    Bridge(BridgeMark),
    Shared(Box<SharedSettings>),
    /// A script stored by `SCRIPT LOAD`. These come oldest first.
    LoadedScript(Bytes),
    /// The number of messages published through the log. Omitted if zero.
    Messages(MessageCount),
    /// The state of the claim epoch generator. Omitted if unused.
    Epochs(Epochs),
    /// A name that has an owner or a saved state.
    Claim(Bytes, Box<ClaimRecord>),
    /// The flags of keyspace notifications for all nodes.
    Notify {
        flags: u16,
        revision: u64,
    },
    /// A user of the Redis port.
    User(Bytes, Arc<User>),
    /// The digests of the users files that took effect.
    UsersFiles(Vec<u64>),
    Library(Box<Library>),
    /// The role of the current session. Omitted for the default, `SessionRole::Pinned`.
    Role(SessionRole),
    Store(Arc<Attachment>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Integers,
    Members,
    Hash,
    List,
    Sorted,
    Stream,
}

/// A structure that is encoded as a whole and then split into pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Part {
    Deletions,
    Waits,
}

/// A copy-on-write view of the state at one instant. Cheap to take.
#[derive(Debug)]
pub struct Snapshot {
    level: Level,
    shared: Option<SharedSettings>,
    notify: Option<(u16, u64)>,
    pub(super) now: Timestamp,
    pub(super) offset: Option<UnixOffset>,
    revision: u64,
    pub(super) databases: Vec<(u64, Vec<Arc<Shard>>, DatabaseStakes)>,
    deletions: Deletions,
    waits: Waits,
    unconfirmed: UnconfirmedByWait,
    pub(super) scripts: ScriptStore,
    pub libraries: Libraries,
    messages: MessageCount,
    claims: Arc<Claims>,
    users: Arc<Users>,
    bridge: Option<BridgeMark>,
    sessions: Sessions,
}

impl Keyspace {
    /// Takes a copy-on-write snapshot. Cost: O(shards + sessions). While it exists, the
    /// first write to each shard or collection copies part of it; values stay shared.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let pairs = self.databases.iter().zip(self.bound.databases());
        let databases =
            pairs.map(|(db, stakes)| (db.swap_revision, db.shards().to_vec(), stakes.clone()));
        Snapshot {
            level: self.level,
            shared: self.shared,
            notify: self.notify,
            now: self.now,
            offset: self.offset,
            revision: self.revision,
            databases: databases.collect(),
            deletions: self.deletions.clone(),
            waits: self.waits.clone(),
            unconfirmed: self.unconfirmed.clone(),
            scripts: self.scripts.clone(),
            libraries: self.libraries.clone(),
            messages: self.messages,
            claims: Arc::clone(&self.claims),
            users: Arc::clone(&self.users),
            bridge: self.bridge.clone(),
            sessions: self.sessions.clone(),
        }
    }
}

/// Adds `chunk` to the digest of a snapshot in the format `level`.
pub(super) fn extend_digest(level: Level, digest: u64, chunk: &[u8]) -> u64 {
    if level >= Level::V0_9 { xxh3_64_with_seed(chunk, digest) } else { extend_hash(digest, chunk) }
}

impl Snapshot {
    /// Encodes the state, chunk by chunk, each about 1 MiB at most unless one element is larger.
    pub fn chunks(&self) -> impl Iterator<Item = Bytes> + use<'_> {
        let mut items = self.items().peekable();
        let mut chunks = 0_u64;
        let mut count = 0_u64;
        let mut digest = hash_of(b"");
        let mut is_ended = false;
        std::iter::from_fn(move || {
            if items.peek().is_none() {
                let end = Item::End { chunks, items: count, digest };
                return (!std::mem::replace(&mut is_ended, true))
                    .then(|| codec::encode(&[end].as_slice()));
            }
            let mut batch = Vec::new();
            let mut size = 0_usize;
            while size < CHUNK_MAX
                && batch.len() < ITEMS_MAX
                && let Some(item) = items.next_if(|item| {
                    batch.is_empty() || size.saturating_add(item.size()) <= CHUNK_MAX
                })
            {
                size = size.saturating_add(item.size());
                batch.push(item);
            }
            let chunk = codec::encode(&batch);
            chunks = chunks.saturating_add(1);
            count = count.saturating_add(batch.len() as u64);
            digest = extend_digest(self.level, digest, &chunk);
            Some(chunk)
        })
    }

    /// Removes the state of the Redis bridge, for a cluster that does not follow Redis.
    pub fn without_bridge(self) -> Self {
        Self { bridge: None, ..self }
    }

    /// Returns a hash that is equal on nodes that applied the same entries. Encodes the whole
    /// state.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.chunks().fold(hash_of(b""), |digest, chunk| extend_digest(self.level, digest, &chunk))
    }

    fn items(&self) -> impl Iterator<Item = Item> + Send + use<'_> {
        let start =
            Item::Start { format: self.level.number(), now: self.now, revision: self.revision };
        let databases =
            (0_u8..).zip(&self.databases).flat_map(|(number, (swapped, shards, stakes))| {
                let records = shards.iter().flat_map(|shard| shard.iter());
                std::iter::once(Item::Database { number, swapped: *swapped })
                    .chain(records.flat_map(|(key, record)| record_items(key, record)))
                    .chain(stakes.iter().flat_map(|shard| shard.iter()).flat_map(stake_items))
            });
        let deletions = part_items(Part::Deletions, || codec::encode(&self.deletions));
        let waits = part_items(Part::Waits, || codec::encode(&self.waits));
        std::iter::once(start)
            .chain(self.shared.map(|shared| Item::Shared(Box::new(shared))))
            .chain(self.notify.map(|(flags, revision)| Item::Notify { flags, revision }))
            .chain(self.offset.map(|offset| Item::UnixTime { offset }))
            .chain(databases)
            .chain(deletions)
            .chain(waits)
            .chain(self.waits.confirming().map(Item::Confirms))
            .chain(self.unconfirmed.iter().flat_map(unconfirmed_items))
            .chain(self.scripts.evaluated().cloned().map(Item::Script))
            .chain(self.scripts.loaded().cloned().map(Item::LoadedScript))
            .chain(self.libraries.iter().map(|it| Item::Library(Box::new(it.clone()))))
            .chain(Some(self.messages).filter(MessageCount::is_any).map(Item::Messages))
            .chain(Some(self.claims.epochs).filter(|it| *it != Epochs::default()).map(Item::Epochs))
            .chain(
                self.claims.iter().map(|(name, it)| Item::Claim(name.clone(), it.clone().into())),
            )
            .chain(self.users.stored.iter().map(|(name, it)| Item::User(name.clone(), it.clone())))
            .chain(Some(self.users.files.clone()).filter(|it| !it.is_empty()).map(Item::UsersFiles))
            .chain(self.bridge.clone().map(Item::Bridge))
            .chain(self.claims.attachment.clone().map(Item::Store))
            .chain(self.session_items())
    }

    fn session_items(&self) -> impl Iterator<Item = Item> + Send + use<'_> {
        self.sessions.iter().flat_map(|(id, session)| {
            let batches = session.cached_replies().flat_map(|(serial, replies)| {
                let batch = Item::Batch { serial: *serial, count: replies.len() as u64 };
                std::iter::once(batch).chain(replies.iter().cloned().map(Item::Reply))
            });
            let header = Item::Session {
                id: *id,
                node: session.node,
                placement: session.placement.clone(),
                nonce: session.nonce,
                last: session.last_serial(),
            };
            let served = session.cached_served().map(|served| Item::Served {
                wait: served.wait,
                after: served.after,
                reply: served.reply.clone(),
            });
            let role = Some(session.role).filter(|it| *it != SessionRole::Pinned).map(Item::Role);
            std::iter::once(header).chain(role).chain(batches).chain(served)
        })
    }
}

fn stake_items<'a>(
    (key, stakes): (&'a Bytes, &'a Arc<Stakes>),
) -> impl Iterator<Item = Item> + Send + use<'a> {
    stakes.iter().map(|(element, stake)| Item::Stake {
        key: key.clone(),
        element: element.clone(),
        stake: stake.clone(),
    })
}

fn unconfirmed_items<'a>(
    (wait, popped): (&'a WaitId, &'a Unconfirmed),
) -> impl Iterator<Item = Item> + Send + use<'a> {
    let (marker, deadline) = kind_and_time(popped.deadline);
    let Unconfirmed { order, database, ref key, .. } = *popped;
    let wait = *wait;
    let key = key.clone();
    let (header, elements, members) = match &popped.held {
        PoppedElements::Elements { end, elements } => {
            let end = *end;
            (
                Item::Unconfirmed { wait, order, database, key, end, deadline },
                &elements[..],
                &[][..],
            )
        }
        PoppedElements::Members(members) => (
            Item::UnconfirmedSorted { wait, order, database, key, deadline },
            &[][..],
            &members[..],
        ),
    };
    let members = members
        .iter()
        .cloned()
        .map(|PoppedMember { member, score, holders }| Item::HeldMember { member, score, holders });
    let elements = elements.iter().cloned().map(Item::Member);
    marker.into_iter().chain([header]).chain(elements).chain(members)
}

/// Splits a deadline into its time and, for Unix time, the [`Item::Until`] marker.
const fn kind_and_time(deadline: Option<Deadline>) -> (Option<Item>, Option<Timestamp>) {
    match deadline {
        None => (None, None),
        Some(Deadline::Steady(at)) => (None, Some(at)),
        Some(Deadline::Unix(at)) => (Some(Item::Until), Some(at)),
    }
}

fn record_items<'a>(key: &Text, record: &'a Record) -> impl Iterator<Item = Item> + Send + use<'a> {
    let key = key.bytes();
    let revision = record.revision;
    let (marker, deadline) = kind_and_time(record.deadline());
    let (kind, elements): (Kind, Box<dyn Iterator<Item = Item> + Send>) = match &record.value {
        Value::String(value) => {
            let item = Item::String { key, deadline, revision, value: value.bytes() };
            return marker.into_iter().chain([item]).chain(None.into_iter().flatten());
        }
        Value::Set(Set::Integers(numbers)) => {
            (Kind::Integers, Box::new(numbers.iter().map(Item::Integer)))
        }
        Value::Set(set) => {
            (Kind::Members, Box::new(set.clone().into_shared().flatten().map(Item::Member)))
        }
        Value::Hash(hash) => {
            let buffer = hash.buffer();
            let fields = hash.iter().map(move |pair| {
                let [field, value] = <[_; 2]>::from(pair).map(|it| it.bytes_in(buffer.as_ref()));
                let (deadline, is_unix) = match hash.deadline(&field) {
                    None => return Item::Field(field, value),
                    Some(Deadline::Steady(at)) => (at, false),
                    Some(Deadline::Unix(at)) => (at, true),
                };
                Item::Expiring { field, value, deadline, is_unix }
            });
            (Kind::Hash, Box::new(fields))
        }
        Value::List(list) => {
            let buffer = list.buffer();
            let elements = list.iter().map(move |it| Item::Member(it.bytes_in(buffer.as_ref())));
            (Kind::List, Box::new(elements))
        }
        Value::Sorted(set) => {
            let scored = |(member, score)| Item::Scored(Bytes::copy_from_slice(member), score);
            (Kind::Sorted, Box::new(set.iter().map(scored)))
        }
        Value::Stream(stream) => (Kind::Stream, Box::new(stream_items(stream))),
    };
    let header = Item::Collection { key, deadline, revision, kind };
    marker.into_iter().chain([header]).chain(Some(elements).into_iter().flatten())
}

fn stream_items(stream: &Stream) -> impl Iterator<Item = Item> + Send {
    let Stream { last, deleted, added, .. } = *stream;
    let blocks = stream.blocks().map(|block| Item::Block {
        first: block.first,
        added: block.added,
        bytes: Bytes::copy_from_slice(&block.bytes),
    });
    let groups = stream.groups.iter().flat_map(|(name, group)| {
        let header = Item::Group { name: name.clone(), last: group.last, read: group.read };
        let consumers = group.consumers().flat_map(|(_, consumer)| {
            let Consumer { ref name, seen, active, .. } = *consumer;
            let ids = consumer.pending(StreamId::MIN);
            let pending = ids.filter_map(|id| group.get(id)).map(|pending| {
                let Pending { id, delivered_at, deliveries, .. } = pending;
                Item::Pending { id, given: delivered_at, deliveries }
            });
            std::iter::once(Item::Consumer { name: name.clone(), seen, active }).chain(pending)
        });
        std::iter::once(header).chain(consumers)
    });
    std::iter::once(Item::History { last, deleted, added }).chain(blocks).chain(groups)
}

/// Returns the items of a part, calling `encode` only when the iterator reaches them.
fn part_items(
    part: Part,
    encode: impl FnOnce() -> Bytes + Send,
) -> impl Iterator<Item = Item> + Send {
    let pieces = std::iter::once_with(encode).flat_map(|bytes| {
        let mut rest = bytes;
        std::iter::from_fn(move || {
            let piece = rest.split_to(PIECE_MAX.min(rest.len()));
            (!piece.is_empty()).then_some(Item::Piece(piece))
        })
    });
    std::iter::once(Item::Part(part)).chain(pieces)
}

impl Item {
    /// Returns the approximate encoded size.
    fn size(&self) -> usize {
        const ITEM_OVERHEAD: usize = 24;
        const OWNER_SIZE: usize = 16;
        let payload = match self {
            Self::String { key, value, .. } => key.len().saturating_add(value.len()),
            Self::Collection { key: bytes, .. }
            | Self::Unconfirmed { key: bytes, .. }
            | Self::UnconfirmedSorted { key: bytes, .. }
            | Self::Scored(bytes, _)
            | Self::Member(bytes)
            | Self::Script(bytes)
            | Self::LoadedScript(bytes)
            | Self::Block { bytes, .. }
            | Self::Group { name: bytes, .. }
            | Self::Consumer { name: bytes, .. }
            | Self::Piece(bytes) => bytes.len(),
            Self::Field(field, value) | Self::Expiring { field, value, .. } => {
                field.len().saturating_add(value.len())
            }
            Self::Claim(name, claim) => name.len().saturating_add(claim.saved_bytes()),
            Self::User(name, user) => name.len().saturating_add(codec::size_of(user)),
            Self::UsersFiles(digests) => size_of_val(&digests[..]),
            Self::Library(library) => library.size(),
            Self::Session { placement, .. } => placement.name.len(),
            Self::Reply(reply) | Self::Served { reply, .. } => reply.size(),
            Self::HeldMember { member, holders, .. } => {
                member.len().saturating_add(holders.len().saturating_mul(OWNER_SIZE))
            }
            Self::Stake { key, element, stake } => {
                let element = element.as_ref().map_or(0, Bytes::len);
                let owners = stake.owners().count().saturating_mul(OWNER_SIZE);
                key.len().saturating_add(element).saturating_add(owners)
            }
            Self::Start { .. }
            | Self::Database { .. }
            | Self::Integer(_)
            | Self::Part(_)
            | Self::Batch { .. }
            | Self::Confirms(_)
            | Self::UnixTime { .. }
            | Self::Until
            | Self::Role(_)
            | Self::Store(_)
            | Self::Bridge(_)
            | Self::Shared(_)
            | Self::Notify { .. }
            | Self::Messages(_)
            | Self::Epochs(_)
            | Self::History { .. }
            | Self::Pending { .. }
            | Self::End { .. } => 0,
        };
        payload.saturating_add(ITEM_OVERHEAD)
    }
}
