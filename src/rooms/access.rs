//! Tells which requests read or write the listings, and which changes concern only `clients`.
//!
//! `node/deferred` keeps such changes out of the log while nobody reads them. If in doubt, a
//! request counts as a reader, which only costs log entries.

use bytes::Bytes;

use super::{ROOMS_KEY, Search};
use crate::command::{BoundCommand, Command, HashCommand, KeyCommand, Request, ScriptCommand};

/// How a listing of Colyseus begins. Source: `@colyseus/core` 0.15 to 0.18.
const COUNT_PREFIX: &[u8] = br#"{"clients":"#;

/// Returns `true` if two listings begin with `clients`, and are equal apart from its value.
pub(crate) fn differs_only_in_count(one: &[u8], other: &[u8]) -> bool {
    after_count(one).is_some_and(|rest| after_count(other) == Some(rest))
}

fn after_count(row: &[u8]) -> Option<&[u8]> {
    let rest = row.strip_prefix(COUNT_PREFIX)?;
    rest.get(rest.iter().position(|byte| !byte.is_ascii_digit())?..)
}

impl Search {
    /// Returns `true` if `clients` decides which rows are found, or their order.
    pub(crate) fn uses_counts(&self) -> bool {
        self.conditions.iter().any(|(field, _)| field == "clients")
            || self.order.iter().any(|(field, _)| field == "clients")
    }
}

fn commands(requests: &[Request]) -> impl Iterator<Item = &Command> {
    let operations = requests.iter().flat_map(Request::as_slice);
    operations.filter(|operation| operation.database == 0).map(|operation| &operation.command)
}

/// Returns `true` if a request may return or copy the text of a listing.
pub(crate) fn reads_counts(requests: &[Request]) -> bool {
    commands(requests).any(|command| {
        if let Command::Script(ScriptCommand::Run(run)) = command {
            let is_named = |body: &Bytes| memchr::memmem::find(body, ROOMS_KEY.as_bytes());
            return run.keys.iter().chain(&run.arguments).any(|word| word == ROOMS_KEY)
                || run.body.as_ref().and_then(is_named).is_some();
        }
        if let Command::Hash(timed @ HashCommand::Timed(_)) = command {
            return timed.named().0 == ROOMS_KEY;
        }
        matches!(
            command,
            Command::Hash(
                HashCommand::Get { key, .. }
                | HashCommand::GetEach { key, .. }
                | HashCommand::GetAll { key }
                | HashCommand::Values { key }
                | HashCommand::ValueLength { key, .. }
                | HashCommand::Scan { key, .. }
                | HashCommand::Random { key, .. }
            )
            | Command::Key(
                KeyCommand::Dump { key }
                | KeyCommand::Move { key, .. }
                | KeyCommand::Copy { from: key, .. }
                | KeyCommand::Rename { from: key, .. }
            ) if key == ROOMS_KEY
        )
    })
}

/// Returns the ids of the rooms whose listings the requests may set or remove.
pub(crate) fn written_rooms(requests: &[Request]) -> Vec<Bytes> {
    let mut rooms = Vec::new();
    for command in commands(requests) {
        if let Command::Hash(command) = command
            && let HashCommand::Set { key, .. }
            | HashCommand::SetIfAbsent { key, .. }
            | HashCommand::Delete { key, .. } = command
            && key == ROOMS_KEY
        {
            rooms.extend(command.named().1.into_iter().cloned());
        } else if let Command::Bound(BoundCommand::SetField { key, field, .. }) = command
            && key == ROOMS_KEY
        {
            rooms.push(field.clone());
        } else if let Command::Bound(BoundCommand::Exchange { key, fields }) = command
            && key == ROOMS_KEY
        {
            rooms.extend(fields.iter().map(|it| it.field.clone()));
        }
    }
    rooms
}
