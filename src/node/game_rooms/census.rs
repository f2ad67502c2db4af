//! Counts the rooms of the fleet and their players, for the metrics.
//!
//! It reads the local copy as it is. So it needs no leader, and recalls no deferred count, which
//! would make every join a write for as long as somebody scrapes. The price is that a count of
//! players can be 5 s old.

use std::borrow::Cow;

use quorate_base::ordered::OrdMap;
use quorate_base::task;
use quorate_cluster::Consensus;
use quorate_data::command::{HashCommand, Operation, Reply, Request};
use quorate_data::keyspace::Seen;
use serde::Deserialize;

use crate::node::{Node, overview};

/// Each type is a series of its own, so further ones are counted together under the empty name.
const TYPES_MAX: usize = 100;
const TYPE_CHARS_MAX: usize = 100;

/// The rooms of one type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) rooms: u64,
    /// Includes reserved seats.
    pub(crate) players: u64,
}

/// The counts by the type of room.
pub(crate) type Census = OrdMap<String, Count>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Listing<'a> {
    #[serde(borrow)]
    name: Cow<'a, str>,
    clients: u64,
}

/// Returns no counts on a light node, where each scrape would cost its gateway a pass over all rooms.
pub(crate) async fn take(node: &Node) -> Census {
    let consensus = node.consensus();
    let Some(_copy) = consensus.hold_copy() else { return Census::new() };
    let whole = |(database, key)| {
        Request::One(Operation::new(database, HashCommand::GetAll { key }.into()))
    };
    let requests: Vec<_> = overview::listings(node).into_iter().map(whole).collect();
    let mut seen = Seen { misses: None, is_overdue: false };
    let hashes = Consensus::complete(consensus.look(consensus.now(), &requests, &mut seen)).await;
    // Parsing the rooms of a large fleet would hold up consensus.
    task::spawn_blocking(move || count(&hashes)).await.unwrap_or_default()
}

fn count(hashes: &[Reply]) -> Census {
    let mut census = Census::new();
    for hash in hashes {
        let Reply::Map(words) = hash else { continue };
        for [_, row] in words.as_chunks().0 {
            let Reply::Bulk(row) = row else { continue };
            let listing: Listing<'_> = serde_json::from_slice(row).unwrap_or_default();
            let mut name: String = listing.name.chars().take(TYPE_CHARS_MAX).collect();
            if census.len() >= TYPES_MAX && !census.contains_key(&name) {
                name.clear();
            }
            let count = census.entry(name).or_default();
            count.rooms += 1;
            count.players = count.players.saturating_add(listing.clients);
        }
    }
    census
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(rows: impl IntoIterator<Item = String>) -> Reply {
        let pairs = rows.into_iter().flat_map(|row| ["id".to_owned(), row]);
        Reply::Map(pairs.map(|word| Reply::Bulk(word.into())).collect())
    }

    #[test]
    fn every_room_is_counted_in_a_bounded_number_of_types() {
        let row = |number: usize| format!(r#"{{"name":"type {number}","clients":2}}"#);
        let census = count(&[hash((0..150).map(row)), hash([row(0), "no row".to_owned()])]);
        assert_eq!(census.len(), TYPES_MAX + 1);
        assert_eq!(census.get("type 0"), Some(&Count { rooms: 2, players: 4 }));
        assert_eq!(census.get(""), Some(&Count { rooms: 51, players: 100 }));
    }
}
