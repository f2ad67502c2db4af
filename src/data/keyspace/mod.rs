//! The replicated state machine. Deterministic: it uses no clock, socket, task or entropy.
//!
//! The layout mirrors `command`: `command/hashes/hash.rs` defines HSET, and
//! `keyspace/hashes/hash.rs` applies it.
//! [`Keyspace::apply`] takes a log entry, and `write.rs` dispatches its commands by type.
//!
//! Invariants: the same entries produce byte-identical state on every node, so the code uses only
//! the entry and the state before it; `apply` never fails.
//!
//! | folder | owns |
//! |---|---|
//! | `strings`, `hashes`, `lists`, `sets`, `sorted_sets`, `streams` | each type of value, and what its commands do |
//! | `keys` | commands on keys of any type and on whole databases |
//! | `expiry` | deadlines, and the removal of expired keys and fields |
//! | `waits` | blocking commands and the clients that wait |
//! | `bound` | state that is removed when its owner ends |
//! | `lua` | stored scripts and libraries of functions, and how the leader runs one on a fork of the state |
//! | `snapshot` | writing, restoring and comparing snapshots |
//! | `cost` | the size of the state, its limit, and the work of an entry |
//! | `eviction` | which keys may go at the limit, their recorded use, and their removal |
//! | `records` | how a database stores keys and values |
//! | `collections` | buffers, tables, trees and chunks that snapshots share with the state |

mod answer;
mod bound;
mod bridge;
mod changes;
mod claims;
mod cluster;
mod collections;
mod cost;
mod edits;
mod eviction;
mod excerpt;
mod expiry;
pub mod follow;
mod fork;
mod hashes;
mod keys;
mod lists;
mod lua;
mod messages;
mod notifications;
mod protected;
mod random;
mod read;
mod records;
mod session;
mod sets;
mod snapshot;
mod sorted_sets;
mod stats;
mod streams;
mod strings;
#[cfg(test)]
mod tests;
mod users;
mod waits;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::{NodeId, SessionId, WaitId};
use quorate_base::time::{Timestamp, UnixOffset};
use serde::{Deserialize, Serialize};

pub use self::answer::{Answer, ELEMENTS_MAX, too_many_elements};
pub use self::bound::released::{Left, Owner, Taken, TakenWhat};
use self::bound::stakes::StakeTable;
pub use self::changes::Changes;
pub use self::claims::Claims;
pub use self::claims::FAILURES_MAX;
pub(crate) use self::cluster::SharedSettings;
pub use self::collections::chunks::PartVersion;
pub use self::collections::element::Element;
pub use self::cost::footprint::{AllKeys, KeySize};
use self::cost::quota::Allowance;
pub use self::cost::quota::Usage;
use self::eviction::Eviction;
pub use self::excerpt::{Excerpt, ExcerptChange};
pub use self::hashes::fields::Hash;
pub use self::hashes::pairs::Part;
use self::lua::interpreter::SpeculativeRun;
pub use self::lua::interpreter::{Calls, Interpreter, ScriptLimits, Stopped};
pub use self::lua::libraries::Libraries;
pub use self::lua::speculative_run::Rehearsed;
use self::lua::store::ScriptStore;
pub use self::messages::LoggedMessage;
pub(crate) use self::messages::MessageCount;
use self::notifications::Notifications;
pub use self::notifications::{Flags, Notification, UnknownFlag, What};
pub use self::protected::{COUNT_MARKERS_KEY, may_need_protection, reserve_group};
pub use self::read::Seen;
use self::records::access::Writer;
pub use self::records::deferred_drop::Removed;
use self::records::deferred_drop::elements_of;
use self::records::deletions::Deletions;
use self::records::shards::Database;
use self::records::value::Record;
pub use self::session::Session;
use self::session::{SerialStatus, ServedWait, Sessions};
pub use self::snapshot::Snapshot;
pub use self::snapshot::diff::Change;
pub use self::snapshot::merge;
pub use self::snapshot::restore::{Error, Restore};
pub use self::stats::KeyStats;
pub use self::streams::appended::Grown;
use self::users::Guard;
pub use self::users::Users;
use self::waits::unconfirmed::UnconfirmedByWait;
use self::waits::wait::Waits;
use crate::command::bridge::BridgeMark;
use crate::command::entry::{Binding, DATABASES, SessionRole};
use crate::command::{
    Action, Command, Entry, Level, Operation, Reply, Request, ScriptCommand, Watched,
};

/// Limits that affect replies and therefore must be equal on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum length of a value, in bytes.
    pub value_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { value_max: 16 * 1024 * 1024 }
    }
}

/// The replicated data.
#[derive(Debug)]
pub struct Keyspace {
    level: Level,
    shared: Option<SharedSettings>,
    /// The flags of keyspace notifications for all nodes, and the revision at which they were set.
    notify: Option<(u16, u64)>,
    /// Derived from `shared` once the log has settings.
    limits: Limits,
    /// The replicated clock: the latest timestamp of all entries applied. Invariant: never goes
    /// back.
    now: Timestamp,
    /// Unix time minus the replicated clock, once an entry has set it.
    offset: Option<UnixOffset>,
    /// Incremented by each operation. Compared by `WATCH`, and seeds random replies.
    revision: u64,
    databases: Vec<Database>,
    bound: StakeTable,
    deletions: Deletions,
    sessions: Sessions,
    waits: Waits,
    unconfirmed: UnconfirmedByWait,
    scripts: ScriptStore,
    libraries: Libraries,
    messages: MessageCount,
    claims: Arc<Claims>,
    users: Arc<Users>,
    bridge: Option<BridgeMark>,
    /// Notifications of the current entry. Not replicated.
    notifications: Notifications,
    /// Large values that the current entry removed. Not replicated.
    removed: Removed,
    /// Number of elements in the current entry's read replies. Not replicated.
    reply_elements: usize,
    /// Streams that the current entry added to. Not replicated.
    grown_streams: Grown,
    /// How far the current operation may grow the state. Not replicated.
    allowance: Allowance,
    /// Keys that the current entry changed. Not replicated.
    changes: Changes,
    /// The current entry's changes to followed keys. Not replicated.
    follows: follow::Recording,
    /// The current entry's changes to claims, if they are being recorded for light nodes
    /// (`excerpt.rs`). Not replicated.
    excerpt_changes: Option<excerpt::ExcerptChanges>,
    /// Eviction bookkeeping. Not replicated.
    eviction: Eviction,
    /// Edit history for merging after a split. Not replicated.
    edits: edits::Edits,
}

/// The key counts of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// The number of unexpired keys.
    pub keys: usize,
    /// The number of unexpired keys that have a deadline.
    pub expiring: usize,
}

/// The result of applying an entry.
#[derive(Debug)]
pub struct Outcome {
    /// The direct effect of the entry.
    pub event: Event,
    /// The blocked clients that were served and their replies, in order.
    pub served: Vec<(WaitId, Reply)>,
    /// Bound state that was removed because its owner ended, grouped by owner.
    pub taken: Vec<(Owner, Vec<Taken>)>,
    /// The keyspace notifications enabled by [`Keyspace::set_flags`], in order.
    pub notifications: Vec<Notification>,
}

/// Side effects and context of the entry being applied.
#[derive(Debug, Default)]
struct Effects {
    served: Vec<(WaitId, Reply)>,
    taken: Vec<(Owner, Vec<Taken>)>,
    /// Runs scripts. Set only while an entry is applied speculatively, before it is logged.
    speculative_run: Option<SpeculativeRun>,
    /// Whether the commands being applied were replicated from a Redis (`bridge.rs`).
    is_bridged: bool,
    /// Identifies the user on whose behalf the current request runs.
    guard: Guard,
}

/// The direct effect of an entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// A session was opened.
    Opened {
        /// The id of the session.
        session: SessionId,
        /// The node that opened the session.
        node: NodeId,
        /// The random number by which the node recognises its own entry.
        nonce: u64,
        /// The node's previous session, if this entry ended one.
        replaced: Option<SessionId>,
    },
    /// A batch was applied, or recognised as a duplicate whose replies are still cached.
    Replied {
        /// The session that sent the batch.
        session: SessionId,
        /// The serial number of the batch.
        serial: u64,
        /// One reply per request.
        replies: Arc<[Reply]>,
    },
    /// A duplicate batch was ignored, and its replies are no longer cached.
    Stale {
        /// The session that sent the batch.
        session: SessionId,
        /// The serial number of the batch.
        serial: u64,
    },
    /// A batch was ignored because its predecessor has not been applied.
    Gap {
        /// The session that sent the batch.
        session: SessionId,
        /// The serial number of the batch.
        serial: u64,
    },
    /// A batch was ignored because its session is not open.
    NoSession {
        /// The session that sent the batch.
        session: SessionId,
        /// The serial number of the batch.
        serial: u64,
    },
    /// A session ended.
    Expired {
        /// The session that ended.
        session: SessionId,
        /// The session's node.
        node: NodeId,
    },
    /// The entry has no result to report.
    Nothing,
}

impl Keyspace {
    /// Creates an empty keyspace at the newest feature level.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            level: Level::NEWEST,
            shared: None,
            notify: None,
            limits,
            now: Timestamp::ZERO,
            offset: None,
            revision: 0,
            databases: (0..DATABASES).map(|_| Database::default()).collect(),
            bound: StakeTable::default(),
            deletions: Deletions::default(),
            sessions: Sessions::new(),
            waits: Waits::default(),
            unconfirmed: UnconfirmedByWait::new(),
            scripts: ScriptStore::default(),
            libraries: Libraries::default(),
            messages: MessageCount::default(),
            claims: Arc::default(),
            users: Arc::default(),
            bridge: None,
            notifications: Notifications::default(),
            removed: Removed::default(),
            reply_elements: 0,
            grown_streams: Grown::default(),
            allowance: Allowance::Limit,
            changes: Changes::default(),
            follows: follow::Recording::default(),
            excerpt_changes: None,
            eviction: Eviction::default(),
            edits: edits::Edits::default(),
        }
    }

    /// Selects which notifications this node records. None are recorded by default.
    pub const fn set_flags(&mut self, flags: Flags) {
        self.notifications.set_flags(flags);
    }

    /// Returns the replicated clock, which is monotonic and unaffected by wall-clock changes.
    #[must_use]
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the revision, which increases with each operation and is compared by `WATCH`.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the key counts of each database.
    #[must_use]
    pub fn sizes(&self) -> Vec<Size> {
        self.databases.iter().map(|database| database.size(self.clocks())).collect()
    }

    /// Returns the number of keys in all databases by `TYPE` name.
    #[must_use]
    pub fn kinds(&self) -> BTreeMap<&'static str, usize> {
        let mut kinds = BTreeMap::new();
        for (kind, count) in self.databases.iter().flat_map(|database| database.type_counts.iter())
        {
            let sum: &mut usize = kinds.entry(kind).or_default();
            *sum = sum.saturating_add(count);
        }
        kinds
    }

    /// Returns `name` as it appears in [`Self::kinds`], if it names a type.
    pub fn kind_name(name: &str) -> Option<&'static str> {
        ["string", "list", "set", "zset", "hash", "stream"].into_iter().find(|it| *it == name)
    }

    /// Returns the live sessions.
    #[must_use]
    pub const fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Returns the number of clients in the cluster blocked on a list, sorted set or stream group.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waits.len()
    }

    /// Returns the session of each blocked client.
    pub fn waiting_sessions(&self) -> impl Iterator<Item = SessionId> {
        self.waits.sessions()
    }

    /// Returns the number of waits whose session has ended. Anything but zero is a bug.
    #[must_use]
    pub fn waits_without_session(&self) -> usize {
        let is_gone = |session: &SessionId| !self.sessions.contains_key(session);
        self.waits.sessions().filter(is_gone).count()
    }

    /// Returns `true` if `wait` is still pending.
    #[must_use]
    pub fn is_waiting(&self, wait: WaitId) -> bool {
        self.waits.contains(wait)
    }

    /// Applies the log entry at `index`. Never fails: an invalid request gets an error reply.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Outcome {
        self.apply_with(index, entry, &mut Effects::default())
    }

    fn apply_with(&mut self, index: u64, entry: &Entry, effects: &mut Effects) -> Outcome {
        self.now = self.now.max(entry.at);
        self.take_published();
        (self.removed, self.grown_streams, self.reply_elements) =
            (Removed::default(), Grown::default(), 0);
        self.remove_expired();
        let event = match &entry.action {
            Action::Open { nonce, node, placement } => {
                self.open_session(index, (*nonce, *node, placement), SessionRole::Pinned, effects)
            }
            Action::Batch { session, serial, acknowledged, requests } => {
                match entry.action.session_change() {
                    Some(change) => self.change_session(index, change, effects),
                    None => self.apply_batch(*session, *serial, *acknowledged, requests, effects),
                }
            }
            Action::Expire { session } => {
                let ended = self.end_session(*session, effects);
                ended.map_or(Event::Nothing, |ended| Event::Expired {
                    session: *session,
                    node: ended.node,
                })
            }
            Action::Tick => Event::Nothing,
            Action::SetUnixTime { offset } => {
                self.set_offset(*offset);
                Event::Nothing
            }
            Action::Agree(agreement) => {
                self.agree(agreement);
                Event::Nothing
            }
            Action::Evict(victims) => {
                self.evict_chosen(victims);
                Event::Nothing
            }
        };
        // Consumers may be blocked on a stream that has just expired.
        self.serve_waits(&mut effects.served);
        for (wait, reply) in &effects.served {
            if let Some(session) = self.sessions.get_mut(&wait.session) {
                let after = session.last_serial();
                let reply = reply.clone();
                session.cache_served(ServedWait { wait: *wait, after, reply });
            }
        }
        let notifications = self.notifications.take();
        let served = std::mem::take(&mut effects.served);
        Outcome { event, served, taken: std::mem::take(&mut effects.taken), notifications }
    }

    /// Ends a session with its waits and bound state. Elements that its clients popped but never
    /// confirmed are put back and offered to other waiters.
    fn end_session(&mut self, session: SessionId, effects: &mut Effects) -> Option<Session> {
        let ended = self.sessions.remove(&session)?;
        self.waits.remove_session(session);
        self.release_session(session, effects);
        self.vacate_claims(session);
        self.requeue_session(session);
        self.serve_waits(&mut effects.served);
        Some(ended)
    }

    /// Ends all sessions, with their waits and bound state.
    pub fn end_all_sessions(&mut self) {
        // Remove the waits first, so that no element goes to a session that is about to end.
        self.sessions.keys().for_each(|session| self.waits.remove_session(*session));
        while let Some(session) = self.sessions.keys().next().copied() {
            self.end_session(session, &mut Effects::default());
        }
    }

    /// Applies one request outside the log at time `at`, for tests and benchmarks.
    ///
    /// Blocking commands time out immediately. Notifications are kept for
    /// [`Keyspace::take_notifications`].
    pub fn apply_request(&mut self, at: Timestamp, request: &Request) -> Reply {
        self.now = self.now.max(at);
        self.take_published();
        (self.removed, self.grown_streams, self.reply_elements) =
            (Removed::default(), Grown::default(), 0);
        self.remove_expired();
        self.request_within_limit(None, request, &mut Effects::default())
    }

    /// Takes the streams that the last entry added to.
    pub fn take_grown(&mut self) -> Grown {
        std::mem::take(&mut self.grown_streams)
    }

    /// Takes the notifications recorded by [`Keyspace::apply_request`].
    pub fn take_notifications(&mut self) -> Vec<Notification> {
        self.notifications.take()
    }

    fn apply_batch(
        &mut self,
        session: SessionId,
        serial: u64,
        acknowledged: u64,
        requests: &[Request],
        effects: &mut Effects,
    ) -> Event {
        let Some(open) = self.sessions.get_mut(&session) else {
            return Event::NoSession { session, serial };
        };
        let replies = match open.check_serial(serial, acknowledged, &mut self.removed) {
            SerialStatus::Stale => return Event::Stale { session, serial },
            SerialStatus::Gap => return Event::Gap { session, serial },
            SerialStatus::Repeat(replies) => replies,
            SerialStatus::Apply => {
                let apply = |(position, request)| {
                    self.changes.request = Some(position);
                    self.request_within_limit(Some(session), request, effects)
                };
                let replies: Arc<[Reply]> = requests.iter().enumerate().map(apply).collect();
                if let Some(open) = self.sessions.get_mut(&session) {
                    open.cache_replies(serial, Arc::clone(&replies));
                }
                replies
            }
        };
        Event::Replied { session, serial, replies }
    }

    fn request(
        &mut self,
        session: Option<SessionId>,
        request: &Request,
        effects: &mut Effects,
    ) -> Reply {
        if let Some(reply) = self.guard(request, effects) {
            return reply;
        }
        let is_granted = self.grants_reserve(request, effects);
        let reply = match request {
            Request::One(operation) => self
                .apply_protected(session, (0, operation), is_granted, effects)
                .unwrap_or_else(|| self.operation(session, session, operation, effects)),
            Request::Transaction { watched, operations } => {
                if let [Operation { command: Command::Bridge(mark), .. }, rest @ ..] = &**operations
                {
                    return self.bridge_step(mark, rest, effects);
                }
                if self.is_any_changed(watched) {
                    return Reply::NilArray;
                }
                if !is_granted && let Err(error) = self.check_transaction(operations) {
                    return error.into();
                }
                self.with_allowance(Allowance::Admitted, |state| {
                    let apply = |(index, operation)| {
                        state
                            .apply_protected(session, (index, operation), is_granted, effects)
                            .unwrap_or_else(|| state.operation(session, None, operation, effects))
                    };
                    Reply::Array(operations.iter().enumerate().map(apply).collect())
                })
            }
        };
        self.changes.request = None;
        self.serve_waits(&mut effects.served);
        reply
    }

    fn operation(
        &mut self,
        session: Option<SessionId>,
        waiter: Option<SessionId>,
        operation: &Operation,
        effects: &mut Effects,
    ) -> Reply {
        if usize::from(operation.database) >= self.databases.len() {
            return crate::command::Error::DatabaseOutOfRange.into();
        }
        let is_counted = !operation.command.is_write() || operation.command.gives_entries();
        if is_counted && self.reply_elements > ELEMENTS_MAX {
            return too_many_elements();
        }
        self.revision = self.revision.saturating_add(1);
        let refusal = self.level_error(&operation.command);
        if let Some(error) = refusal.or_else(|| self.replica_error(&operation.command, effects)) {
            return error.into();
        }
        let owner = session.and_then(|session| match operation.binding {
            Binding::None => None,
            Binding::Node => Some(Owner { session, client: 0 }),
            Binding::Client(client) => Some(Owner { session, client }),
        });
        let mut writer =
            Writer { keyspace: self, database: operation.database, session, owner, waiter };
        let reply = writer.command(&operation.command, effects);
        if is_counted {
            self.reply_elements = self.reply_elements.saturating_add(elements_of(&reply));
            // A dump or list of libraries is one large, unshared string, so count its bytes.
            if matches!(operation.command, Command::Script(ScriptCommand::Function(_))) {
                self.reply_elements = self.reply_elements.saturating_add(reply.size() / 32);
            }
        }
        reply
    }

    fn is_any_changed(&self, watched: &[Watched]) -> bool {
        watched.iter().any(|Watched { database, key, revision }| {
            let Some(db) = self.databases.get(usize::from(*database)) else {
                return false;
            };
            match db.get(key) {
                Some(record) if self.is_live(record) => {
                    record.revision.max(db.swap_revision) > *revision
                }
                Some(_due) => true,
                None => self.deletions.maybe_deleted_since(*database, key, *revision),
            }
        })
    }

    /// Returns the record of an unexpired key.
    fn live(&self, database: u8, key: &[u8]) -> Option<&Record> {
        let record = self.databases.get(usize::from(database))?.get(key)?;
        self.is_live(record).then_some(record)
    }

    /// Removes a record. Emits `expired` if it had expired; other events are up to the caller.
    fn take(&mut self, database: u8, key: &[u8]) -> Option<Record> {
        let record = self.databases.get_mut(usize::from(database))?.remove(key)?;
        self.bound.detach(database, key);
        self.changes.record(key);
        self.note_replaced(database, key, Some(&record));
        self.forget_access(database, key);
        self.deletions.record(database, key, self.revision);
        self.waits.mark_gone(database, key);
        if !self.is_live(&record) {
            self.notifications.emit(database, &Bytes::copy_from_slice(key), What::Expired);
        }
        Some(record)
    }
}
