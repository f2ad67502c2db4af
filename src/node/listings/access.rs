//! Detects which requests read or write the listings, and which changes concern only `clients`.
//!
//! `node/game_rooms/deferred` keeps such changes out of the log while nobody reads them. If in doubt, a
//! request counts as a reader, which only costs log entries.

use bytes::Bytes;
use quorate_data::command::entry::Binding;
use quorate_data::command::function::FunctionCommand;
use quorate_data::command::{
    BoundCommand, ClusterCommand, Command, HashCommand, KeyCommand, Operation, Request,
    ScriptCommand, SortCommand,
};

use super::{ROOMS_KEY, Search};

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

/// Returns `true` if Lua source contains the key of the listings.
pub(crate) fn names_rooms(code: &Bytes) -> bool {
    memchr::memmem::find(code, ROOMS_KEY.as_bytes()).is_some()
}

/// Storing code counts too, because a later call by name shows nothing of it.
fn script_names_rooms(command: &ScriptCommand) -> bool {
    if let ScriptCommand::Run(run) = command {
        return run.keys.iter().chain(&run.arguments).any(|word| word == ROOMS_KEY)
            || run.body.as_ref().is_some_and(names_rooms);
    }
    if let ScriptCommand::Function(FunctionCommand::Restore { codes, .. }) = command {
        return codes.iter().any(names_rooms);
    }
    matches!(
        command,
        ScriptCommand::Load { body: code }
        | ScriptCommand::Function(FunctionCommand::Load { code, .. }) if names_rooms(code)
    )
}

/// Returns `true` if a pattern of `SORT`, `prefix*suffix->field`, could lead to a listing.
fn may_name_listing(pattern: &[u8]) -> bool {
    let prefix = pattern.split(|byte| *byte == b'*').next().unwrap_or_default();
    ROOMS_KEY.as_bytes().starts_with(prefix) && memchr::memmem::find(pattern, b"->").is_some()
}

/// Returns `true` if a request sets a listing without being a driver's, as `HSET` at a port does.
pub(crate) fn overwrites_listing(requests: &[Request]) -> bool {
    requests.iter().flat_map(Request::as_slice).any(|Operation { database, binding, command }| {
        matches!(command, Command::Hash(HashCommand::Set { key, .. }) if key == ROOMS_KEY)
            && *database == 0
            && *binding != Binding::Node
    })
}

/// Returns `true` if a request may return or copy the text of a listing, or prepares a later look at
/// it.
pub(crate) fn reads_counts(requests: &[Request]) -> bool {
    let mut operations = requests.iter().flat_map(Request::as_slice);
    operations.any(|Operation { database, command, .. }| {
        if let Command::Script(script) = command {
            return script_names_rooms(script);
        }
        if let Command::Cluster(ClusterCommand::Notify(1..)) = command {
            return true;
        }
        if *database != 0 {
            return false;
        }
        if let Command::Sort(SortCommand::Give { query } | SortCommand::Store { query, .. }) =
            command
        {
            return query.by.iter().chain(&query.gets).any(|pattern| may_name_listing(pattern));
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
