//! Exercises feature level 3 commands, both as variants of checked calls and on their own.
//!
//! Acknowledged elements, locations and users must persist, and a cache must make room for each
//! write; the state hash covers the rest. Any error reply is a finding, unless the cluster still
//! awaits its first level upgrade.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate::Node;
use quorate_data::command::users::{Rules, UsersChange};
use quorate_data::command::{Command, Operation, Reply, Request};
use tokio::time::{sleep, timeout};

use super::super::setup::Setup;
use super::context::ClientCtx;
use super::perform;
use crate::check::history::{Answer, Call, Outcome};
use crate::harness::rng::Rng;

const LIBRARY: &str = "#!lua name=sums
    redis.register_function('add', function(keys, by)
        local sum = (redis.call('get', keys[1]) or 0) + by[1]
        redis.call('set', keys[1], sum)
        return sum
    end)";
/// The longest time between two rounds.
const PAUSE_MAX: Duration = Duration::from_millis(1_200);
/// The size of a value that only fills the cache.
const FILLER_BYTES: usize = 24 * 1024;

pub(super) struct Level3Client<'a> {
    pub(super) node: &'a Node,
    pub(super) ctx: &'a ClientCtx,
    pub(super) max_wait: Duration,
}

/// Parses the words of a command.
pub(in crate::sim) fn request<'a>(words: impl IntoIterator<Item = &'a str>) -> Request {
    let words: Vec<_> = words.into_iter().map(|it| Bytes::copy_from_slice(it.as_bytes())).collect();
    let command = Command::parse(&words).expect("the simulator sends only valid commands");
    Request::One(Operation::new(0, command))
}

impl Level3Client<'_> {
    /// Returns the reply, or the failed or unknown outcome.
    async fn send(&self, request: Request) -> Result<Reply, Outcome> {
        let replies = timeout(self.max_wait, self.node.execute(vec![request])).await;
        match replies.ok().and_then(|mut replies| replies.pop()) {
            Some(Ok(Reply::Error(error))) => {
                let error = error.to_string();
                self.ctx.report(format!("a command of level 3 was refused: {error}"));
                Err(Outcome::Failed(error))
            }
            Some(reply) => reply.map_err(|error| perform::error_outcome(&error)),
            None => Err(Outcome::Unknown(format!("no answer within {:?}", self.max_wait))),
        }
    }

    async fn call(&self, line: &str) -> Option<Reply> {
        self.send(request(line.split(' '))).await.ok()
    }

    /// Loads the Lua library. Returns `true` if that was acknowledged.
    pub(super) async fn load(&self) -> bool {
        self.send(request(["FUNCTION", "LOAD", "REPLACE", LIBRARY])).await.is_ok()
    }

    /// Performs a call with its level 3 equivalent, if any. The library must be loaded.
    pub(super) async fn perform(&self, key: &str, call: &Call) -> Option<Outcome> {
        let line = match call {
            _ if key.starts_with(perform::FIELD_PREFIX) => return None,
            Call::Write(value) => format!("MSETEX 1 {key} {value}"),
            Call::WriteFor { value, ttl_ms } => format!("MSETEX 1 {key} {value} PX {ttl_ms}"),
            Call::Cas { from: Some(from), to } => format!("SET {key} {to} IFEQ {from}"),
            Call::Delete => format!("DELEX {key} IFNE none"),
            Call::Increment(by) => format!("FCALL add 1 {key} {by}"),
            _ => return None,
        };
        Some(match self.send(request(line.split(' '))).await {
            Ok(reply) if matches!(call, Call::Cas { .. }) => {
                Outcome::Ok(Answer::Yes(reply == Reply::Ok))
            }
            Ok(reply) => perform::outcome(call, Ok(reply)),
            Err(outcome) => outcome,
        })
    }

    /// Reads back an acknowledged write and reports a wrong reply.
    async fn expect(&self, line: &str, is_right: impl FnOnce(&Reply) -> bool) {
        if let Some(reply) = self.call(line).await.filter(|reply| !is_right(reply)) {
            self.ctx.report(format!("an acknowledged write is gone: {line} gave {reply:?}"));
        }
    }

    /// Stores a value in one of four ways. Returns `None` unless that was acknowledged.
    async fn store(&self, value: u64) -> Option<Reply> {
        match value % 4 {
            0 => {
                self.call("PFMERGE everybody visitors").await?;
                self.call(&format!("PFADD visitors {value}")).await
            }
            1 => {
                self.call("GEOSEARCHSTORE near places FROMLONLAT 0 0 BYRADIUS 5000 km STOREDIST")
                    .await?;
                self.call(&format!("GEOADD places {} {}.5 {value}", value % 170, value % 80)).await
            }
            2 => {
                self.call(&format!("XADD {value} 1-1 f v")).await?;
                self.call(&format!("XGROUP CREATE {value} g 0")).await?;
                self.call(&format!("XREADGROUP GROUP g c STREAMS {value} >")).await?;
                self.call(&format!("XACKDEL {value} g IDS 1 1-1")).await
            }
            _ => {
                let rules = Rules::parse(&["on".into(), format!("~{value}").into()]).ok()?;
                self.send(UsersChange::Set(value.to_string().into(), rules).into()).await.ok()
            }
        }
    }

    async fn check(&self, value: u64) {
        let one = |reply| Reply::Array(vec![reply]);
        match value % 4 {
            0 => {
                self.call("PFCOUNT visitors everybody").await;
                self.expect(&format!("PFADD visitors {value}"), |it| *it == Reply::Integer(0))
                    .await;
            }
            1 => {
                self.expect(&format!("GEODIST places {value} {value}"), |it| *it != Reply::Nil)
                    .await
            }
            2 => {
                let line = format!("XDELEX {value} IDS 1 1-1");
                self.expect(&line, |it| *it == one(Reply::Integer(-1))).await;
                self.call(&format!("DEL {value}")).await;
            }
            _ => {
                let delete = UsersChange::Delete(vec![value.to_string().into()]);
                if matches!(self.send(delete.into()).await, Ok(Reply::Integer(0))) {
                    self.ctx.report(format!("the acknowledged user {value} is gone"));
                }
            }
        }
    }

    /// Writes a large value that may be evicted, and reads an older one.
    async fn fill(&self, value: u64) {
        self.call(&format!("SET filler-{} {} EX 3600", value % 64, "x".repeat(FILLER_BYTES))).await;
        self.call(&format!("STRLEN filler-{}", value % 7)).await;
    }
}

/// Stores values and verifies each a round later, until the process leaves or the load ends.
pub(super) async fn run(
    node: Node,
    ctx: ClientCtx,
    leaving: Arc<AtomicBool>,
    setup: Setup,
    mut rng: Rng,
) {
    node.ready().await;
    let client =
        Level3Client { node: &node, ctx: &ctx, max_wait: Duration::from_millis(setup.patience) };
    let mut stored = None;
    while !ctx.is_stopping() && !leaving.load(Ordering::Relaxed) {
        let value = ctx.next_value();
        if let Some(earlier) = stored.take() {
            client.check(earlier).await;
        }
        stored = client.store(value).await.map(|_| value);
        if setup.eviction.is_some() {
            client.fill(value).await;
        }
        sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
    }
}
