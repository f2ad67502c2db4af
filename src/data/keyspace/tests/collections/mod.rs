//! Tests of collections and waits against the bare keyspace, written as requests with their
//! replies.
//!
//! The notation is `SADD s a b => 2`, one request per line. `'` quotes an argument, and [`show`]
//! formats a reply.

mod blocking;
mod forms;
mod hash;
mod invariants;
mod list;
mod scan;
mod set;
mod unconfirmed;

use bytes::Bytes;
use quorate_base::codec::double;
use quorate_base::time::Timestamp;

use crate::command::{Command, Error, Operation, Reply, Request};
use crate::keyspace::{Keyspace, Limits};

/// A reply in one line: `1`, `"text"`, `nil`, `nil[]`, `[array]`, `{set}`, `%[map]`, `&[pairs]`,
/// `OK`, `-ERR …`.
pub(crate) fn show(reply: &Reply) -> String {
    let join = |items: &[Reply]| items.iter().map(show).collect::<Vec<_>>().join(" ");
    match reply {
        Reply::Ok => "OK".to_owned(),
        Reply::Status(status) => (*status).to_owned(),
        Reply::Nil => "nil".to_owned(),
        Reply::NilArray => "nil[]".to_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Double(number) | Reply::Coordinate(number) => format!("({})", double::text(*number)),
        Reply::Bulk(text) => format!("\"{}\"", text.escape_ascii()),
        Reply::Array(items) => format!("[{}]", join(items)),
        Reply::Set(items) => format!("{{{}}}", join(items)),
        Reply::Map(items) => format!("%[{}]", join(items)),
        Reply::Pairs(items) => format!("&[{}]", join(items)),
        Reply::Keyed(items) => format!("@[{}]", join(items)),
        Reply::Error(error) => format!("-{error}"),
        Reply::Blocked(wait) => format!("wait {}", wait.number),
        Reply::Text(_) | Reply::Boolean(_) | Reply::Published(..) => {
            unreachable!("only scripts reply with it")
        }
    }
}

/// Splits a request into arguments. Single quotes allow empty arguments and spaces.
pub(crate) fn words(line: &str) -> Vec<Bytes> {
    let quoted = line.split('\'').enumerate();
    quoted
        .flat_map(|(number, part)| match number % 2 {
            1 => vec![part],
            _ => part.split_whitespace().collect(),
        })
        .map(|word| Bytes::copy_from_slice(word.as_bytes()))
        .collect()
}

/// Parses a request.
pub(crate) fn operation(line: &str) -> Result<Operation, Error> {
    Ok(Operation::new(0, Command::parse(&words(line))?))
}

/// Runs one request outside any session.
pub(crate) fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    match operation(line) {
        Ok(operation) => keyspace.apply_request(Timestamp::ZERO, &Request::One(operation)),
        Err(error) => Reply::Error(error),
    }
}

/// Runs `script` on a new keyspace and checks each reply. Reads run through both `apply` and
/// `read`.
pub(crate) fn check(script: &str) {
    let mut keyspace = Keyspace::new(Limits::default());
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (request, expected) = line.split_once(" => ").unwrap();
        if let Ok(operation) = operation(request)
            && !operation.command.is_write()
        {
            let reply = keyspace.read(Timestamp::ZERO, &operation);
            assert_eq!(show(&reply), expected, "{request} as a read");
        }
        assert_eq!(show(&run(&mut keyspace, request)), expected, "{request}");
    }
}
