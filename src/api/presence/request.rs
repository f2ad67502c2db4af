//! Turns a presence call, given as Redis commands, into a request to the keyspace.
//!
//! Also merges a transaction's replies and classifies idempotent commands. Does no I/O. Invariant:
//! as in Redis, a parse error is a reply.

use bytes::Bytes;
use quorate_data::command::entry::Binding;
use quorate_data::command::{self, Command, Operation, Reply, Request, table};

/// A single command, or several that run atomically (`MULTI` … `EXEC`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asked {
    pub(super) commands: Vec<Vec<Bytes>>,
    pub(super) is_transaction: bool,
}

/// Write commands that leave the same state when run twice in a row.
const IDEMPOTENT_WRITES: &[&[u8]] = &[
    b"set", b"setex", b"psetex", b"mset", b"del", b"unlink", b"expire", b"pexpire", b"persist",
    b"hset", b"hmset", b"hdel", b"sadd", b"srem", b"zadd", b"zrem",
];

impl Asked {
    /// Creates a request for one command, given as its name and arguments.
    #[must_use]
    pub fn one(words: Vec<Bytes>) -> Self {
        Self { commands: vec![words], is_transaction: false }
    }

    /// Creates an atomic request. The reply is an array: a failed command has its error there, and
    /// the other commands still run.
    #[must_use]
    pub const fn transaction(commands: Vec<Vec<Bytes>>) -> Self {
        Self { commands, is_transaction: true }
    }

    pub(super) fn size(&self) -> usize {
        self.commands.iter().flatten().map(Bytes::len).fold(0, usize::saturating_add)
    }
}

/// An [`Asked`] parsed for the keyspace.
#[derive(Clone, Debug)]
pub(super) struct ParsedRequest {
    pub(super) request: Request,
    /// Whether the request may be retried when its outcome is unknown.
    pub(super) is_idempotent: bool,
    /// The transaction's unparsable commands, by index.
    parse_errors: Vec<(usize, command::Error)>,
}

impl ParsedRequest {
    /// Parses `call`. `bind` decides whether a command's writes are bound to this process.
    pub(super) fn new(
        call: &Asked,
        database: u8,
        key_max: usize,
        bind: impl Fn(&Command) -> bool,
    ) -> Result<Self, command::Error> {
        let operation = |words: &[Bytes]| {
            let command = parse(words, key_max)?;
            let binding = if bind(&command) { Binding::Node } else { Binding::None };
            Ok(Operation { database, binding, command })
        };
        let is_idempotent = call.commands.iter().all(|words| is_idempotent(words));
        let mut operations = Vec::new();
        let mut parse_errors = Vec::new();
        if !call.is_transaction {
            let words = call.commands.first().map_or(&[][..], Vec::as_slice);
            let request = Request::One(operation(words)?);
            return Ok(Self { request, is_idempotent, parse_errors });
        }
        for (index, words) in call.commands.iter().enumerate() {
            match operation(words) {
                Ok(operation) => operations.push(operation),
                Err(error) => parse_errors.push((index, error)),
            }
        }
        let request = Request::Transaction { watched: Vec::new(), operations };
        Ok(Self { request, is_idempotent, parse_errors })
    }

    /// Inserts the parse errors into the transaction's reply array.
    pub(super) fn complete(&self, reply: Reply) -> Reply {
        let Reply::Array(mut replies) = reply else {
            return reply;
        };
        for (index, error) in &self.parse_errors {
            replies.insert((*index).min(replies.len()), error.clone().into());
        }
        Reply::Array(replies)
    }
}

pub(super) fn parse(words: &[Bytes], key_max: usize) -> Result<Command, command::Error> {
    let command = Command::parse(words)?;
    Command::check_keys(words, key_max)?;
    Ok(command)
}

/// Returns `true` if running the command twice in a row leaves the same state.
pub(super) fn is_idempotent(words: &[Bytes]) -> bool {
    let Some(name) = words.first() else {
        return true;
    };
    if IDEMPOTENT_WRITES.iter().any(|known| name.eq_ignore_ascii_case(known)) {
        // With options, SET and ZADD may depend on the previous value.
        let plain = [(&b"set"[..], 3), (b"zadd", 4)];
        let plain = plain.iter().find(|(known, _)| name.eq_ignore_ascii_case(known));
        return plain.is_none_or(|(_, count)| words.len() == *count);
    }
    table::resolve(words).is_ok_and(|spec| spec.has("readonly"))
}
