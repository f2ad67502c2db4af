//! Performs a call through the embedded API and converts the reply to an outcome.
//!
//! An operation that times out has an unknown outcome, never a failed one.

use std::time::Duration;

use bytes::Bytes;
use quorate::Node;
use quorate::node::Error;
use quorate::pubsub::Kind;
use quorate_data::command::{Command, Operation, Reply, Request, Watched};
use tokio::time::timeout;

use crate::check::history::{Answer, Call, Outcome};
use crate::harness::errors::{Effect, effect};

/// Performs `call` on `key`, waiting at most `max_wait`.
pub async fn perform(
    node: &Node,
    client: u32,
    key: &str,
    call: &Call,
    max_wait: Duration,
) -> Outcome {
    match timeout(max_wait, attempt(node, client, key, call)).await {
        Ok(outcome) => outcome,
        Err(_) => Outcome::Unknown(format!("no answer within {max_wait:?}")),
    }
}

async fn attempt(node: &Node, client: u32, key: &str, call: &Call) -> Outcome {
    if client.is_multiple_of(2)
        && let Some(script) = script(key, call)
    {
        return outcome(call, node.command(script).await);
    }
    match call {
        Call::Publish { number } => publish(node, client, key, *number),
        Call::Cas { from, to } => compare_and_set(node, key, *from, *to).await,
        Call::Bind { .. } => match command(key, call) {
            Some(command) => outcome(call, node.bound().command(command).await),
            None => Outcome::Failed("no command".to_owned()),
        },
        _ => match command(key, call) {
            Some(command) => outcome(call, node.command(command).await),
            None => Outcome::Failed("no command".to_owned()),
        },
    }
}

fn publish(node: &Node, client: u32, channel: &str, number: u64) -> Outcome {
    let payload = Bytes::from(format!("{client} {number}"));
    match node.publish(Kind::Channel, channel.as_bytes(), payload) {
        Ok(_count) => Outcome::Ok(Answer::None),
        Err(error) => Outcome::Failed(error.to_string()),
    }
}

/// Sets `key` to `to` if it holds `from`, like WATCH, GET, MULTI, SET and EXEC.
async fn compare_and_set(node: &Node, key: &str, from: Option<u64>, to: u64) -> Outcome {
    let revision = match node.revision().await {
        Ok(revision) => revision,
        Err(error) => return Outcome::Failed(error.to_string()),
    };
    let current = match command(key, &Call::Read) {
        Some(read) => outcome(&Call::Read, node.command(read).await),
        None => return Outcome::Failed("no command".to_owned()),
    };
    match current {
        Outcome::Ok(Answer::Value(value)) if value == from => {}
        Outcome::Ok(_) => return Outcome::Ok(Answer::Yes(false)),
        // Only a read was sent, so the call definitely had no effect.
        Outcome::Failed(why) | Outcome::Unknown(why) => return Outcome::Failed(why),
    }
    let Some(write) = command(key, &Call::Write(to)) else {
        return Outcome::Failed("no command".to_owned());
    };
    let key = Bytes::copy_from_slice(key.as_bytes());
    let request = Request::Transaction {
        watched: vec![Watched { database: 0, key, revision }],
        operations: vec![Operation::new(0, write)],
    };
    match node.execute(vec![request]).await.pop() {
        Some(Ok(Reply::Nil | Reply::NilArray)) => Outcome::Ok(Answer::Yes(false)),
        Some(Ok(Reply::Array(_))) => Outcome::Ok(Answer::Yes(true)),
        Some(Ok(other)) => Outcome::Unknown(format!("odd reply {other:?}")),
        Some(Err(error)) => error_outcome(&error),
        None => Outcome::Unknown("no reply".to_owned()),
    }
}

/// Returns a Lua script for a read-modify-write call, or `None` for other calls.
fn script(key: &str, call: &Call) -> Option<Command> {
    const COMPARE_AND_SET: &str = "
        if (redis.call('get', KEYS[1]) or '') ~= ARGV[1] then return 0 end
        redis.call('set', KEYS[1], ARGV[2])
        return 1";
    const ADD: &str = "
        local sum = (redis.call('get', KEYS[1]) or 0) + ARGV[1]
        redis.call('set', KEYS[1], sum)
        return sum";
    let (text, arguments) = match call {
        Call::Cas { from, to } => {
            let from = from.map(|from| from.to_string()).unwrap_or_default();
            (COMPARE_AND_SET, vec![from, to.to_string()])
        }
        Call::Increment(by) => (ADD, vec![by.to_string()]),
        _ => return None,
    };
    let words = ["EVAL", text, "1", key].map(ToOwned::to_owned).into_iter().chain(arguments);
    Command::parse(&words.map(Bytes::from).collect::<Vec<_>>()).ok()
}

/// Prefix of keys that hold a sorted set instead of a set. Each member is its own score.
pub(super) const SORTED_PREFIX: &str = "sorted";

/// Prefix of keys that hold a stream instead of a list. Each value is an entry with one field.
pub(super) const STREAM_PREFIX: &str = "stream";

/// Prefix of keys that keep their value in an expiring hash field.
pub(super) const FIELD_PREFIX: &str = "field";

/// Returns the command that applies `call` to the hash field `f`.
fn field_words(key: &str, call: &Call) -> Option<Vec<String>> {
    let line = match call {
        Call::Read => format!("HGET {key} f"),
        Call::Write(value) => format!("HSETEX {key} FIELDS 1 f {value}"),
        Call::WriteFor { value, ttl_ms } => format!("HSETEX {key} PX {ttl_ms} FIELDS 1 f {value}"),
        Call::Persist => format!("HPERSIST {key} FIELDS 1 f"),
        Call::Delete => format!("HDEL {key} f"),
        _ => return None,
    };
    Some(line.split(' ').map(str::to_owned).collect())
}

/// Returns the command for `call`, or `None` if no single command performs it.
#[must_use]
pub fn command(key: &str, call: &Call) -> Option<Command> {
    let number = |number: &u64| number.to_string();
    let is_sorted = key.starts_with(SORTED_PREFIX);
    let is_stream = key.starts_with(STREAM_PREFIX);
    let words: Vec<String> = match call {
        _ if key.starts_with(FIELD_PREFIX) => field_words(key, call)?,
        Call::Add(value) if is_sorted => {
            vec!["ZADD".into(), key.into(), number(value), number(value)]
        }
        Call::Remove(value) if is_sorted => vec!["ZREM".into(), key.into(), number(value)],
        Call::Contains(value) if is_sorted => {
            vec!["ZCOUNT".into(), key.into(), number(value), number(value)]
        }
        Call::Members if is_sorted => vec!["ZRANGE".into(), key.into(), "0".into(), "-1".into()],
        Call::Read | Call::Count => vec!["GET".into(), key.into()],
        Call::Write(value) => vec!["SET".into(), key.into(), number(value)],
        Call::Delete => vec!["DEL".into(), key.into()],
        Call::Add(value) => vec!["SADD".into(), key.into(), number(value)],
        Call::Remove(value) => vec!["SREM".into(), key.into(), number(value)],
        Call::Contains(value) => vec!["SISMEMBER".into(), key.into(), number(value)],
        Call::Members => vec!["SMEMBERS".into(), key.into()],
        Call::FieldSet { field, value } | Call::Bind { field, value } => {
            vec!["HSET".into(), key.into(), field.to_string(), number(value)]
        }
        Call::FieldGet(field) => vec!["HGET".into(), key.into(), field.to_string()],
        Call::FieldDelete(field) => vec!["HDEL".into(), key.into(), field.to_string()],
        Call::Fields | Call::BoundFields => vec!["HGETALL".into(), key.into()],
        Call::Increment(by) => vec!["INCRBY".into(), key.into(), by.to_string()],
        Call::Append(value) if is_stream => {
            vec!["XADD".into(), key.into(), "*".into(), "v".into(), number(value)]
        }
        Call::Range if is_stream => vec!["XRANGE".into(), key.into(), "-".into(), "+".into()],
        Call::Append(value) => vec!["RPUSH".into(), key.into(), number(value)],
        Call::Range => vec!["LRANGE".into(), key.into(), "0".into(), "-1".into()],
        Call::WriteFor { value, ttl_ms } => {
            vec!["SET".into(), key.into(), number(value), "PX".into(), ttl_ms.to_string()]
        }
        Call::Persist => vec!["PERSIST".into(), key.into()],
        Call::Cas { .. } | Call::Publish { .. } => return None,
        Call::Join | Call::Leave | Call::Rooms => return None,
    };
    let words: Vec<Bytes> = words.into_iter().map(Bytes::from).collect();
    Command::parse(&words).ok()
}

/// Converts a reply to the outcome of `call`.
pub(super) fn outcome(call: &Call, reply: Result<Reply, Error>) -> Outcome {
    match reply {
        Ok(reply) => answer(call, &reply)
            .map_or_else(|| Outcome::Unknown(format!("odd reply {reply:?}")), Outcome::Ok),
        Err(error) => error_outcome(&error),
    }
}

pub(super) fn error_outcome(error: &Error) -> Outcome {
    let text = error.to_string();
    match effect(&text) {
        Effect::None => Outcome::Failed(text),
        Effect::Unknown | Effect::Unexpected => Outcome::Unknown(text),
    }
}

/// Parses a reply. Returns `None` if it is not valid for `call`.
#[must_use]
pub fn answer(call: &Call, reply: &Reply) -> Option<Answer> {
    Some(match (call, reply) {
        (Call::Read | Call::FieldGet(_), reply) => Answer::Value(value(reply)?),
        (Call::Count, reply) => Answer::Number(i64::try_from(value(reply)?.unwrap_or(0)).ok()?),
        (Call::Write(_) | Call::WriteFor { .. }, Reply::Ok | Reply::Integer(1)) => Answer::None,
        (Call::Persist, Reply::Array(items)) => Answer::Yes(items[..] == [Reply::Integer(1)]),
        (Call::Increment(_) | Call::Append(_), Reply::Integer(number)) => Answer::Number(*number),
        // XADD returns an entry ID, not the new length.
        (Call::Append(_), Reply::Bulk(_)) => Answer::None,
        (Call::Range, Reply::Array(items))
        | (Call::Members, Reply::Array(items) | Reply::Set(items)) => {
            let values: Option<Vec<u64>> = items.iter().map(|item| value(item).flatten()).collect();
            Answer::Values(values?)
        }
        (Call::Fields | Call::BoundFields, Reply::Map(items) | Reply::Array(items)) => {
            let numbers: Option<Vec<u64>> =
                items.iter().map(|item| value(item).flatten()).collect();
            let numbers = numbers?;
            let pairs = numbers
                .as_chunks()
                .0
                .iter()
                .map(|[field, value]| Some((u32::try_from(*field).ok()?, *value)));
            let mut pairs = pairs.collect::<Option<Vec<_>>>()?;
            pairs.sort_unstable();
            Answer::Pairs(pairs)
        }
        (
            Call::Delete
            | Call::Add(_)
            | Call::Remove(_)
            | Call::Contains(_)
            | Call::FieldSet { .. }
            | Call::FieldDelete(_)
            | Call::Persist
            | Call::Cas { .. }
            | Call::Bind { .. },
            Reply::Integer(number),
        ) => Answer::Yes(*number > 0),
        _ => return None,
    })
}

/// Parses a number. Returns `Some(None)` for nil and `None` for any other non-number.
fn value(reply: &Reply) -> Option<Option<u64>> {
    match reply {
        Reply::Nil => Some(None),
        Reply::Bulk(bytes) => Some(Some(std::str::from_utf8(bytes).ok()?.parse().ok()?)),
        Reply::Integer(number) => Some(Some(u64::try_from(*number).ok()?)),
        // An entry of a stream: its ID, and a field with the value.
        Reply::Array(parts) => match parts.last()? {
            Reply::Array(field) => value(field.last()?),
            _ => None,
        },
        _ => None,
    }
}
