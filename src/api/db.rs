//! The handle through which a program uses the shared state.
//!
//! Invariant: a call is subject to the same limits as on the Redis port.

use bytes::Bytes;
use quorate_data::command::entry::{Binding, DATABASES};
use quorate_data::command::reply::Message;
use quorate_data::command::settings::Setting;
use quorate_data::command::{self, Command, Operation, PublishCommand, table};
use quorate_net::pubsub::{Draft, Kind};

use super::argument::encode_args;
use super::{Arg, Args, Call, Error, ErrorKind, FromValue, Result};
use crate::node::{Consistency, Node};

/// The shared state and messages of a cluster, with Redis' commands as typed calls. Cheap to clone.
///
/// Each command method returns a [`Call`]. Use [`Db::call`] for commands without a method. `Arg`
/// and `FromValue` list the types of arguments and results.
///
/// Reads are linearizable: they see every write that has completed on any node. Written data
/// outlives this process. `Db::bound`, `Db::local` and `Db::select` return handles with the same
/// methods that behave differently.
///
/// ```no_run
/// # async fn example(node: quorate::Node) -> quorate::Result<()> {
/// let db = node.db();
/// db.zincr_by("wins", "ann", 1.0).await?;
/// let best: Vec<(String, u32)> = db.zrevrange_with_scores("wins", 0, 9).await?;
/// let motto: Option<String> = db.hget("player:ann", "motto").await?;
/// let both: Vec<String> = db.call(("SINTER", "friends:ann", "online")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Db {
    pub(super) node: Node,
    pub(super) database: u8,
    pub(super) consistency: Consistency,
    binding: Binding,
}

impl Node {
    /// Returns a typed handle to the shared state.
    #[must_use]
    pub fn db(&self) -> Db {
        let consistency = Consistency::Linearizable;
        let binding = Binding::None;
        Db { node: self.clone(), database: 0, consistency, binding }
    }
}

impl Db {
    /// Returns the underlying node.
    #[must_use]
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// Returns a handle whose writes are bound to this process.
    ///
    /// When the process leaves or dies, the cluster removes all of its bound state in one atomic
    /// step, and what other processes wrote stays. Any process reads and deletes these keys with
    /// the usual commands. `docs/embed/bound-state.md` is the guide, and says how soon a death is
    /// noticed.
    ///
    /// You can bind strings, hash fields, members of sets and sorted sets, and integer increments.
    /// Lists, stream entries and float increments are written, but not bound.
    ///
    /// # Several writers
    ///
    /// - A string or a hash field belongs to its last writer. If process B binds a field that A had
    ///   bound, the field stays when A ends.
    /// - A member of a set or a sorted set stays until all processes that added it have ended.
    /// - An increment belongs to its writer, and only that writer's share of the counter is undone.
    /// - If an ordinary write overwrites a bound value, the value is no longer bound, and stays.
    ///
    /// To learn which fields or members were removed with a process, use `Db::follow`. Keyspace
    /// notifications name only the keys.
    ///
    /// # A process that comes back
    ///
    /// A process that was only stalled or cut off restores its bound state when it returns. It
    /// skips each key or field that has another value by then. `Event::SessionRenewed` reports what
    /// was restored and what was not.
    ///
    /// # A removal that fails
    ///
    /// During a network partition or an outage, a call such as `hdel` fails with `UNKNOWN`,
    /// `TRYAGAIN` or `CLUSTERDOWN`. You need not repeat it for a value that the same node has
    /// bound. The node remembers the removal, and does not restore the value. If its session has
    /// survived the outage, it removes the value as soon as the cluster works again. So for a
    /// node's own bound values, a removal takes effect even if its error says that it had none.
    ///
    /// This applies only to calls that name the values to discard:
    ///
    /// | the failed call | the node's own bound values |
    /// |---|---|
    /// | `DEL`, `UNLINK`, `GETDEL`, `HDEL`, `HGETDEL`, `SREM` or `ZREM`, also in a transaction that only removes; a driver's removal of a room | They are removed. |
    /// | `ZREMRANGEBYSCORE`, `ZREMRANGEBYLEX`, `ZREMRANGEBYRANK key 0 -1`, `DELEX` with `IFEQ` or `IFNE`; `EXPIRE` or `HEXPIRE` with 0 | They are removed if they match. |
    /// | a removal in a transaction that has other writes | They are not restored, but they stay if the session has survived. |
    /// | a transaction with `WATCH`, or any call of a Redis user other than `default` | They stay, because the condition or the permission may no longer hold. |
    /// | a pop, a move, a rename, a script, a flush, or any other removal by rank or condition | They stay, because the call names no value to discard, and a popped one would reach no caller. |
    ///
    /// - If the node binds the value again and that write takes effect, the earlier removal no
    ///   longer applies. After a bound script, that holds for all of the script's keys.
    /// - Other writers keep their values. A string or a field that another process has bound
    ///   meanwhile stays, and a counter loses only this node's share. A member that another process
    ///   has added too stays until that process ends.
    /// - A race of one round trip remains. If the session has survived, the node checks who holds a
    ///   member, and then removes it, so an add in between is removed too. In a hash that changes
    ///   all the time, the same goes for an ordinary write to the field. A call that ended in
    ///   `UNKNOWN` may also still take effect by itself, like any write.
    /// - The node remembers up to 64 MiB of removals, which is about 200,000. It soon forgets those
    ///   that name nothing that it has bound. Beyond that limit it logs an error, and further
    ///   removals must be repeated.
    ///
    /// # Consumers of streams
    ///
    /// A bound `XREADGROUP`, `XCLAIM` or `XAUTOCLAIM` binds the consumer. When its process ends,
    /// its pending entries count as idle for an infinite time, so the next `XAUTOCLAIM` of another
    /// worker gets them without waiting. Nothing is deleted. The binding ends if a client reads as
    /// that consumer without binding.
    #[must_use]
    pub fn bound(&self) -> Self {
        Self { binding: Binding::Node, ..self.clone() }
    }

    /// Returns a handle that reads this node's copy of the state. Its reads need no leader, but may
    /// miss the latest writes of other nodes.
    ///
    /// The node keeps a copy from now on. A light node reads that of its gateway until it has its
    /// own, and always does so with `copy=never`.
    #[must_use]
    pub fn local(&self) -> Self {
        self.node.consensus().keep_copy();
        Self { consistency: Consistency::Local, ..self.clone() }
    }

    /// Returns a handle for `database`. Its calls fail unless the number is 0 to 15.
    #[must_use]
    pub fn select(&self, database: u8) -> Self {
        Self { database, ..self.clone() }
    }

    /// Sends any keyspace command, as in `db.call(("ZRANGE", "wins", 0, 9, "REV"))`. A blocking
    /// command waits.
    pub fn call<T: FromValue>(&self, words: impl Args) -> Call<T> {
        self.prepare(encode_args(&words).and_then(|words| Ok((self.parse(&words)?, words))))
    }

    /// Runs a Lua script atomically, with `keys` as `KEYS` and `arguments` as `ARGV`. Writes before
    /// an error are not rolled back.
    pub fn eval<T: FromValue>(
        &self,
        script: &str,
        keys: impl Args,
        arguments: impl Args,
    ) -> Call<T> {
        match encode_args(&keys) {
            Ok(keys) => self.call(("EVAL", script, keys.len(), keys, arguments)),
            Err(error) => self.prepare(Err(error)),
        }
    }

    /// Publishes a message, ordered after this node's earlier messages.
    ///
    /// This does not wait for other nodes; use [`Node::publish`] to count receivers. In a
    /// transaction, the message is sent only if the transaction takes effect.
    ///
    /// The message is on its way when the call resolves, and a leave delivers it first. So await
    /// `Node::leave` before `std::process::exit`, and at the end of a current-thread runtime.
    ///
    /// `Node::publish` describes how messages are ordered, and `Node::subscriber` when they can be
    /// lost.
    pub fn publish(&self, channel: impl Arg, payload: impl Arg) -> Call<()> {
        let command = || {
            let channel = channel.to_bytes()?;
            let payload = payload.to_bytes()?;
            let draft = Draft { kind: Kind::Channel, channel, payload };
            self.node.pubsub().check(&draft)?;
            let Draft { channel, payload, .. } = draft;
            let words = vec!["PUBLISH".into(), channel.clone(), payload.clone()];
            let message = Message { is_sharded: false, channel, payload };
            Ok((Command::Publish(PublishCommand::Send(message)), words))
        };
        self.prepare(command())
    }

    fn prepare<T: FromValue>(&self, parsed: Result<(Command, Vec<Bytes>)>) -> Call<T> {
        let parsed = parsed.and_then(|(command, words)| Ok((self.operation(command)?, words)));
        Call::new(self.node.clone(), parsed, self.consistency)
    }

    fn operation(&self, command: Command) -> Result<Operation> {
        self.check_database()?;
        // The node applies `[[bind]]` to all other commands by itself.
        let is_matched = command.is_blocking() && self.node.patterns().to(&command).is_some();
        let binding = if is_matched { Binding::Node } else { self.binding };
        Ok(Operation { database: self.database, binding, command })
    }

    pub(super) fn check_database(&self) -> Result<()> {
        if self.database < DATABASES {
            return Ok(());
        }
        let text = format!("ERR database {} is not 0 to {}", self.database, DATABASES - 1);
        Err(Error::new(ErrorKind::Invalid, text))
    }

    fn parse(&self, words: &[Bytes]) -> Result<Command> {
        let spec = table::resolve(words)?;
        if spec.parse.is_none() {
            let text = format!(
                "ERR '{}' is no command on keys; use the methods of Db and Node for messages and transactions",
                spec.name
            );
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        let settings = self.node.settings();
        let limit = settings.count(Setting::ValueMax);
        if let Some(size) = words.iter().map(Bytes::len).find(|size| *size > limit) {
            let text = format!(
                "ERR argument of {size} bytes exceeds the limit of {limit} bytes; raise cluster.value_max to allow it"
            );
            return Err(command::Error::Text(text.into()).into());
        }
        Command::check_keys(words, settings.count(Setting::KeyMax))?;
        Ok(Command::parse(words)?)
    }
}
