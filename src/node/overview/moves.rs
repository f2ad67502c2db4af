//! Condenses the moves of game rooms and other claimed work between processes into lines for the
//! status page, such as "6 rooms moved from a to b".

use quorate_base::ordered::{ColdSort, OrdSet};
use serde::{Deserialize, Serialize};

use super::history::{Entry, Kind};

/// The claim prefix for rooms. Must match `PREFIX` in `bindings/node/lib/colyseus/save/format.cjs`.
pub(crate) const ROOM_PREFIX: &str = "room:";

/// Moves from one process form a single event if they are at most this far apart.
const SERIES_GAP_MS: u64 = 10_000;
const LISTED_OWNERS_MAX: usize = 2;

/// A batch of claims that one node took over from another. Rooms are batched separately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Move {
    pub(super) at_ms: u64,
    /// The id of the former owner.
    pub(super) node: String,
    /// The names of the former owner and the new one.
    pub(super) from: String,
    pub(super) to: String,
    /// The name of the first claim.
    pub(super) first: String,
    pub(super) count: u64,
}

impl Move {
    fn source(&self) -> (&str, bool) {
        (&self.node, self.first.starts_with(ROOM_PREFIX))
    }
}

/// Returns one event for each series of moves from one process.
pub(super) fn summarize(mut moves: Vec<Move>) -> Vec<Entry> {
    moves
        .cold_sort_by(|a, b| (a.source(), a.at_ms, &a.first).cmp(&(b.source(), b.at_ms, &b.first)));
    // A light node may have sent the same move to two gateways.
    moves.dedup();
    let series = moves
        .chunk_by(|a, b| a.source() == b.source() && b.at_ms.abs_diff(a.at_ms) <= SERIES_GAP_MS);
    series.filter_map(series_entry).collect()
}

fn series_entry(series: &[Move]) -> Option<Entry> {
    let Move { at_ms, node, from, first, .. } = series.last()?;
    let count = series.iter().fold(0u64, |sum, it| sum.saturating_add(it.count));
    let room = first.strip_prefix(ROOM_PREFIX);
    let subject = match (room, count) {
        (Some(id), 1) => format!("room {id}"),
        (Some(_), _) => format!("{count} rooms"),
        (None, 1) => format!("claim {first}"),
        (None, _) => format!("{count} claims"),
    };
    let owners = Vec::from_iter(series.iter().map(|it| it.to.as_str()).collect::<OrdSet<_>>());
    let to = match owners.len() {
        ..=LISTED_OWNERS_MAX => owners.join(" and "),
        many => format!("{many} processes"),
    };
    let text = format!("{subject} moved from {from} to {to}");
    let entry = Entry::new(*at_ms, Kind::Moved, format!("moved {node} {at_ms} {first}"), text);
    Some(Entry { node: Some(node.clone()), rooms: room.map(|_| count), ..entry })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_from_one_process_make_one_line_for_rooms_and_one_for_other_claims() {
        let moved = |at_ms, from: &str, to: &str, first: &str, count| {
            let node = from.to_owned();
            let from = from.to_owned();
            Move { at_ms, node, from, to: to.to_owned(), first: first.to_owned(), count }
        };
        let lines = summarize(vec![
            moved(1_000, "a", "b", "room:1", 2),
            moved(1_200, "a", "b", "cron", 1),
            moved(6_000, "a", "b", "room:5", 2),
            moved(1_500, "a", "c", "room:3", 2),
            moved(90_000, "a", "c", "room:9", 1),
            moved(2_000, "b", "c", "room:1", 1),
            moved(2_000, "b", "d", "room:2", 1),
            moved(2_000, "b", "e", "room:3", 1),
        ]);
        let lines: Vec<_> = lines.iter().map(|it| (it.happening.text.as_str(), it.rooms)).collect();
        let expected = [
            ("claim cron moved from a to b", None),
            ("6 rooms moved from a to b and c", Some(6)),
            ("room 9 moved from a to c", Some(1)),
            ("3 rooms moved from b to 3 processes", Some(3)),
        ];
        assert_eq!(lines, expected);
    }
}
