//! Reports the driver's calls to the node's monitors and counters.
//!
//! A change or a lookup of a listing appears as the nearest Redis command. A search has none, so it
//! appears as `quorate.search` with its conditions.

use bytes::Bytes;
use quorate_data::command::{BoundCommand, Command, HashCommand, KeyCommand, Request};

use super::cluster::ClusterDriver;
use crate::node::listings::Search;
use crate::node::traffic::{TimedBatch, counts};

impl ClusterDriver {
    pub(super) fn observe(&self, request: &Request) -> TimedBatch {
        let mut batch = self.node.traffic().begin();
        for operation in request.as_slice() {
            if let Some(words) = words_of(&operation.command) {
                batch.add(operation.database, &words);
            }
        }
        batch
    }

    pub(super) fn observe_lookup(&self, room_ids: &[Bytes]) -> TimedBatch {
        let mut batch = self.node.traffic().begin();
        batch.add(self.table.database, &words("hmget", &self.table.key, room_ids));
        batch
    }

    pub(super) fn observe_search(&self, search: &Search) -> TimedBatch {
        let traffic = self.node.traffic();
        let conditions = if traffic.is_watched() { search.conditions_text() } else { Vec::new() };
        let mut batch = traffic.begin();
        batch.add(self.table.database, &words(counts::SEARCH, &self.table.key, &conditions));
        batch
    }
}

fn words<'a>(
    name: &'static str,
    key: &Bytes,
    rest: impl IntoIterator<Item = &'a Bytes>,
) -> Vec<Bytes> {
    [name.into(), key.clone()].into_iter().chain(rest.into_iter().cloned()).collect()
}

/// Returns the words for each command that the driver makes.
#[expect(clippy::wildcard_enum_match_arm, reason = "the driver makes only these commands")]
fn words_of(command: &Command) -> Option<Vec<Bytes>> {
    Some(match command {
        Command::Hash(HashCommand::Get { key, field }) => words("hget", key, [field]),
        Command::Hash(HashCommand::GetEach { key, fields }) => words("hmget", key, fields),
        Command::Hash(HashCommand::Contains { key, field }) => words("hexists", key, [field]),
        Command::Hash(HashCommand::Delete { key, fields }) => words("hdel", key, fields),
        Command::Hash(HashCommand::SetIfAbsent { key, field, value }) => {
            words("hsetnx", key, [field, value])
        }
        Command::Bound(BoundCommand::SetField { key, field, value }) => {
            words("hset", key, [field, value])
        }
        // One exchange either replaces a single field, or removes all that it names.
        Command::Bound(BoundCommand::Exchange { key, fields }) => match &fields[..] {
            [only] if let Some(value) = &only.value => words("hset", key, [&only.field, value]),
            _ => words("hdel", key, fields.iter().map(|it| &it.field)),
        },
        Command::Key(KeyCommand::Delete { keys }) => words("del", keys.first()?, []),
        _ => return None,
    })
}
