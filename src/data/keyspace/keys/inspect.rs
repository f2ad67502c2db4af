//! Executes OBJECT and MEMORY USAGE: names of encodings, and memory estimates.
//!
//! `eviction/access_stats.rs` answers IDLETIME and FREQ. Invariant: any other reply depends only on
//! the value, so it is the same on every node.

use bytes::Bytes;

use crate::command::arguments::parse_integer;
use crate::command::eviction::Criterion;
use crate::command::inspect::{MEMORY_HELP, OBJECT_HELP, OBJECT_HELP_V0_2};
use crate::command::{Error, InspectCommand, Level, Reply};
use crate::keyspace::records::access::Reader;
use crate::keyspace::records::value::{Record, Set, Value};

/// Maximum length of an `embstr`. Source: Redis 7.2, `OBJ_ENCODING_EMBSTR_SIZE_LIMIT`.
const EMBEDDED_MAX: usize = 44;

/// Limits of a `listpack` hash. Source: Redis 7.0, `hash-max-listpack-entries` and
/// `hash-max-listpack-value`.
const LISTPACK_FIELDS_MAX: usize = 512;
const LISTPACK_LEN_MAX: usize = 64;

/// Maximum size of a `listpack` sorted set. Source: Redis 7.2, `zset-max-listpack-entries`.
const LISTPACK_MEMBERS_MAX: usize = 128;

/// Redis shares the integers below this value. Source: Redis 7.2, `OBJ_SHARED_INTEGERS`.
const SHARED_INTEGERS: i64 = 10_000;

/// Overheads in bytes for `MEMORY USAGE` below level 6. From then on it replies with the size that
/// counts towards the limit.
const KEY_COST: u64 = 128;

const ELEMENT_COST: u64 = 48;
const INTEGER_COST: u64 = 8;

const SORTED_COST: u64 = 72;

const BLOCK_COST: u64 = 96;
const PENDING_COST: u64 = 72;

impl Reader<'_> {
    pub(crate) fn inspect(&self, command: &InspectCommand) -> Result<Reply, Error> {
        let reply_for =
            |key: &Bytes, f: &dyn Fn(&Record) -> Reply| self.peek(key).map_or(Reply::Nil, f);
        Ok(match command {
            InspectCommand::Encoding { key } => reply_for(key, &|record| {
                Reply::Bulk(Bytes::from_static(encoding(&record.value).as_bytes()))
            }),
            InspectCommand::References { key } => reply_for(key, &|record| {
                Reply::Integer(if is_shared(&record.value) { i64::from(i32::MAX) } else { 1 })
            }),
            InspectCommand::Idle { key } => {
                reply_for(key, &|_| self.access_reply(key, Criterion::Recency))
            }
            InspectCommand::Frequency { key } => {
                reply_for(key, &|_| self.access_reply(key, Criterion::Frequency))
            }
            InspectCommand::Memory { key, samples } => reply_for(key, &|record| {
                if self.keyspace.level >= Level::V0_9 {
                    return Reply::integer(record.footprint(key, self.keyspace.level));
                }
                let bytes = memory(&record.value, *samples).saturating_add(key.len() as u64);
                Reply::integer(bytes.saturating_add(KEY_COST))
            }),
            InspectCommand::Help { memory } => {
                let mut lines = if *memory { MEMORY_HELP } else { OBJECT_HELP }.to_vec();
                if !*memory && self.keyspace.level < Level::V0_3 {
                    OBJECT_HELP_V0_2.into_iter().for_each(|(index, line)| lines[index] = line);
                }
                Reply::Array(lines.into_iter().map(Reply::Status).collect())
            }
        })
    }
}

/// Returns the encoding that Redis 7.0 would report for `value` if written in one command.
fn encoding(value: &Value) -> &'static str {
    match value {
        Value::String(text) if parse_integer(text).is_some() => "int",
        Value::String(text) if text.len() <= EMBEDDED_MAX => "embstr",
        Value::String(_) => "raw",
        Value::Hash(hash) => {
            let mut lengths = hash.iter().map(|(field, value)| field.len().max(value.len()));
            let is_flat = hash.len() <= LISTPACK_FIELDS_MAX
                && lengths.all(|length| length <= LISTPACK_LEN_MAX);
            match (is_flat, hash.has_deadlines()) {
                (true, false) => "listpack",
                (true, true) => "listpackex",
                (false, _) => "hashtable",
            }
        }
        Value::Set(Set::Integers(_)) => "intset",
        Value::Set(_) => "hashtable",
        Value::List(_) => "quicklist",
        Value::Stream(_) => "stream",
        Value::Sorted(set) => {
            let is_flat = set.len() <= LISTPACK_MEMBERS_MAX
                && set.iter().all(|(member, _)| member.len() <= LISTPACK_LEN_MAX);
            if is_flat { "listpack" } else { "skiplist" }
        }
    }
}

fn is_shared(value: &Value) -> bool {
    let Value::String(text) = value else {
        return false;
    };
    parse_integer(text).is_some_and(|number| (0..SHARED_INTEGERS).contains(&number))
}

/// Estimates the bytes of a value from its first `samples` elements, or all of them if 0.
fn memory(value: &Value, samples: u64) -> u64 {
    let measured = usize::try_from(samples).ok().filter(|samples| *samples > 0);
    let measured = measured.unwrap_or(usize::MAX);
    let cost = |bytes: &[u8]| ELEMENT_COST.saturating_add(bytes.len() as u64);
    match value {
        Value::String(text) => text.len() as u64,
        Value::Set(Set::Integers(numbers)) => INTEGER_COST.saturating_mul(numbers.len() as u64),
        Value::Set(set) => extrapolate(set.iter().take(measured).map(|it| cost(&it)), set.len()),
        Value::Hash(hash) => {
            let costs = hash.iter().map(|(field, value)| cost(&field).saturating_add(cost(&value)));
            extrapolate(costs.take(measured), hash.len())
        }
        Value::List(list) => {
            extrapolate(list.iter().take(measured).map(|it| cost(&it)), list.len())
        }
        Value::Stream(stream) => {
            let costs =
                stream.blocks().map(|block| BLOCK_COST.saturating_add(block.bytes.len() as u64));
            let pending = stream.groups.values().map(|group| group.len() as u64);
            let pending = pending.fold(0, u64::saturating_add).saturating_mul(PENDING_COST);
            extrapolate(costs.take(measured), stream.count_blocks()).saturating_add(pending)
        }
        Value::Sorted(set) => {
            let costs =
                set.iter().map(|(member, _)| SORTED_COST.saturating_add(member.len() as u64));
            extrapolate(costs.take(measured), set.len())
        }
    }
}

fn extrapolate(costs: impl Iterator<Item = u64>, elements: usize) -> u64 {
    let (count, sum) = costs.fold((0_u64, 0_u64), |(count, sum), cost| {
        (count.saturating_add(1), sum.saturating_add(cost))
    });
    let total = u128::from(sum).saturating_mul(elements as u128) / u128::from(count.max(1));
    u64::try_from(total).unwrap_or(u64::MAX)
}
