//! The replicated data, and what applying a log entry does to it. Pure: no clock, socket, task or
//! randomness.
//!
//! Owns `apply` and `read`, expiry, sessions, waits and the snapshot. `command/hashes/hash.rs`
//! defines HSET, and `keyspace/hashes/hash.rs` applies it. Invariants: the same entries give the
//! same bytes of state on every node, so the code uses only the entry and the state before it;
//! `apply` handles every request without failing.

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
mod expiry;
mod fork;
mod hashes;
mod keys;
mod lists;
mod lua;
mod messages;
mod notifications;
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

pub use self::answer::{Answer, ELEMENTS_MAX, too_many_elements};
pub use self::bound::released::{Left, Owner, Taken, TakenWhat};
use self::bound::stakes::StakeTable;
pub(crate) use self::changes::Changes;
pub use self::claims::Claims;
pub(crate) use self::claims::FAILURES_MAX;
pub(crate) use self::cluster::SharedSettings;
pub(crate) use self::cost::footprint::{AllKeys, KeySize, is_reserved};
use self::cost::quota::Allowance;
pub use self::cost::quota::Usage;
use self::eviction::Eviction;
use self::lua::interpreter::SpeculativeRun;
pub use self::lua::interpreter::{Calls, Interpreter, ScriptLimits, Stopped};
pub(crate) use self::lua::libraries::Libraries;
pub use self::lua::speculative_run::Rehearsed;
use self::lua::store::ScriptStore;
pub(crate) use self::messages::{LoggedMessage, MessageCount};
use self::notifications::Notifications;
pub use self::notifications::{Flags, Notification, UnknownFlag, What};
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
pub(crate) use self::snapshot::diff::Change;
pub(crate) use self::snapshot::merge;
pub use self::snapshot::restore::{Error, Restore};
pub(crate) use self::stats::KeyStats;
pub use self::streams::appended::Grown;
use self::users::Guard;
pub(crate) use self::users::Users;
use self::waits::unconfirmed::UnconfirmedByWait;
use self::waits::wait::Waits;
use crate::command::bridge::BridgeMark;
use crate::command::entry::{Binding, DATABASES};
use crate::command::{
    Action, Command, Entry, Level, Operation, Reply, Request, ScriptCommand, Watched,
};
use crate::ids::{NodeId, SessionId, WaitId};
use crate::time::{Timestamp, UnixOffset};

/// Limits that decide replies, and therefore must be equal on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The longest value, in bytes.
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
    /// From `shared`, once the log has settings.
    limits: Limits,
    /// The replicated clock: the latest timestamp of all entries applied. Invariant: never goes back.
    now: Timestamp,
    /// How far Unix time is ahead of the replicated clock, once the log has told it.
    offset: Option<UnixOffset>,
    /// Grows by one with each operation; what `WATCH` compares and what seeds random answers.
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
    /// What is told of the entry that is applied now. No part of the state.
    notifications: Notifications,
    /// What it has removed, as far as that is large. No part of the state.
    removed: Removed,
    /// How many elements the replies to its reads have. No part of the state.
    reply_elements: usize,
    /// The streams to which it has added something. No part of the state.
    grown_streams: Grown,
    /// How far the current operation may grow the state. No part of the state.
    allowance: Allowance,
    /// The keys that it has changed. No part of the state.
    changes: Changes,
    /// No part of the state.
    eviction: Eviction,
    /// No part of the state.
    edits: edits::Edits,
}

/// How many keys a database has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// All that are not due.
    pub keys: usize,
    /// Those of them that have a deadline.
    pub expiring: usize,
}

/// What applying an entry did, for the caller that waits for it on this node.
#[derive(Debug)]
pub struct Outcome {
    /// What the entry itself did.
    pub event: Event,
    /// Waiting clients that were served, with what they get, in order.
    pub served: Vec<(WaitId, Reply)>,
    /// What went with its owner, owner by owner in their order.
    pub taken: Vec<(Owner, Vec<Taken>)>,
    /// What happened to keys, in its order, as far as [`Keyspace::set_flags`] wants it noted.
    pub notifications: Vec<Notification>,
}

/// What an entry does to others than the one who asked.
#[derive(Debug, Default)]
struct Effects {
    served: Vec<(WaitId, Reply)>,
    taken: Vec<(Owner, Vec<Taken>)>,
    /// Runs scripts, where an entry is tried before it is logged.
    speculative_run: Option<SpeculativeRun>,
    /// Whether a step of the bridge is being applied.
    is_bridged: bool,
    /// For which user the current request runs.
    guard: Guard,
}

/// What an entry did.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A session was opened.
    Opened {
        /// Its id.
        session: SessionId,
        /// Its node.
        node: NodeId,
        /// What the node drew to recognise its entry.
        nonce: u64,
        /// The session of an earlier start of the node, which ended with this.
        replaced: Option<SessionId>,
    },
    /// A batch has these replies, whether it was applied now or earlier.
    Replied {
        /// The session it came from.
        session: SessionId,
        /// The batch.
        serial: u64,
        /// One for each request.
        replies: Arc<[Reply]>,
    },
    /// A batch came again after its replies were forgotten; nothing was done.
    Stale {
        /// The session it came from.
        session: SessionId,
        /// The batch.
        serial: u64,
    },
    /// A batch came before the one that precedes it; nothing was done.
    Gap {
        /// The session it came from.
        session: SessionId,
        /// The batch.
        serial: u64,
    },
    /// A batch came from a session that is not open; nothing was done.
    NoSession {
        /// The session it came from.
        session: SessionId,
        /// The batch.
        serial: u64,
    },
    /// A session ended.
    Expired {
        /// The session.
        session: SessionId,
        /// The node it was of.
        node: NodeId,
    },
    /// Only the clock moved, or there was nothing to do.
    Nothing,
}

impl Keyspace {
    /// Makes an empty keyspace at the newest feature level.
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
            eviction: Eviction::default(),
            edits: edits::Edits::default(),
        }
    }

    /// Changes what is noted of the entries from now on; nothing at first. It is no part of the state.
    pub const fn set_flags(&mut self, flags: Flags) {
        self.notifications.set_flags(flags);
    }

    /// The replicated clock. It is steady: it goes on with the time that goes by, whatever happens to wall clocks.
    #[must_use]
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// Grows with each operation applied; what a watch compares.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// How many keys each database has.
    #[must_use]
    pub fn sizes(&self) -> Vec<Size> {
        self.databases.iter().map(|database| database.size(self.clocks())).collect()
    }

    /// How many keys of each type there are in all databases, by the names that `TYPE` gives.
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

    /// The live sessions.
    #[must_use]
    pub const fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// How many clients wait for an element of a list or a sorted set, or as a consumer of a stream, over the whole cluster.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waits.len()
    }

    /// How many wait whose session is not open; never any.
    #[must_use]
    pub fn waits_without_session(&self) -> usize {
        let is_gone = |session: &SessionId| !self.sessions.contains_key(session);
        self.waits.sessions().filter(is_gone).count()
    }

    /// Tells whether a client still waits.
    #[must_use]
    pub fn is_waiting(&self, wait: WaitId) -> bool {
        self.waits.contains(wait)
    }

    /// Applies the log entry at `index`. Total: whatever stands in the entry, the state stays sound, and what is wrong
    /// with a request is its reply.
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
                let existing = self.sessions.iter().find(|(_, open)| open.node == *node);
                let existing = existing.map(|(id, open)| (*id, open.nonce));
                let retried =
                    existing.filter(|(_, old_nonce)| old_nonce == nonce).map(|(id, _)| id);
                let replaced = if retried.is_some() { None } else { existing.map(|(id, _)| id) };
                if let Some(earlier) = replaced {
                    self.end_session(earlier, effects);
                }
                let session = retried.unwrap_or(SessionId(index));
                self.sessions
                    .entry(session)
                    .or_insert_with(|| Session::new(*node, placement.clone(), *nonce));
                Event::Opened { session, node: *node, nonce: *nonce, replaced }
            }
            Action::Batch { session, serial, acknowledged, requests } => {
                self.apply_batch(*session, *serial, *acknowledged, requests, effects)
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
        // A stream whose time has passed may have had consumers that wait.
        self.serve_waits(&mut effects.served);
        for (wait, reply) in &effects.served {
            if let Some(session) = self.sessions.get_mut(&wait.session) {
                let (after, reply) = (session.last_serial(), reply.clone());
                session.cache_served(ServedWait { wait: *wait, after, reply });
            }
        }
        let notifications = self.notifications.take();
        let served = std::mem::take(&mut effects.served);
        Outcome { event, served, taken: std::mem::take(&mut effects.taken), notifications }
    }

    /// Ends a session with its waits and all that is bound to it. What its clients had taken and not confirmed goes back, and
    /// to those who wait for it.
    fn end_session(&mut self, session: SessionId, effects: &mut Effects) -> Option<Session> {
        let ended = self.sessions.remove(&session)?;
        self.waits.remove_session(session);
        self.release_session(session, effects);
        self.vacate_claims(session);
        self.requeue_session(session);
        self.serve_waits(&mut effects.served);
        Some(ended)
    }

    /// Ends all sessions, with their waits and all that is bound to them: what is left lives with no process.
    pub fn end_all_sessions(&mut self) {
        // First, so that no session that also ends is served.
        self.sessions.keys().for_each(|session| self.waits.remove_session(*session));
        while let Some(session) = self.sessions.keys().next().copied() {
            self.end_session(session, &mut Effects::default());
        }
    }

    /// Applies one request outside the log, at `at`: for scripts and benchmarks against the bare keyspace. A command that
    /// would wait replies as if its time had run out. What it notes waits for [`Keyspace::take_notifications`].
    pub fn apply_request(&mut self, at: Timestamp, request: &Request) -> Reply {
        self.now = self.now.max(at);
        self.take_published();
        (self.removed, self.grown_streams, self.reply_elements) =
            (Removed::default(), Grown::default(), 0);
        self.remove_expired();
        self.request_within_limit(None, request, &mut Effects::default())
    }

    /// Takes the streams that have grown by the last entry of the log.
    pub fn take_grown(&mut self) -> Grown {
        std::mem::take(&mut self.grown_streams)
    }

    /// Takes what [`Keyspace::apply_request`] has noted.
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
        let reply = match request {
            Request::One(operation) => self.operation(session, session, operation, effects),
            Request::Transaction { watched, operations } => {
                if let [Operation { command: Command::Bridge(mark), .. }, rest @ ..] = &**operations
                {
                    return self.bridge_step(mark, rest, effects);
                }
                if self.is_any_changed(watched) {
                    return Reply::NilArray;
                }
                if let Err(error) = self.check_transaction(operations) {
                    return error.into();
                }
                self.with_allowance(Allowance::Admitted, |state| {
                    let apply = |operation| state.operation(session, None, operation, effects);
                    Reply::Array(operations.iter().map(apply).collect())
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
            // A dump or a list of libraries is one large text that no key holds.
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

    /// The record of a key that is not due.
    fn live(&self, database: u8, key: &[u8]) -> Option<&Record> {
        let record = self.databases.get(usize::from(database))?.get(key)?;
        self.is_live(record).then_some(record)
    }

    /// Takes a record away, due or not. One that was due has expired, as is noted; of others the caller notes what happened.
    fn take(&mut self, database: u8, key: &[u8]) -> Option<Record> {
        let record = self.databases.get_mut(usize::from(database))?.remove(key)?;
        self.bound.detach(database, key);
        self.changes.record(key);
        self.forget_access(database, key);
        self.deletions.record(database, key, self.revision);
        self.waits.mark_gone(database, key);
        if !self.is_live(&record) {
            self.notifications.emit(database, &Bytes::copy_from_slice(key), What::Expired);
        }
        Some(record)
    }
}
