//! Lists the rooms of Colyseus and of Rust games for the status page.
//!
//! Invariants: the response size is bounded; rooms of dead processes are omitted; unparsable rows
//! are counted. Source: `@colyseus/redis-driver` 0.14 to 0.18, whose hash `roomcaches` maps room
//! ids to JSON.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::{ColdSort, OrdMap};
use quorate_base::task;
use quorate_data::command::{HashCommand, Operation, Reply, Request};
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::value::RawValue;

use super::owners::{self, ElementOwner};
use super::process::{self, Process, ProcessState};
use super::remote;
use crate::node::{Error, Node};

const ROOMS_KEY: &[u8] = b"roomcaches";
/// The hash in which Rust games list their rooms, with rows of the same form.
pub(crate) const RUST_ROOMS_KEY: &[u8] = b"quorate:rooms";
/// The hash with one field per Colyseus process, even if the process has no rooms.
const PROCESSES_KEY: &[u8] = b"roomcount";
/// The hash in which `quorate/colyseus` records why a room cannot migrate.
const OBSTACLES_KEY: &[u8] = b"colyseus:unmovable";
/// The hash in which `quorate/colyseus` names each process' release of the game, by node id.
const RELEASES_KEY: &[u8] = b"colyseus:releases";
/// The hash in which `quorate/colyseus` records why a room is set aside.
const SET_ASIDE_KEY: &[u8] = b"colyseus:set-aside";

/// Maximum number of rooms, and of groups, per response.
const ROOMS_MAX: usize = 25;
const GROUPS_MAX: usize = 5_000;
/// Maximum number of hashes that are read for one name, in all databases and with any prefix.
const HASHES_MAX: usize = 64;
/// Reasons are truncated to this many characters.
const REASON_MAX: usize = 400;
/// Node ids and the names of releases are truncated to this many characters.
const RELEASE_MAX: usize = 64;

/// The fields of a `roomcaches` row that the page uses.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Row<'a> {
    #[serde(borrow, deserialize_with = "read_room_id")]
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
    /// Why a room of a Rust game cannot move.
    quorate_obstacle: Option<String>,
}

/// Reads a string, or a number as it is written.
fn read_room_id<'de, D: Deserializer<'de>>(input: D) -> Result<Cow<'de, str>, D::Error> {
    let json = <&RawValue>::deserialize(input)?.get();
    if json.parse::<f64>().is_ok() {
        return Ok(json.into());
    }
    let borrowed = serde_json::from_str::<&str>(json).map(Cow::from);
    borrowed.or_else(|_| serde_json::from_str(json).map(Cow::Owned)).map_err(de::Error::custom)
}

#[derive(Debug, PartialEq, Serialize)]
struct Room {
    id: String,
    name: String,
    clients: u64,
    max: Option<f64>,
    locked: bool,
    private: bool,
    /// The process name, or the Colyseus process id if the process embeds no node.
    process: String,
}

/// Totals for the rooms of one process or one room type.
#[derive(Debug, PartialEq, Serialize)]
struct Group {
    name: String,
    /// The id of the node, if this is a process that embeds one.
    node: Option<String>,
    rooms: u64,
    players: u64,
}

/// Rooms that cannot move for the same reason.
#[derive(Debug, PartialEq, Serialize)]
struct Obstacle {
    reason: String,
    rooms: u64,
    example: String,
}

/// A room that is not restored, because its code has brought a process down.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct SetAside {
    id: String,
    reason: String,
}

/// Totals over all rooms, and one page of matching rooms.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Rooms {
    /// Whether Colyseus uses this cluster, or it has rooms.
    is_game: bool,
    total: usize,
    players: u64,
    unreadable: usize,
    processes: Vec<Group>,
    kinds: Vec<Group>,
    /// Number of rooms that match the search.
    found: usize,
    from: usize,
    rooms: Vec<Room>,
    obstacles: Vec<Obstacle>,
    set_aside: Vec<SetAside>,
    /// The release of the game that each process runs, by node id.
    releases: BTreeMap<String, String>,
}

#[derive(Default)]
struct Owners {
    holders: OrdMap<Bytes, ElementOwner>,
    processes: OrdMap<NodeId, Process>,
}

impl Owners {
    fn read(node: &Node, listings: &[(u8, Bytes)]) -> Self {
        let mut holders = OrdMap::new();
        for (database, key) in listings {
            holders.extend(owners::of_elements(node.consensus(), *database, key));
        }
        Self { holders, processes: process::processes(node.members()) }
    }

    /// A row outlives its process until the session ends, which requires a leader.
    fn is_gone(&self, room: &[u8]) -> bool {
        let process = self.holders.get(room).and_then(|it| self.processes.get(&it.node));
        process.is_some_and(|it| {
            matches!(it.life, ProcessState::Left | ProcessState::Silent | ProcessState::Died)
        })
    }

    /// Returns the id and name of the node embedded in the room's process.
    fn node_of(&self, room: &[u8]) -> Option<(NodeId, Cow<'_, str>)> {
        let node = self.holders.get(room).filter(|it| !it.is_client)?.node;
        let name = self.processes.get(&node).map(|it| Cow::from(&it.name));
        Some((node, name.unwrap_or_else(|| node.to_string().into())))
    }
}

/// Returns Colyseus' hash `name`, and those of the games that have a database or a key prefix of
/// their own. These are recognised by their ending, and by being bound to a process.
fn hashes_named(node: &Node, name: &'static [u8]) -> Vec<(u8, Bytes)> {
    let mut keys = node.consensus().with_state(|it| it.bound_keys_ending_with(name, HASHES_MAX));
    keys.push((0, Bytes::from_static(name)));
    keys.cold_sort_by(Ord::cmp);
    keys.dedup();
    keys
}

/// Returns the hashes that list rooms, each with its database.
pub(crate) fn listings(node: &Node) -> Vec<(u8, Bytes)> {
    let mut keys = hashes_named(node, ROOMS_KEY);
    keys.push((0, Bytes::from_static(RUST_ROOMS_KEY)));
    keys
}

fn whole_hash(key: &'static [u8]) -> Request {
    whole_hash_in((0, Bytes::from_static(key)))
}

fn whole_hash_in((database, key): (u8, Bytes)) -> Request {
    Request::One(Operation::new(database, HashCommand::GetAll { key }.into()))
}

/// Returns up to [`ROOMS_MAX`] of the rooms that are set aside.
pub(super) async fn set_aside(node: &Node) -> Vec<SetAside> {
    let requests = [whole_hash(SET_ASIDE_KEY)];
    let mut replies = remote::read(node, &requests).await;
    let texts = replies.pop().map(hash_entries).unwrap_or_default();
    let mut rooms = Vec::new();
    for [id, reason] in texts.as_chunks().0.iter().take(ROOMS_MAX) {
        let id = truncated(id, REASON_MAX);
        rooms.push(SetAside { id, reason: truncated(reason, REASON_MAX) });
    }
    rooms
}

pub(super) async fn search(node: &Node, from: usize, query: String) -> Result<Rooms, Error> {
    let set_aside = set_aside(node).await;
    let listings = listings(node);
    let mut requests: Vec<_> = listings.iter().cloned().map(whole_hash_in).collect();
    requests.extend([OBSTACLES_KEY, RELEASES_KEY].map(whole_hash));
    requests.extend(hashes_named(node, PROCESSES_KEY).into_iter().map(whole_hash_in));
    let replies = remote::read(node, &requests).await;
    let mut owners = Owners::read(node, &listings);
    // Only a search needs the names of light nodes. Otherwise the browser fills them in.
    if !query.is_empty() && owners.processes.values().any(|process| process.pid.is_none()) {
        for (id, profile) in node.0.overview.profiles().await {
            if let Some(process) = id.parse().ok().and_then(|id| owners.processes.get_mut(&id)) {
                process.name = profile.name;
            }
        }
    }
    // Parsing the rooms of a large fleet would hold up consensus.
    let list = move || {
        let mut hashes = replies.into_iter().map(hash_entries);
        let rows: Vec<_> = hashes.by_ref().take(listings.len()).flatten().collect();
        let mut rooms = list_rooms(&rows, &owners, from, &query);
        rooms.obstacles.extend(obstacles(&hashes.next().unwrap_or_default()));
        rooms.set_aside = set_aside;
        rooms.releases = releases(&hashes.next().unwrap_or_default());
        rooms.is_game |= hashes.any(|processes| !processes.is_empty());
        rooms
    };
    task::spawn_blocking(list).await.map_err(|_| Error::Stopped)
}

fn truncated(text: &[u8], max: usize) -> String {
    String::from_utf8_lossy(text).chars().take(max).collect()
}

/// Returns the name of each node's release. `texts` alternates node ids and names.
fn releases(texts: &[Bytes]) -> BTreeMap<String, String> {
    let mut releases = BTreeMap::new();
    for [node, release] in texts.as_chunks().0.iter().take(GROUPS_MAX) {
        releases.insert(truncated(node, RELEASE_MAX), truncated(release, RELEASE_MAX));
    }
    releases
}

/// Returns the most frequent reasons. `texts` alternates room ids and reasons.
fn obstacles(texts: &[Bytes]) -> Vec<Obstacle> {
    let short = |text: &[u8]| truncated(text, REASON_MAX);
    let mut groups: OrdMap<&Bytes, (u64, &Bytes)> = OrdMap::new();
    for [id, reason] in texts.as_chunks().0 {
        let (rooms, _) = groups.entry(reason).or_insert((0, id));
        *rooms = rooms.saturating_add(1);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.cold_sort_by_key(|(_, (rooms, _))| Reverse(*rooms));
    groups
        .into_iter()
        .take(ROOMS_MAX)
        .map(|(reason, (rooms, id))| Obstacle { reason: short(reason), rooms, example: short(id) })
        .collect()
}

/// Flattens a hash reply into alternating fields and values.
fn hash_entries(reply: Reply) -> Vec<Bytes> {
    let Reply::Map(words) = reply else { return Vec::new() };
    let text = |word| if let Reply::Bulk(text) = word { Some(text) } else { None };
    words.into_iter().filter_map(text).collect()
}

/// Lists rooms by descending player count. `texts` alternates room ids and rows.
fn list_rooms(texts: &[Bytes], owners: &Owners, from: usize, query: &str) -> Rooms {
    let query = query.to_lowercase();
    let mut processes = Groups::new();
    let mut kinds = Groups::new();
    let mut total = 0usize;
    let mut players = 0u64;
    let mut unreadable = 0usize;
    let mut stuck = Vec::new();
    let mut matching: Vec<(Row<'_>, Cow<'_, str>)> = Vec::new();
    for [id, text] in texts.as_chunks().0 {
        if owners.is_gone(id) {
            continue;
        }
        total = total.saturating_add(1);
        let Ok(row) = serde_json::from_slice::<Row<'_>>(text) else {
            unreadable = unreadable.saturating_add(1);
            continue;
        };
        players = players.saturating_add(row.clients);
        if let Some(reason) = &row.quorate_obstacle {
            stuck.extend([id.clone(), Bytes::from(reason.clone())]);
        }
        let (node, name) = owners.node_of(id).unzip();
        let process = name.unwrap_or_else(|| row.process_id.clone());
        add(&mut processes, (node, process.clone()), row.clients);
        add(&mut kinds, (None, row.name.clone()), row.clients);
        let names = [&row.room_id, &row.name, &row.process_id, &process];
        if query.is_empty() || names.iter().any(|name| name.to_lowercase().contains(&query)) {
            matching.push((row, process));
        }
    }
    matching.cold_sort_by(|(a, _), (b, _)| (b.clients, &a.room_id).cmp(&(a.clients, &b.room_id)));
    let count = matching.len();
    let room = |(row, process): (Row<'_>, Cow<'_, str>)| Room {
        id: row.room_id.into_owned(),
        name: row.name.into_owned(),
        clients: row.clients,
        max: row.max_clients,
        locked: row.locked,
        private: row.private,
        process: process.into_owned(),
    };
    Rooms {
        is_game: !texts.is_empty(),
        total,
        players,
        unreadable,
        processes: largest(processes),
        kinds: largest(kinds),
        found: count,
        from,
        rooms: matching.into_iter().skip(from).take(ROOMS_MAX).map(room).collect(),
        obstacles: obstacles(&stuck),
        set_aside: Vec::new(),
        releases: BTreeMap::new(),
    }
}

/// Rooms and players, by node and name.
type Groups<'a> = OrdMap<(Option<NodeId>, Cow<'a, str>), (u64, u64)>;

fn add<'a>(groups: &mut Groups<'a>, key: (Option<NodeId>, Cow<'a, str>), clients: u64) {
    let (rooms, players) = groups.entry(key).or_default();
    (*rooms, *players) = (rooms.saturating_add(1), players.saturating_add(clients));
}

fn largest(groups: Groups<'_>) -> Vec<Group> {
    let groups = groups.into_iter().map(|((node, name), (rooms, players))| Group {
        name: name.into_owned(),
        node: node.map(|id| id.to_string()),
        rooms,
        players,
    });
    let mut groups: Vec<_> = groups.collect();
    groups.cold_sort_by_key(|group| Reverse((group.rooms, group.players)));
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
    fn rooms_that_cannot_move_are_grouped_by_their_reason() {
        let long = "a".repeat(1_000);
        let texts = ["r1", long.as_str(), "r2", "timer", "r3", "timer"];
        let groups = obstacles(&texts.map(|text| Bytes::from(text.to_owned())));
        assert_eq!(groups[0], Obstacle { reason: "timer".into(), rooms: 2, example: "r2".into() });
        assert_eq!((groups.len(), groups[1].reason.len()), (2, REASON_MAX));
    }

    #[test]
    fn the_names_of_releases_are_truncated() {
        let long = "a".repeat(1_000);
        let texts = ["n1", long.as_str(), "n2", "1.4.0"];
        let found = releases(&texts.map(|text| Bytes::from(text.to_owned())));
        assert_eq!((found["n1"].len(), found["n2"].as_str()), (RELEASE_MAX, "1.4.0"));
    }

    #[test]
    fn rooms_are_sorted_by_players_and_paginated() {
        let all = list_rooms(&rows(250), &Owners::default(), 0, "");
        assert_eq!((all.total, all.players, all.found, all.rooms.len()), (250, 31_125, 250, 25));
        assert_eq!((all.rooms[0].id.as_str(), all.rooms[0].clients), ("r249", 249));
        assert_eq!((all.processes.len(), all.kinds.len(), all.unreadable), (3, 2, 0));
        let last = list_rooms(&rows(250), &Owners::default(), 240, "");
        assert_eq!((last.rooms.len(), last.rooms[9].id.as_str()), (10, "r0"));
        assert!(list_rooms(&rows(250), &Owners::default(), usize::MAX, "").rooms.is_empty());
    }

    #[test]
    fn search_matches_names_and_omits_rooms_of_dead_processes() {
        let mut texts = rows(10);
        texts.extend([Bytes::from("x"), Bytes::from("no row")]);
        let mut owners = Owners::default();
        for (room, number, is_client, life) in [
            ("r7", 2, false, ProcessState::Running),
            ("r3", 2, true, ProcessState::Running),
            ("r1", 3, false, ProcessState::Died),
            ("r2", 4, false, ProcessState::Silent),
        ] {
            let node = NodeId::from_random(number);
            let name = format!("game-{number}");
            owners.holders.insert(Bytes::from(room), ElementOwner { node, is_client });
            owners.processes.insert(node, Process { name, pid: None, life });
        }
        let chats = list_rooms(&texts, &owners, 0, "CHAT");
        assert_eq!((chats.total, chats.players, chats.unreadable, chats.found), (9, 42, 1, 4));
        let processes: Vec<_> = chats.rooms.iter().map(|room| room.process.as_str()).collect();
        assert_eq!(processes, ["p0", "game-2", "p2", "p0"]);
    }

    #[test]
    fn a_room_with_a_numeric_id_is_listed() {
        let texts = ["7", r#"{"roomId":7}"#, "a\"", r#"{"roomId":"a\""}"#].map(Bytes::from);
        let all = list_rooms(&texts, &Owners::default(), 0, "");
        let ids: Vec<_> = all.rooms.iter().map(|room| room.id.as_str()).collect();
        assert_eq!((ids, all.unreadable), (vec!["7", "a\""], 0));
    }
}
