//! Holds back the reply to a *permanent* write until the loss of this machine cannot undo it.
//!
//! That takes an upload if the cluster uses a store, and one machine has most of the votes
//! (`src/cluster/durability.rs`). A write is permanent unless it concerns only state that ends with
//! its process, or that matchmaking and rooms write again. Those go on while the store is down.
//!
//! Invariant: a command that is not known to be such a write counts as permanent.

use bytes::Bytes;
use quorate_base::ids::FormationId;
use quorate_data::command::entry::Binding;
use quorate_data::command::expire::Expiry;
use quorate_data::command::{
    self, ClusterCommand, Command, ExpireCommand, HashCommand, KeyCommand, Operation, Request,
    ScriptCommand, SetCommand, SortedSetCommand, made,
};

use super::bind::Patterns;
use crate::node::{Error, Node};

/// The keys in which Colyseus and Rust rooms list their processes and rooms.
const LISTS: [&[u8]; 4] = [b"roomcaches", b"roomcount", b"colyseus:nodes", b"quorate:rooms"];
/// How their other keys begin.
const PREFIXES: [&[u8]; 7] = [
    b"colyseus:user-rooms:",
    b"swept:",
    b"quorate:hosts:",
    b"quorate:releases:",
    b"quorate:open:",
    b"quorate:matched:",
    b"quorate:overtaken:",
];
/// Colyseus lets its counts of joins expire within this time, which is also what a takeover takes.
const JOIN_COUNT_MS_MAX: i64 = 10_000;

impl Node {
    /// Returns `false` if no reply waits for the store, whatever its request is. This is cheap.
    #[doc(hidden)]
    #[must_use]
    pub fn may_await_store(&self) -> bool {
        self.consensus().may_await_store()
    }

    /// Returns `true` if `request` is a permanent write. Colyseus' keys begin with `key_prefix`.
    #[doc(hidden)]
    #[must_use]
    pub fn is_permanent(&self, request: &Request, key_prefix: &[u8]) -> bool {
        let exists = |database, key: &Bytes| {
            self.consensus().with_state(|it| it.is_permanent(database, key))
        };
        is_permanent(request, self.patterns(), key_prefix, &exists)
    }

    /// Returns the error with which permanent writes are refused, if the store has failed for long.
    /// A write that took effect and then failed would lose what it has popped, and invite a repeat.
    #[doc(hidden)]
    #[must_use]
    pub fn store_refusal(&self) -> Option<command::Error> {
        // The text can reach a player, so it does not name the store.
        let text = "MISCONF the store is down, and no second machine would have this write; the command had no effect";
        self.consensus().has_store_outage().then(|| command::Error::text(text))
    }

    /// Removes the bound values of this node that refused `requests` would have removed, as after
    /// any failed removal.
    #[doc(hidden)]
    pub fn record_refused(&self, requests: &[Request]) {
        self.consensus().record_failed(requests);
    }

    /// Returns the value to pass to [`Node::await_store`] for writes that are submitted now.
    #[doc(hidden)]
    #[must_use]
    pub fn serving_formation(&self) -> FormationId {
        self.consensus().serving_formation()
    }

    /// Returns `true` if [`Node::await_store`] would wait now.
    #[doc(hidden)]
    #[must_use]
    pub fn must_await_store(&self) -> bool {
        self.consensus().must_await_store()
    }

    /// Waits until the permanent writes that have been committed may be acknowledged.
    ///
    /// # Errors
    /// Returns [`Error::Unknown`] if the loss of a machine can still undo them, or may have.
    #[doc(hidden)]
    pub async fn await_store(&self, since: FormationId) -> Result<(), Error> {
        tokio::select! {
            biased;
            stored = self.consensus().await_store(since) => stored.map_err(|_| Error::Unknown),
            () = self.0.handles.life.has_ended() => Err(Error::Unknown),
        }
    }
}

/// Tells whether this node's copy has a key that is not bound.
type Exists<'a> = &'a dyn Fn(u8, &Bytes) -> bool;

fn is_permanent(
    request: &Request,
    patterns: &Patterns,
    key_prefix: &[u8],
    exists: Exists<'_>,
) -> bool {
    let is_transient = |key: &Bytes| {
        let own = key.strip_prefix(key_prefix).unwrap_or(key);
        LISTS.contains(&own) || PREFIXES.iter().any(|it| own.starts_with(it)) || patterns.has(key)
    };
    match request.as_slice() {
        // The source of a migration has acknowledged these writes, and still has them.
        [Operation { command: Command::Bridge(_), .. }, ..] => false,
        // Colyseus counts the joins under way. A game's own keys can begin with `ch:` too.
        [
            Operation { command: Command::Hash(HashCommand::Increment { key, .. }), .. },
            Operation {
                command:
                    Command::Expire(ExpireCommand::Set {
                        key: expiring,
                        expiry: Expiry::After(..=JOIN_COUNT_MS_MAX),
                        ..
                    }),
                ..
            },
        ] if key == expiring
            && key.strip_prefix(key_prefix).is_some_and(|it| it.starts_with(b"ch:")) =>
        {
            false
        }
        operations => operations.iter().any(|it| is_permanent_operation(it, &is_transient, exists)),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "any other write is permanent")]
fn is_permanent_operation(
    operation: &Operation,
    is_transient: &dyn Fn(&Bytes) -> bool,
    exists: Exists<'_>,
) -> bool {
    let are_permanent = |keys: &[Bytes]| keys.is_empty() || !keys.iter().all(is_transient);
    let is_unbound = operation.binding == Binding::None;
    // A bound handle can remove permanent keys too.
    let removes_permanent =
        |key: &Bytes| !is_transient(key) && (is_unbound || exists(operation.database, key));
    match &operation.command {
        command if !command.is_write() => false,
        // A claim decides for itself, because its name does not tell whether it is a room's.
        Command::Claim(_)
        | Command::Bound(_)
        | Command::Publish(_)
        | Command::Script(ScriptCommand::Load { .. })
        | Command::Cluster(ClusterCommand::Guard { .. }) => false,
        Command::Script(ScriptCommand::Run(run)) => !run.is_read_only && are_permanent(&run.keys),
        Command::Set(SetCommand::Move { .. }) => true,
        Command::Key(KeyCommand::Delete { keys }) => keys.iter().any(removes_permanent),
        Command::Expire(ExpireCommand::Set { key, .. })
        | Command::Hash(HashCommand::Delete { key, .. })
        | Command::Set(SetCommand::Remove { key, .. })
        | Command::SortedSet(SortedSetCommand::Remove { key, .. }) => removes_permanent(key),
        command => match made::bindable_keys(command) {
            (None, []) => true,
            (key, pairs) => {
                let mut keys = key.into_iter().chain(pairs.iter().map(|(key, _)| key));
                is_unbound && !keys.all(is_transient)
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::calls::bind::{Bind, BindTo};

    fn request(text: &str, binding: Binding) -> Request {
        let operation = |text: &str| {
            let words: Vec<_> = text.split(' ').map(|word| word.to_owned().into()).collect();
            Operation { database: 0, binding, command: Command::parse(&words).unwrap() }
        };
        let operations = text.split("; ").map(operation).collect();
        Request::Transaction { watched: Vec::new(), operations }
    }

    #[test]
    fn only_bound_state_and_matchmaking_do_not_wait() {
        let patterns = Patterns::new(&[Bind { key: "online:*".into(), to: BindTo::Node }]);
        for (text, binding, expected) in [
            ("GET gold", Binding::None, false),
            ("INCR gold", Binding::None, true),
            ("INCR gold", Binding::Node, false),
            ("HDEL players ann", Binding::Node, false),
            ("DEL gold", Binding::Node, true),
            ("HINCRBY game:ch:general a 1; EXPIRE game:ch:general 600", Binding::None, true),
            ("RPUSH jobs a", Binding::Node, true),
            ("FLUSHALL", Binding::Node, true),
            ("EVAL return 0", Binding::Node, true),
            ("SREM online:eu ann", Binding::None, false),
            ("DEL online:eu gold", Binding::None, true),
            ("HSET roomcaches a b", Binding::None, false),
            ("HDEL game:roomcount a", Binding::None, false),
            ("HSET roomcaches a b; INCR gold", Binding::None, true),
            ("ZADD colyseus:leaderboard 1 ann", Binding::None, true),
            ("HINCRBY game:ch:duel a 1; EXPIRE game:ch:duel 4", Binding::None, false),
            ("HINCRBY game:ch:general unread 1", Binding::None, true),
            ("HINCRBY game:match:7 a 1; EXPIRE game:match:7 4", Binding::None, true),
        ] {
            let request = request(text, binding);
            assert_eq!(
                is_permanent(&request, &patterns, b"game:", &|_, key| key == "gold"),
                expected,
                "{text}"
            );
        }
    }
}
