//! The cluster as a replica of Redis: `PSYNC`, the snapshot, and the stream of commands after it.
//!
//! Resumes replication after a disconnect. Commands are logged in batches (*steps*), each with the
//! bridge's new state (the *mark*). Invariant: if the mark has an offset, the cluster holds all of
//! Redis' data as of that offset, except for keys counted as refused.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_data::command::bridge::StreamPlace;
use quorate_data::command::stream_id::NewId;
use quorate_data::command::{self, Command, Operation, StreamCommand};
use quorate_data::keyspace::Keyspace;
use quorate_data::rdb::excerpt;
use quorate_data::resp::{Decoder, Limits};
use quorate_net::pubsub::{Draft, Kind};
use tokio::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::error::Error;
use super::link::{IO_TIMEOUT, Link, Pipeline, RETRY_DELAY, timed_out};
use super::shared::{Activity, Shared};
use super::snapshot::{self, Framing};
use super::steps::{BYTES_MAX, ELEMENTS_MAX, OPERATIONS_MAX, StepWriter};

/// Interval between `REPLCONF ACK`s. After a snapshot, Redis waits for the first one.
const ACK_INTERVAL: Duration = Duration::from_millis(100);
/// Delay after an unreadable snapshot. Long, because each attempt makes Redis fork.
const RESYNC_DELAY: Duration = Duration::from_secs(60);
/// The largest command. Source: Redis 7.2, `client-query-buffer-limit`.
const COMMAND_MAX: usize = 1024 * 1024 * 1024;

/// Replicates from Redis, reconnecting as needed. Returns only if steps can no longer commit.
pub(super) async fn follow(shared: &Shared, steps: &Mutex<StepWriter>) -> Error {
    loop {
        let Err(error) = replicate(shared, steps).await;
        let is_snapshot = matches!(error, Error::Snapshot(_) | Error::Unreadable { .. });
        if !is_snapshot && !matches!(error, Error::Link(_) | Error::Redis { .. }) {
            return error;
        }
        shared.set_activity(&Activity::Disconnected { reason: error.to_string() });
        sleep(if is_snapshot { RESYNC_DELAY } else { RETRY_DELAY }).await;
    }
}

async fn replicate(shared: &Shared, steps: &Mutex<StepWriter>) -> Result<!, Error> {
    let mut link = shared.connect().await?;
    link.request(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"]).await?;
    // Valkey aborts a snapshot that has a type newer than the replica's version, without telling it
    // why. Redis rejects the option, so the reply is ignored.
    link.send(&Pipeline::of(&[b"REPLCONF", b"version", b"9.2.0"])).await?;
    link.line().await?;
    let saved = steps.lock().await.mark.place.clone();
    let (history, next) = match &saved {
        Some(position) => {
            (position.history.as_str(), position.offset.saturating_add(1).to_string())
        }
        None => ("?", "-1".to_owned()),
    };
    link.send(&Pipeline::of(&[b"PSYNC", history.as_bytes(), next.as_bytes()])).await?;
    let reply = link.line().await?;
    let position = match (reply.split(' ').collect::<Vec<_>>().as_slice(), saved) {
        (["+CONTINUE"], Some(position)) => position,
        (["+CONTINUE", history], Some(position)) => {
            StreamPlace { history: (*history).to_owned(), ..position }
        }
        (["+FULLRESYNC", history, offset], _) => {
            let offset = offset.parse().map_err(|_| Error::redis(reply.as_bytes()))?;
            shared.set_activity(&Activity::Loading);
            full_resync(shared, &mut link, steps).await?;
            if let Some(warning) = shared.unseen_keys().await {
                tracing::warn!("bridge: {warning}");
            }
            StreamPlace { history: (*history).to_owned(), offset, database: 0 }
        }
        _ => return Err(Error::redis(reply.as_bytes())),
    };
    let mut stream =
        Stream { shared, steps, position, batch: Batch::default(), is_in_multi: false };
    stream.commit().await?;
    shared.set_activity(&Activity::Following);
    stream.run(link).await
}

/// Replaces all keys with the incoming snapshot. If the transfer fails, no old key is deleted.
///
/// The snapshot is loaded over the existing keys, so reads can return a mix of old and new ones
/// meanwhile. If both together exceed the memory limit, this empties the cluster and fails, so that
/// the snapshot is loaded again.
async fn full_resync(
    shared: &Shared,
    link: &mut Link,
    steps: &Mutex<StepWriter>,
) -> Result<(), Error> {
    let line = link.line().await?;
    let framing = Framing::parse(&line).ok_or_else(|| Error::redis(line.as_bytes()))?;
    {
        let mut steps = steps.lock().await;
        (steps.mark.place, steps.mark.refused, steps.hit_oom) = (None, 0, false);
        steps.commit(Vec::new()).await?;
    }
    let had_keys = shared.key_count() > 0;
    let before = shared.node.consensus().with_state(Keyspace::snapshot);
    snapshot::load(link, framing, before, steps).await?;
    let mut steps = steps.lock().await;
    if had_keys && steps.hit_oom {
        // Flushing is safe: Redis just sent a whole snapshot, which may fit without the old keys.
        let flush = Command::parse(&["FLUSHALL".into()]).expect("FLUSHALL needs no argument");
        steps.commit(vec![Operation::new(0, flush)]).await?;
        let reason =
            "its snapshot did not fit beside the old keys, so it is loaded again without them";
        return Err(io::Error::other(reason).into());
    }
    Ok(())
}

/// The commands received since the last step.
#[derive(Default)]
struct Batch {
    operations: Vec<Operation>,
    /// Sharded messages, which are therefore relayed only while the cluster follows Redis.
    /// `message_relay.rs` forwards all others.
    messages: Vec<Draft>,
    refusals: Vec<String>,
    bytes: usize,
    words: usize,
}

/// The consumer of Redis' replication stream.
struct Stream<'a> {
    shared: &'a Shared,
    steps: &'a Mutex<StepWriter>,
    /// The stream position after the last command in `batch`.
    position: StreamPlace,
    batch: Batch,
    is_in_multi: bool,
}

impl Stream<'_> {
    async fn run(mut self, mut link: Link) -> Result<!, Error> {
        let bulk_max = COMMAND_MAX;
        let arguments_max = COMMAND_MAX;
        let request_max = COMMAND_MAX;
        let mut decoder =
            Decoder::new(Limits { bulk_max, arguments_max, request_max, ..Limits::default() });
        decoder.set_authenticated(true);
        let mut ticks = interval(ACK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut length = 0_usize;
        let mut last_read = Instant::now();
        loop {
            let before = link.buffer.len();
            let words = decoder.decode(&mut link.buffer).map_err(io::Error::other)?;
            length = length.saturating_add(before.saturating_sub(link.buffer.len()));
            if let Some(words) = words {
                self.push(&words, std::mem::take(&mut length)).await?;
                continue;
            }
            if self.batch.bytes > 0 && !self.is_in_multi {
                self.commit().await?;
            }
            link.buffer.reserve(BYTES_MAX / 4);
            tokio::select! {
                result = link.fill() => {
                    result?;
                    last_read = Instant::now();
                }
                _ = ticks.tick() => {
                    if last_read.elapsed() > IO_TIMEOUT {
                        return Err(timed_out(IO_TIMEOUT));
                    }
                    let committed = self.position.offset.saturating_sub(self.batch.bytes as u64).to_string();
                    link.send(&Pipeline::of(&[b"REPLCONF", b"ACK", committed.as_bytes()])).await?;
                }
            }
        }
    }

    /// Batches a command of `length` stream bytes. Only oversized transactions span several steps.
    async fn push(&mut self, words: &[Bytes], length: usize) -> Result<(), Error> {
        let is_full = self.batch.operations.len() >= OPERATIONS_MAX
            || self.batch.bytes > BYTES_MAX / 4
            || self.batch.words >= ELEMENTS_MAX;
        if (is_full && !self.is_in_multi) || self.batch.bytes.saturating_add(length) > BYTES_MAX {
            self.commit().await?;
        }
        self.batch.bytes = self.batch.bytes.saturating_add(length);
        self.batch.words = self.batch.words.saturating_add(words.len());
        self.position.offset = self.position.offset.saturating_add(length as u64);
        let Some((name, arguments)) = words.split_first() else { return Ok(()) };
        match (name.to_ascii_lowercase().as_slice(), arguments) {
            (b"ping" | b"replconf" | b"publish" | b"script", _) => {}
            // Redis replicates `PFCOUNT` only to cache the count, which the cluster does not do.
            (b"pfcount", _) => {}
            (b"multi", _) => self.is_in_multi = true,
            (b"exec", _) => self.is_in_multi = false,
            (b"select", [number]) => {
                // An out-of-range number makes the cluster reject the commands that follow.
                self.position.database = String::from_utf8_lossy(number).parse().unwrap_or(u8::MAX);
            }
            (b"spublish", [channel, payload]) => {
                let channel = channel.clone();
                let payload = payload.clone();
                self.batch.messages.push(Draft { kind: Kind::Sharded, channel, payload });
            }
            (b"eval" | b"evalsha", _) => {
                self.batch.refusals.push("a whole script; set lua-replicate-commands".to_owned());
            }
            _ => match parse(words) {
                // Redis replicates each new entry with its ID. A repeat that `IDMP` has kept out
                // comes as the client sent it.
                Ok(Command::Stream(StreamCommand::Add { id: NewId::Next, .. })) => {}
                Ok(command) => {
                    // Libraries belong to no database, and the cluster may lack the selected one.
                    let is_library = matches!(command, Command::Script(_));
                    let database = if is_library { 0 } else { self.position.database };
                    self.batch.operations.push(Operation::new(database, command));
                }
                Err(error) => {
                    let key = excerpt(arguments.first().map_or(&[], |key| key));
                    self.batch.refusals.push(format!("{} {key}: {error}", excerpt(name)));
                }
            },
        }
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), Error> {
        let Batch { operations, messages, refusals, .. } = std::mem::take(&mut self.batch);
        let mut steps = self.steps.lock().await;
        refusals.iter().for_each(|reason| steps.record_refusal(reason));
        steps.mark.place = Some(self.position.clone());
        steps.commit(operations).await?;
        let published = self.shared.node.pubsub().publish_all(&messages, false);
        for error in published.into_iter().filter_map(Result::err) {
            tracing::warn!(%error, "bridge: a message of Redis was not published");
        }
        Ok(())
    }
}

/// Strips `IFEQ` and similar options from a `SET`, if it has any. Redis replicates it only if the
/// comparison held, and the cluster's old value may differ: it may have been rejected, or be a
/// HyperLogLog without its cached count.
fn without_comparison(words: &[Bytes]) -> Option<Vec<Bytes>> {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let compares = |word: &Bytes| ["ifeq", "ifne", "ifdeq", "ifdne"].iter().any(|it| is(word, it));
    let (fixed, options) = words.split_first_chunk::<3>()?;
    if !is(&fixed[0], "set") || !options.iter().any(compares) {
        return None;
    }
    let mut plain = fixed.to_vec();
    let mut options = options.iter();
    while let Some(word) = options.next() {
        if compares(word) {
            options.next();
        } else {
            plain.push(word.clone());
        }
    }
    Some(plain)
}

/// Options of `XADD` and `XTRIM` that have no effect on a replica, with the number of their words.
/// Redis replicates an approximate trim as an exact one but keeps `LIMIT`, which is invalid for
/// clients. It has also decided already whether the entry of an idempotent `XADD` is new.
const SPENT_OPTIONS: [(&str, usize); 3] = [("limit", 2), ("idmp", 3), ("idmpauto", 2)];

/// Parses a replicated command. Options come before fields, so a failed parse is retried without
/// the first of the [`SPENT_OPTIONS`].
fn parse(words: &[Bytes]) -> Result<Command, command::Error> {
    if let Some(plain) = without_comparison(words) {
        return Command::parse(&plain);
    }
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let mut parsed = Command::parse(words);
    if parsed.is_ok() || !words.first().is_some_and(|name| is(name, "xadd") || is(name, "xtrim")) {
        return parsed;
    }
    let mut words = words.to_vec();
    for _ in SPENT_OPTIONS {
        let spent = words.iter().enumerate().skip(2).find_map(|(at, word)| {
            let (_, count) = SPENT_OPTIONS.iter().find(|(name, _)| is(word, name))?;
            Some(at..words.len().min(at + count))
        });
        let Some(spent) = spent.filter(|_| parsed.is_err()) else { break };
        words.drain(spent);
        parsed = Command::parse(&words);
    }
    parsed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicated_command_drops_the_options_that_redis_has_applied() {
        let words = |text: &'static str| text.split(' ').map(Bytes::from).collect::<Vec<_>>();
        for (sent, applied) in [
            ("SET k v IFEQ old", "SET k v"),
            ("set k v ifne ifeq KEEPTTL IFNE nx", "SET k v KEEPTTL"),
            ("SET k v IFDEQ e6c632b61e964e1f XX PXAT 9", "SET k v XX PXAT 9"),
            ("SET ifeq ifeq NX", "SET ifeq ifeq NX"),
            ("MSET a b ifeq c", "MSET a b ifeq c"),
            ("XADD s IDMP p limit 1-1 idmp 1", "XADD s 1-1 idmp 1"),
            (
                "XADD idmp IDMPAUTO p MAXLEN = 5 LIMIT 9 1-1 limit 1",
                "XADD idmp MAXLEN 5 1-1 limit 1",
            ),
            ("XADD s MAXLEN = 5 LIMIT 9 1-1 idmpauto 1 a b", "XADD s MAXLEN 5 1-1 idmpauto 1 a b"),
        ] {
            assert_eq!(parse(&words(sent)).unwrap(), Command::parse(&words(applied)).unwrap());
        }
    }
}
