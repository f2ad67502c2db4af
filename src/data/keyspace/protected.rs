//! Keeps the Socket.IO adapter and Colyseus working when the application flushes or fills the
//! keyspace. Their keys survive a flush, and the adapter may write beyond the size limit. That
//! extra space is measured in *reserves* of `limit / RESERVE_DIVISOR` bytes.
//!
//! Only the leader uses these rules. It runs an affected command on a fork (a copy-on-write clone)
//! of the state, and logs the writes like those of a script, which every node replays without a
//! limit. Invariant: applying an entry depends only on [`Keyspace::is_in_use_by_adapter`], so
//! releases may differ in the other rules.
//!
//! # Reserved space
//!
//! A cache or a leak that fills the cluster should not stop matchmaking. So these records in
//! database 0 can use reserved space even when the state is full:
//!
//! | Records | Reserved space | Safe from eviction |
//! |---|---|---|
//! | Colyseus' keys: `roomcaches`, `roomcount`, `colyseus:*` and `ch:*` | 1/8 of the limit, together | While they fit that space |
//! | Claims with such names or with `room:*`, which hold saved rooms | Another 1/8 | Always |
//! | Socket.IO's table of servers, and its log | 1/8 each | While a Socket.IO server runs |
//! | Socket.IO's sessions and online sets | Up to 3/8 beyond the limit and the space for claims | While a Socket.IO server runs |
//!
//! Colyseus' keys are recognized by their names, so those of a presence with a key prefix have no
//! reserved space. In another database they do have it, but a flush removes them.
//!
//! # Flushes
//!
//! `FLUSHDB`, `FLUSHALL` and `SWAPDB` keep these records as long as a Colyseus or Socket.IO process
//! runs with an embedded node. A `ch:*` key is kept only if it is bound, because it may otherwise
//! be the application's own. `DEL` deletes any of the keys.
//!
//! A flush keeps the keys by moving them to another database and back, so keyspace notifications
//! show `move_from` and `move_to`. These moves must fit into half of a log entry. With more keys
//! than that, some of Socket.IO's sessions are lost.

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::SessionId;

use super::cost::footprint::is_reserved;
use super::cost::quota::{Allowance, RESERVE_DIVISOR, growth_of_all};
use super::records::value::Value;
use super::{Effects, Keyspace};
use crate::command::entry::{Binding, DATABASES};
use crate::command::field_expire::FieldCommand;
use crate::command::script::{Ran, Write, Written};
use crate::command::{
    Command, DatabaseCommand, HashCommand, KeyCommand, Operation, Reply, Request, SetCommand,
    StreamCommand, StringCommand,
};

/// The default of the adapter's `key` setting, with which its keys begin.
const DEFAULT_PREFIX: &[u8] = b"socket.io";
/// The start of each row in the adapter's table of servers. The table is recognised by it under any
/// key prefix.
const SERVER_ROW: &[u8] = br#"{"hasLog":"#;

/// The adapter may exceed the limit by this many reserves: one for sessions, one for its log and
/// the margin of queues, and one that Colyseus may have taken.
const RESERVES: u64 = 3;
/// With this many adapter prefixes, none gets space beyond the reserves. Otherwise a client could
/// fill the memory by inventing prefixes.
const PREFIXES_MAX: usize = 8;

/// Upper bounds on what the log needs to wrap one command and its reply, and for a `MOVE` without
/// its key.
const WRAPPER_BYTES: usize = 256;
const MOVE_BYTES: usize = 40;

/// The kinds of keys that the adapter writes, in the order in which a flush keeps them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Servers,
    Log,
    Emitter,
    Online,
    Session,
}

/// Returns the prefix and the kind of a key that is named like one of the adapter's.
fn parse(key: &[u8]) -> Option<(&[u8], Kind)> {
    // The prefix may contain colons too.
    let mut colons = key.iter().enumerate().filter(|(_, byte)| **byte == b':');
    colons.find_map(|(at, _)| parse_at(key, at))
}

fn parse_at(key: &[u8], colon: usize) -> Option<(&[u8], Kind)> {
    let (prefix, rest) = key.split_at(colon);
    let kind = match rest {
        b":servers" => Kind::Servers,
        b":log" => Kind::Log,
        b":emitter" => Kind::Emitter,
        _ if rest.starts_with(b":online:") => Kind::Online,
        _ if rest.starts_with(b":session:") => Kind::Session,
        _ => return None,
    };
    Some((prefix, kind))
}

fn kind_of(key: &[u8]) -> Option<Kind> {
    parse(key).map(|(_, kind)| kind)
}

/// Returns the key of a write that could be the adapter's, judging by the operation alone.
fn written_key(operation: &Operation) -> Option<&Bytes> {
    let (Command::Hash(
        HashCommand::Set { key, .. }
        | HashCommand::SetIfAbsent { key, .. }
        | HashCommand::Timed(FieldCommand::Set { key, .. }),
    )
    | Command::Set(SetCommand::Add { key, .. })
    | Command::String(StringCommand::Set { key, reply_old: false, .. })
    | Command::Stream(StreamCommand::Add { key, .. })) = &operation.command
    else {
        return None;
    };
    (operation.database == 0 && parse(key).is_some()).then_some(key)
}

/// Returns `true` if a write to a table of servers adds the row of its own process.
fn is_registration(Operation { binding, command, .. }: &Operation) -> bool {
    let row = if let Command::Hash(HashCommand::Set { pairs, .. }) = command {
        pairs.first().map(|(_, value)| value)
    } else if let Command::Hash(HashCommand::SetIfAbsent { value, .. }) = command {
        Some(value)
    } else {
        None
    };
    *binding != Binding::None && row.is_some_and(|row| row.starts_with(SERVER_ROW))
}

/// Returns `true` if `operation` takes all keys out of database 0.
const fn is_flush(operation: &Operation) -> bool {
    let Command::Database(command) = &operation.command else { return false };
    matches!(
        (operation.database, command),
        (0, DatabaseCommand::Flush { .. })
            | (
                0..DATABASES,
                DatabaseCommand::Flush { all: true }
                    | DatabaseCommand::Swap { one: 0, other: 1.. }
                    | DatabaseCommand::Swap { one: 1.., other: 0 }
            )
    )
}

/// A check that needs no state. If it returns `false`, so does [`Keyspace::needs_protection`].
pub fn may_need_protection(requests: &[Request]) -> bool {
    requests.iter().flat_map(Request::as_slice).any(|it| is_flush(it) || written_key(it).is_some())
}

/// The hash in which a node marks that its listings have outdated counts (see `node/game_rooms/deferred`).
pub const COUNT_MARKERS_KEY: &str = "colyseus:deferred";

/// Returns a sort key that groups bound keys by the reserve that they may use, for restoring them
/// after a lost session. A full state refuses a transaction as a whole, so groups must not be mixed
/// in one. A table of servers sorts before the keys that depend on it, and keys without a reserve
/// last.
pub fn reserve_group(key: &[u8]) -> impl Ord + use<> {
    let adapter = parse(key).filter(|(_, kind)| *kind != Kind::Session && !is_reserved(key));
    (!is_reserved(key), adapter.is_none(), adapter.map(|(prefix, kind)| (kind, prefix.to_vec())))
}

impl Keyspace {
    /// Returns `true` if a running server uses the adapter with `prefix`.
    fn has_servers(&self, prefix: &[u8]) -> bool {
        let table = [prefix, b":servers".as_slice()].concat();
        let Some(Value::Hash(rows)) = self.live(0, &table).map(|it| &it.value) else {
            return false;
        };
        self.bound.for_key(0, &table).is_some()
            && rows.iter().next().is_some_and(|(_, row)| row.starts_with(SERVER_ROW))
    }

    /// Returns `true` if `key` belongs to a running adapter. Eviction depends on this from level 4 on.
    pub(super) fn is_in_use_by_adapter(&self, key: &[u8]) -> bool {
        parse(key).is_some_and(|(prefix, _)| self.has_servers(prefix))
    }

    pub(super) fn is_adapter_key(&self, key: &[u8]) -> bool {
        parse(key).is_some_and(|(prefix, _)| prefix == DEFAULT_PREFIX || self.has_servers(prefix))
    }

    fn is_adapter_write(&self, operation: &Operation) -> bool {
        written_key(operation).is_some_and(|key| {
            self.is_adapter_key(key)
                || kind_of(key) == Some(Kind::Servers) && is_registration(operation)
        })
    }

    /// Returns `true` if a Colyseus process with an embedded node is running.
    fn has_colyseus(&self) -> bool {
        let tables = ["roomcount", "roomcaches", "colyseus:processes"].into_iter();
        let stakes = tables.filter_map(|key| self.bound.for_key(0, key.as_bytes()));
        let mut stakes = stakes.flat_map(|stakes| stakes.values());
        stakes.any(|stake| stake.owners().any(|owner| owner.client == 0))
    }

    /// Returns `true` if a flush has any keys to keep. Cost: O(bound keys).
    fn has_protected_keys(&self) -> bool {
        self.has_colyseus() || self.server_tables().any(|prefix| self.has_servers(prefix))
    }

    /// Returns the prefix of each bound key that is named like a table of servers.
    fn server_tables(&self) -> impl Iterator<Item = &[u8]> {
        let shards = self.bound.databases().first().into_iter().flatten();
        let keys = shards.flat_map(|shard| shard.keys()).filter_map(|key| parse(key));
        keys.filter(|(_, kind)| *kind == Kind::Servers).map(|(prefix, _)| prefix)
    }

    /// Returns `true` if the leader should run `requests` on its fork before it logs them.
    pub fn needs_protection(&self, requests: &[Request]) -> bool {
        let all = || requests.iter().flat_map(Request::as_slice);
        // Count the state as full one reserve early, because it lacks the writes in flight.
        let is_nearly_full = |limit: u64| {
            let added = requests.iter().map(|it| growth_of_all(it.as_slice()));
            added.fold(self.footprint(), std::ops::Add::add).total > limit - limit / RESERVE_DIVISOR
        };
        all().any(is_flush) && self.has_protected_keys()
            || self.state_max().is_some_and(is_nearly_full)
                && all().any(|it| self.is_adapter_write(it))
                && !self.is_evictable()
    }

    /// Returns `true` if this is the leader's fork, and `request` fits only in the adapter's reserve.
    pub(super) fn grants_reserve(&self, request: &Request, effects: &Effects) -> bool {
        let Some(run) = &effects.speculative_run else { return false };
        let (Some(limit), Some(shared)) = (self.state_max(), &self.shared) else { return false };
        let operations = request.as_slice();
        if operations.len().saturating_mul(WRAPPER_BYTES) > run.limits.bytes_max
            || !operations.iter().all(|it| self.is_adapter_write(it))
            || self.check_transaction(operations).is_ok()
        {
            return false;
        }
        let added = growth_of_all(operations).total;
        let reserve = limit / RESERVE_DIVISOR;
        let after = self.footprint().total.saturating_add(added);
        // The claims of rooms have a reserve of their own.
        let rooms = self.claims.room_bytes.min(reserve);
        let ceiling = limit.saturating_add(reserve * RESERVES + rooms);
        operations.iter().filter_map(written_key).all(|key| {
            if matches!(kind_of(key), Some(Kind::Online | Kind::Session)) {
                return after <= ceiling;
            }
            // A server cannot work without these keys, so they fit even if the limit was set far
            // below the size of the state.
            let size = self.live(0, key).map_or(0, |record| record.footprint(key, self.level));
            size.saturating_add(added) <= reserve
                && (after <= ceiling.saturating_add(reserve)
                    || after <= shared.capacity.state_max.saturating_add(reserve)
                        && self.server_tables().count() < PREFIXES_MAX)
        })
    }

    /// Returns the keys that outlive a flush, as far as their moves fit in `bytes_max`. Cost:
    /// O(keys).
    fn keys_to_keep(&self, bytes_max: usize) -> Vec<Bytes> {
        let has_colyseus = self.has_colyseus();
        let is_kept = |key: &[u8]| {
            // An unbound key with a prefix as short as `ch:` may be the application's own.
            let is_foreign = key.starts_with(b"ch:") && self.bound.for_key(0, key).is_none();
            has_colyseus && is_reserved(key) && !is_foreign || self.is_in_use_by_adapter(key)
        };
        let all = self.databases.first().into_iter().flat_map(|db| db.iter());
        let mut keys: Vec<_> =
            all.filter(|(key, _)| is_kept(key)).map(|(key, _)| key.bytes()).collect();
        let cost = |key: &Bytes| 2 * (MOVE_BYTES + key.len());
        if keys.iter().map(cost).sum::<usize>() > bytes_max {
            // These need not be kept: a server that misses its row writes the row and its online
            // sets again.
            keys.retain(|key| !matches!(kind_of(key), Some(Kind::Servers | Kind::Online)));
            // Shorter names first, so that Colyseus' tables are kept before its keys for single
            // users.
            keys.sort_by_cached_key(|key| (kind_of(key), key.len()));
            let mut bytes = 0;
            keys.retain(|key| {
                bytes += cost(key);
                bytes <= bytes_max
            });
        }
        keys
    }

    /// Returns the writes that do the work of a flush or a swap, but keep the protected keys. These
    /// wait in another database meanwhile, since `MOVE` preserves owners and deadlines.
    pub(super) fn plan_flush(
        &self,
        operation: &Operation,
        bytes_max: usize,
    ) -> Option<Vec<Operation>> {
        if !is_flush(operation) || self.is_replica() || !self.has_protected_keys() {
            return None;
        }
        let bytes_max = bytes_max.checked_sub(usize::from(DATABASES) * WRAPPER_BYTES)?;
        // Leave half of the entry to its other requests.
        let keys = self.keys_to_keep(bytes_max / 2);
        let move_key = |key: &Bytes, from: u8, database: u8| {
            Operation::new(from, Command::Key(KeyCommand::Move { key: key.clone(), database }))
        };
        if let Command::Database(DatabaseCommand::Swap { one, other }) = operation.command {
            let moves = keys.iter().map(|key| move_key(key, one.max(other), 0));
            return Some(std::iter::once(operation.clone()).chain(moves).collect());
        }
        let flush = |all| Command::Database(DatabaseCommand::Flush { all });
        let is_all = operation.command == flush(true);
        let sheltered = keys.iter().filter_map(|key| {
            Some((key, (1..DATABASES).rfind(|it| is_all || self.live(*it, key).is_none())?))
        });
        let others = (1..DATABASES).filter(|_| is_all);
        let mut steps: Vec<_> = others.map(|it| Operation::new(it, flush(false))).collect();
        steps.extend(sheltered.clone().map(|(key, shelter)| move_key(key, 0, shelter)));
        steps.push(Operation::new(0, flush(false)));
        steps.extend(sheltered.map(|(key, shelter)| move_key(key, shelter, 0)));
        Some(steps)
    }

    /// Applies `operation` without a size limit, as all nodes will when they replay it, and appends
    /// it to `writes`. `revision` is the state's revision before the first of those writes.
    pub(super) fn record_write(
        &mut self,
        session: Option<SessionId>,
        operation: Operation,
        (revision, writes): (u64, &mut Vec<Write>),
        effects: &mut Effects,
    ) -> Reply {
        let after = self.revision.saturating_sub(revision);
        let reply = self.with_allowance(Allowance::Unlimited, |state| {
            state.operation(session, None, &operation, effects)
        });
        let Operation { database, binding, command } = operation;
        writes.push(Write { after, database, binding, command: Written(command) });
        reply
    }

    /// On the leader's fork, applies the operation at `index` of the current request and records
    /// what to log in its place. Returns `None` if it is to be applied and logged as it is.
    pub(super) fn apply_protected(
        &mut self,
        session: Option<SessionId>,
        (index, operation): (usize, &Operation),
        is_granted: bool,
        effects: &mut Effects,
    ) -> Option<Reply> {
        let bytes_max = effects.speculative_run.as_ref()?.limits.bytes_max;
        let steps = if is_granted {
            vec![operation.clone()]
        } else {
            self.plan_flush(operation, bytes_max)?
        };
        // The command that wraps the writes has a revision of its own.
        self.revision = self.revision.saturating_add(1);
        let position = self.changes.request.unwrap_or(0);
        let revision = self.revision;
        let mut writes = Vec::new();
        let mut reply = Reply::Ok;
        for step in steps {
            let result = self.record_write(session, step, (revision, &mut writes), effects);
            if is_granted {
                reply = result;
            }
        }
        let calls = self.revision.saturating_sub(revision);
        let ran = Ran { revision: Some(revision), writes, calls, kept: None, reply: reply.clone() };
        if let Some(run) = &mut effects.speculative_run {
            let added = if is_granted { WRAPPER_BYTES } else { codec::size_of(&ran) };
            run.limits.bytes_max = bytes_max.saturating_sub(added);
            run.replacements.push((position, index, ran));
        }
        Some(reply)
    }
}
