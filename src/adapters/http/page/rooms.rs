//! The rooms of a Colyseus fleet, as their processes list them.
//!
//! Owns what the page shows of a row. Does not know the driver that writes the rows. Invariant: however many rooms there are, so many
//! go out at once; a row that cannot be read is counted.
//! Source: `@colyseus/redis-driver` 0.14 to 0.18: a hash `roomcaches` from room to JSON text.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, State};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{HashCommand, Operation, Reply, Request};
use crate::node::{Consistency, Node};

/// The hash that has the rows.
pub(super) const KEY: &[u8] = b"roomcaches";

/// How many rooms go out at once, and how many processes and kinds of rooms.
const ROOMS_MAX: usize = 25;
const GROUPS_MAX: usize = 200;

/// What is read of a row.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Row<'a> {
    #[serde(borrow)]
    room_id: Cow<'a, str>,
    #[serde(borrow, default)]
    name: Cow<'a, str>,
    #[serde(borrow, default)]
    process_id: Cow<'a, str>,
    #[serde(default)]
    clients: u64,
    /// `null` where there is no limit.
    #[serde(default)]
    max_clients: Option<f64>,
    #[serde(default)]
    locked: bool,
    #[serde(default)]
    private: bool,
}

/// A room as the page shows it.
#[derive(Debug, PartialEq, Serialize)]
struct Room {
    id: String,
    name: String,
    clients: u64,
    max: Option<f64>,
    locked: bool,
    private: bool,
    /// The node whose end takes the room off the list, or what the row says if it stays.
    process: String,
}

/// Rooms that have something in common.
#[derive(Debug, Default, PartialEq, Serialize)]
struct Group {
    name: String,
    rooms: u64,
    players: u64,
}

/// All rooms at one glance, and some of them.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Rooms {
    total: usize,
    players: u64,
    unreadable: usize,
    processes: Vec<Group>,
    kinds: Vec<Group>,
    /// How many have the text that was looked for.
    found: usize,
    from: usize,
    rooms: Vec<Room>,
}

pub(super) async fn all(state: State<Node>, Path(from): Path<usize>) -> Json<Rooms> {
    found(state, Path((from, String::new()))).await
}

pub(super) async fn found(
    State(node): State<Node>,
    Path((from, find)): Path<(usize, String)>,
) -> Json<Rooms> {
    let command = HashCommand::GetAll { key: Bytes::from_static(KEY) };
    let request = Request::One(Operation::new(0, command.into()));
    let reply = node.read(&[request], Consistency::Local).await.unwrap_or_default().pop();
    let Some(Reply::Map(words)) = reply else {
        return Json(listed(&[], &BTreeMap::new(), from, ""));
    };
    let texts: Vec<Bytes> = words
        .into_iter()
        .filter_map(|word| if let Reply::Bulk(text) = word { Some(text) } else { None })
        .collect();
    Json(listed(&texts, &node.owners_of_elements(0, KEY), from, &find))
}

/// Lays the rows out, those with most players first. `texts` has rooms and rows in turn, `owners` the nodes that rooms go with.
fn listed(texts: &[Bytes], owners: &BTreeMap<Bytes, String>, from: usize, find: &str) -> Rooms {
    let find = find.to_lowercase();
    let (mut processes, mut kinds) = (BTreeMap::new(), BTreeMap::new());
    let (mut players, mut unreadable) = (0u64, 0usize);
    let mut found: Vec<(Row<'_>, &str)> = Vec::new();
    for pair in texts.chunks_exact(2) {
        let [id, text] = pair else { continue };
        let Ok(row) = serde_json::from_slice::<Row<'_>>(text) else {
            unreadable = unreadable.saturating_add(1);
            continue;
        };
        players = players.saturating_add(row.clients);
        let owner = owners.get(id).map(String::as_str);
        add(&mut processes, owner.unwrap_or(&row.process_id), row.clients);
        add(&mut kinds, &row.name, row.clients);
        let names = [&*row.room_id, &*row.name, &*row.process_id, owner.unwrap_or_default()];
        if find.is_empty() || names.iter().any(|name| name.to_lowercase().contains(&find)) {
            found.push((row, owner.unwrap_or_default()));
        }
    }
    found.sort_by(|(a, _), (b, _)| (b.clients, &a.room_id).cmp(&(a.clients, &b.room_id)));
    let count = found.len();
    let room = |(row, owner): (Row<'_>, &str)| Room {
        id: row.room_id.into_owned(),
        name: row.name.into_owned(),
        clients: row.clients,
        max: row.max_clients,
        locked: row.locked,
        private: row.private,
        process: if owner.is_empty() { row.process_id.into_owned() } else { owner.to_owned() },
    };
    Rooms {
        total: texts.len() / 2,
        players,
        unreadable,
        processes: largest(processes),
        kinds: largest(kinds),
        found: count,
        from,
        rooms: found.into_iter().skip(from).take(ROOMS_MAX).map(room).collect(),
    }
}

fn add(groups: &mut BTreeMap<String, Group>, name: &str, players: u64) {
    if !groups.contains_key(name) {
        groups.insert(name.to_owned(), Group { name: name.to_owned(), ..Group::default() });
    }
    if let Some(group) = groups.get_mut(name) {
        group.rooms = group.rooms.saturating_add(1);
        group.players = group.players.saturating_add(players);
    }
}

fn largest(groups: BTreeMap<String, Group>) -> Vec<Group> {
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| Reverse((group.rooms, group.players)));
    groups.truncate(GROUPS_MAX);
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(count: u64) -> Vec<Bytes> {
        let row = |n: u64| {
            let name = if n.is_multiple_of(2) { "chess" } else { "chat" };
            let text = format!(
                r#"{{"clients":{n},"maxClients":null,"metadata":{{"a":"\\ud83d"}},"name":"{name}","processId":"p{}","roomId":"r{n}","unknown":[1]}}"#,
                n % 3
            );
            [Bytes::from(format!("r{n}")), Bytes::from(text)]
        };
        (0..count).flat_map(row).collect()
    }

    #[test]
    fn fullest_rooms_come_first_and_a_page_at_once() {
        let all = listed(&rows(250), &BTreeMap::new(), 0, "");
        assert_eq!((all.total, all.players, all.found, all.rooms.len()), (250, 31_125, 250, 25));
        assert_eq!((all.rooms[0].id.as_str(), all.rooms[0].clients), ("r249", 249));
        assert_eq!((all.processes.len(), all.kinds.len(), all.unreadable), (3, 2, 0));
        let last = listed(&rows(250), &BTreeMap::new(), 240, "");
        assert_eq!((last.rooms.len(), last.rooms[9].id.as_str()), (10, "r0"));
        assert!(listed(&rows(250), &BTreeMap::new(), usize::MAX, "").rooms.is_empty());
    }

    #[test]
    fn rooms_are_found_by_their_names_and_shown_with_the_node_that_they_go_with() {
        let mut texts = rows(10);
        texts.extend([Bytes::from("x"), Bytes::from("no row")]);
        let owners = BTreeMap::from([(Bytes::from("r7"), "game-2".to_owned())]);
        let chats = listed(&texts, &owners, 0, "CHAT");
        assert_eq!((chats.total, chats.unreadable, chats.found), (11, 1, 5));
        let processes: Vec<_> = chats.rooms.iter().map(|room| room.process.as_str()).collect();
        assert_eq!(processes, ["p0", "game-2", "p2", "p0", "p1"]);
    }
}
