//! Turns a presence call, given as Redis commands, into a request to the keyspace.
//!
//! Also combines the replies of a transaction, and knows which commands are safe to repeat. Pure.
//! Invariant: a parse error is a reply, as it is from Redis.

use bytes::Bytes;

use crate::command::entry::Binding;
use crate::command::{self, Command, Operation, Reply, Request, table};

/// One command by its words, or several of them in one indivisible step (`MULTI` … `EXEC`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asked {
    pub(super) commands: Vec<Vec<Bytes>>,
    pub(super) is_transaction: bool,
}

/// The commands that write and leave the same behind when they are done twice in a row.
const IDEMPOTENT_WRITES: &[&[u8]] = &[
    b"set", b"setex", b"psetex", b"mset", b"del", b"unlink", b"expire", b"pexpire", b"persist",
    b"hset", b"hmset", b"hdel", b"sadd", b"srem", b"zadd", b"zrem",
];

impl Asked {
    /// Asks one command, its name first.
    #[must_use]
    pub fn one(words: Vec<Bytes>) -> Self {
        Self { commands: vec![words], is_transaction: false }
    }

    /// Asks several commands, with nothing in between. The reply is an array; a command that is refused has its error there,
    /// and the others are done.
    #[must_use]
    pub const fn transaction(commands: Vec<Vec<Bytes>>) -> Self {
        Self { commands, is_transaction: true }
    }

    /// The bytes of its words.
    pub(super) fn size(&self) -> usize {
        self.commands.iter().flatten().map(Bytes::len).fold(0, usize::saturating_add)
    }
}

/// An [`Asked`] that the keyspace understands.
#[derive(Clone, Debug)]
pub(super) struct ParsedRequest {
    /// What is to be done.
    pub(super) request: Request,
    /// Whether it may be done again when its outcome is unknown.
    pub(super) is_idempotent: bool,
    /// The commands of a transaction that could not be parsed, by their places.
    parse_errors: Vec<(usize, command::Error)>,
}

impl ParsedRequest {
    /// Reads what is asked. `key_max` is the longest key; `bind` says whether a command's effect goes with the process.
    pub(super) fn new(
        call: &Asked,
        key_max: usize,
        bind: impl Fn(&Command) -> bool,
    ) -> Result<Self, command::Error> {
        let operation = |words: &[Bytes]| {
            let command = parse(words, key_max)?;
            let binding = if bind(&command) { Binding::Node } else { Binding::None };
            Ok(Operation { database: 0, binding, command })
        };
        let is_idempotent = call.commands.iter().all(|words| is_idempotent(words));
        let (mut operations, mut parse_errors) = (Vec::new(), Vec::new());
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

    /// Puts what could not be parsed into its place among the replies.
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

/// Makes a command of its words, if its keys are no longer than `key_max`.
pub(super) fn parse(words: &[Bytes], key_max: usize) -> Result<Command, command::Error> {
    let command = Command::parse(words)?;
    Command::check_keys(words, key_max)?;
    Ok(command)
}

/// Tells whether a command leaves the same behind when it is done twice in a row.
pub(super) fn is_idempotent(words: &[Bytes]) -> bool {
    let Some(name) = words.first() else {
        return true;
    };
    if IDEMPOTENT_WRITES.iter().any(|known| name.eq_ignore_ascii_case(known)) {
        // With options these may depend on what was there.
        let plain = [(&b"set"[..], 3), (b"zadd", 4)];
        let plain = plain.iter().find(|(known, _)| name.eq_ignore_ascii_case(known));
        return plain.is_none_or(|(_, count)| words.len() == *count);
    }
    table::resolve(words).is_ok_and(|spec| spec.has("readonly"))
}
