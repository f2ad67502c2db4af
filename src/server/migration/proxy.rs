//! Forwards one client's commands to Redis, while Redis takes the writes.
//!
//! Each client has its own connection, with its protocol version and watches. Replies are passed on
//! unchanged. Invariants: each command gets one reply and is never sent twice; a bridge error says
//! whether the command may have had an effect.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use quorate_data::command::ScriptCommand;
use quorate_data::command::arguments::owned;
use quorate_data::command::script::ScriptName;
use quorate_data::resp::{Encoder, Value, Version, split_reply};
use tokio::time::timeout;

use super::error::Error;
use super::link::{IO_TIMEOUT, Link, Pipeline, with_timeout};
use super::shared::Shared;
use super::switch::RoutePermit;
use crate::node::Interrupt;

/// Interval for repeating `CLIENT UNBLOCK`, which may overtake the blocking command.
const UNBLOCK_INTERVAL: Duration = Duration::from_millis(20);

/// An unparsed command, as received from the client.
#[derive(Debug)]
pub(crate) struct RawCommand {
    pub(crate) database: u8,
    pub(crate) words: Vec<Bytes>,
}

struct Upstream {
    link: Link,
    /// The connection's `CLIENT ID`.
    id: i64,
    version: Version,
    database: u8,
}

/// Routes one client's commands to the side that accepts writes.
pub(crate) struct Proxy {
    shared: Arc<Shared>,
    upstream: Option<Upstream>,
    version: Version,
    /// Maximum total size of the replies to one batch, in bytes.
    replies_max: u64,
    /// The generation of the route (`switch.rs`) at the first `WATCH`; a switchover changes it.
    /// `None` if a disconnect lost the watch.
    watch_generation: Option<u64>,
}

impl Proxy {
    pub(super) const fn new(shared: Arc<Shared>, replies_max: u64) -> Self {
        Self {
            shared,
            upstream: None,
            version: Version::Resp2,
            replies_max,
            watch_generation: None,
        }
    }

    /// Waits for a permit to run commands on the active side. Redis will reply in `version`.
    pub(crate) async fn acquire(&mut self, version: Version) -> RoutePermit {
        self.version = version;
        let pass = self.shared.switch.permit().await;
        if !pass.is_redis() {
            self.upstream = None;
        } else if self.upstream.as_mut().is_none_or(|it| it.link.discard().is_err()) {
            (self.upstream, self.watch_generation) = (None, None);
        }
        pass
    }

    pub(crate) fn begin_watch(&mut self, pass: &RoutePermit) {
        self.watch_generation = Some(pass.generation());
    }

    /// Returns `true` if no switchover or reconnect has happened since [`Proxy::begin_watch`].
    pub(crate) fn is_watching(&self, pass: &RoutePermit) -> bool {
        self.watch_generation == Some(pass.generation())
    }

    /// Runs commands of one database, and returns their replies.
    pub(crate) async fn execute(&mut self, commands: &[RawCommand]) -> Vec<BytesMut> {
        let Some(first) = commands.first() else { return Vec::new() };
        self.cache_scripts(commands).await;
        let mut pipeline = Pipeline::default();
        commands.iter().for_each(|command| push(&mut pipeline, command));
        self.exchange(first.database, &pipeline).await
    }

    /// Runs a transaction and returns each reply. `Err` holds the reply to a failed `EXEC`.
    pub(crate) async fn transact(
        &mut self,
        commands: &[RawCommand],
        is_watched: bool,
    ) -> Result<Vec<BytesMut>, BytesMut> {
        self.cache_scripts(commands).await;
        let mut pipeline =
            if is_watched { Pipeline::default() } else { Pipeline::of(&[b"UNWATCH"]) };
        pipeline.push(&[b"MULTI"]);
        for command in commands {
            pipeline.select(command.database);
            push(&mut pipeline, command);
        }
        pipeline.push(&[b"EXEC"]);
        // The connection is in this database afterwards, whether the transaction runs or not.
        let database = commands.last().map_or(0, |command| command.database);
        let mut reply = self.exchange(database, &pipeline).await.pop().unwrap_or_default();
        let head = format!("*{}\r\n", commands.len().saturating_mul(2));
        if !reply.starts_with(head.as_bytes()) {
            return Err(reply);
        }
        reply.advance(head.len());
        // Every other reply belongs to an inserted `SELECT`.
        Ok(std::iter::from_fn(|| split_reply(&mut reply).ok()?).skip(1).step_by(2).collect())
    }

    /// Runs a command that blocks, until Redis replies. `interrupt` makes it reply early.
    ///
    /// Cancel safety: cancelling closes the connection to Redis, which ends the wait.
    pub(crate) async fn wait(
        &mut self,
        command: &RawCommand,
        interrupt: impl Future<Output = Interrupt>,
    ) -> BytesMut {
        let mut pipeline = Pipeline::default();
        push(&mut pipeline, command);
        let mut upstream = match self.send(command.database, &pipeline).await {
            Ok(upstream) => upstream,
            Err(reply) => return reply,
        };
        let reply = tokio::select! {
            reply = upstream.link.frame() => reply,
            mode = interrupt => with_timeout(IO_TIMEOUT, self.unblock(&mut upstream, mode)).await,
        };
        self.upstream = reply.is_ok().then_some(upstream);
        reply.unwrap_or_else(|error| outcome_unknown(&error))
    }

    async fn unblock(&self, upstream: &mut Upstream, mode: Interrupt) -> Result<BytesMut, Error> {
        let mode: &[u8] = if mode == Interrupt::Error { b"ERROR" } else { b"TIMEOUT" };
        let mut control = self.shared.connect().await?;
        let id = upstream.id.to_string();
        loop {
            control.request(&[b"CLIENT", b"UNBLOCK", id.as_bytes(), mode]).await?;
            if let Ok(reply) = timeout(UNBLOCK_INTERVAL, upstream.link.frame()).await {
                return reply;
            }
        }
    }

    async fn exchange(&mut self, database: u8, pipeline: &Pipeline) -> Vec<BytesMut> {
        let mut upstream = match self.send(database, pipeline).await {
            Ok(upstream) => upstream,
            Err(reply) => return vec![reply; pipeline.count],
        };
        let mut replies = Vec::new();
        let mut size = 0_u64;
        let limit = self.replies_max;
        while replies.len() < pipeline.count {
            let reply = match with_timeout(IO_TIMEOUT, upstream.link.frame()).await {
                Ok(reply) => reply,
                Err(error) => {
                    replies.resize(pipeline.count, outcome_unknown(&error));
                    return replies;
                }
            };
            size = size.saturating_add(reply.len() as u64);
            replies.push(if size <= limit { reply } else { too_large(size, limit) });
        }
        self.upstream = Some(upstream);
        replies
    }

    /// Sends `pipeline` and returns the connection, which the caller puts back after reading the
    /// replies. On failure, returns the error reply for every command.
    async fn send(&mut self, database: u8, pipeline: &Pipeline) -> Result<Upstream, BytesMut> {
        let try_again =
            |error| error_reply(&format!("TRYAGAIN {error}; the command had no effect"));
        let mut upstream = self.prepare(database).await.map_err(try_again)?;
        upstream.link.send(pipeline).await.map_err(|error| outcome_unknown(&error))?;
        Ok(upstream)
    }

    async fn prepare(&mut self, database: u8) -> Result<Upstream, Error> {
        // Another node may have become the bridge while this one was stalled.
        self.shared.check_ownership()?;
        let mut upstream = match self.upstream.take() {
            Some(upstream) => upstream,
            None => {
                let mut link = self.shared.connect().await?;
                let id = link.request(&[b"CLIENT", b"ID"]).await?;
                let id = if let Value::Integer(id) = id { id } else { 0 };
                Upstream { link, id, version: Version::Resp2, database: 0 }
            }
        };
        let mut changes = Pipeline::default();
        if std::mem::replace(&mut upstream.version, self.version) != self.version {
            changes.push(&[b"HELLO", if self.version == Version::Resp2 { b"2" } else { b"3" }]);
        }
        if std::mem::replace(&mut upstream.database, database) != database {
            changes.select(database);
        }
        upstream.link.run(&changes).await?;
        Ok(upstream)
    }

    /// Loads scripts into the cluster too, so that `EVALSHA` finds them after the promotion.
    async fn cache_scripts(&self, commands: &[RawCommand]) {
        let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        for command in commands {
            let body = match command.words.as_slice() {
                [name, body, ..] if is(name, "eval") || is(name, "eval_ro") => owned(body),
                [name, sub, body] if is(name, "script") && is(sub, "load") => owned(body),
                _ => continue,
            };
            let node = &self.shared.node;
            let name = ScriptName::of(&body);
            if !node.consensus().with_state(|state| state.has_script(name)) {
                // On failure, the client later gets `NOSCRIPT` and resends the script.
                let _loaded = node.command(ScriptCommand::Load { body }.into()).await;
            }
        }
    }
}

fn push(pipeline: &mut Pipeline, command: &RawCommand) {
    pipeline.push(&command.words.iter().map(|word| &**word).collect::<Vec<_>>());
}

fn outcome_unknown(error: &Error) -> BytesMut {
    error_reply(&format!("UNKNOWN {error}; the command may have had its effect"))
}

fn too_large(size: u64, limit: u64) -> BytesMut {
    error_reply(&format!(
        "ERR replies of {size} bytes exceed resp.output_max of {limit}; the command was executed"
    ))
}

fn error_reply(text: &str) -> BytesMut {
    let mut reply = BytesMut::new();
    Encoder::new(&mut reply, Version::Resp2).error(text);
    reply
}
