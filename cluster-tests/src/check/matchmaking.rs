//! Checks what the players and the lobbies of a Colyseus game saw.
//!
//! At no time may a room be overfilled or listed twice. During a fault, the rooms of a process that
//! is cut off leave the listing and joins may fail, so the other rules hold only in calm periods:
//! every join succeeds, every room with a player is listed, and no room of a dead process is.

use std::collections::{BTreeMap, BTreeSet};

use super::rules::nanos;
use super::run::{Run, Workload};
use super::verdict::Verdict;
use crate::check::history::{Answer, Call, Line, Nanos, Operation, ProcessEvent};

const NAME: &str = "matchmaking";

/// A player's stay in a room.
struct Seat<'a> {
    room: u64,
    join: &'a Operation,
    /// When the player began to leave, or lost its connection.
    left: Nanos,
    /// When the room's process was killed.
    killed: Nanos,
}

pub(super) fn check(run: &Run<'_>, verdict: &mut Verdict) {
    for (key, (workload, operations)) in &run.keys {
        if *workload != Workload::Matchmaking {
            continue;
        }
        verdict.count(NAME, operations.len());
        let mut report = |text: &str, evidence: &[&Operation]| {
            let lines = evidence.iter().map(|it| Line::Operation((*it).clone())).collect();
            verdict.report(NAME, *key, text, lines);
        };
        let seats = seats(run, operations);
        let mut has_calm_join = false;
        for operation in operations.iter().filter(|it| it.call != Call::Leave) {
            let deadline = operation.invoked + nanos(run.rules.join_within_ms);
            let is_calm = run.is_calm(operation.invoked, operation.returned.min(deadline));
            has_calm_join |= is_calm && operation.call == Call::Join;
            if is_calm && (!operation.is_ok() || operation.returned > deadline) {
                report(
                    "shut out: a request failed or hung after the faults had ended",
                    &[operation],
                );
            }
            match operation.answer() {
                Some(Answer::Seat { players, seats, .. }) if players > seats => {
                    report("overfilled: a room had more players than seats", &[operation]);
                }
                Some(Answer::Values(rooms)) => {
                    let listed: BTreeSet<u64> = rooms.iter().copied().collect();
                    if listed.len() < rooms.len() {
                        report("listed twice: a listing repeats a room", &[operation]);
                    }
                    if is_calm {
                        check_listing(operation, &listed, &seats, &mut report);
                    }
                }
                _ => {}
            }
        }
        if !has_calm_join {
            verdict.mark_undecided(format!("{NAME}: {key}: no player came in a calm period"));
        }
    }
}

/// Reports the first room that is missing from a listing, and the first that should be gone.
fn check_listing(
    listing: &Operation,
    listed: &BTreeSet<u64>,
    seats: &[Seat<'_>],
    report: &mut impl FnMut(&str, &[&Operation]),
) {
    let is_occupied = |seat: &&Seat<'_>| {
        seat.join.returned < listing.invoked && listing.returned < seat.left.min(seat.killed)
    };
    if let Some(seat) = seats.iter().filter(is_occupied).find(|seat| !listed.contains(&seat.room)) {
        report("lost: a room with a player is missing from a listing", &[seat.join, listing]);
    }
    let is_dead = |seat: &&Seat<'_>| seat.killed < listing.invoked;
    if let Some(seat) = seats.iter().filter(is_dead).find(|seat| listed.contains(&seat.room)) {
        report("left behind: a room of a dead process is still listed", &[seat.join, listing]);
    }
}

fn seats<'a>(run: &Run<'_>, operations: &[&'a Operation]) -> Vec<Seat<'a>> {
    let leaves = operations.iter().filter(|it| it.call == Call::Leave);
    let left: BTreeMap<u32, Nanos> = leaves.map(|it| (it.client, it.invoked)).collect();
    let seat = |join: &&'a Operation| {
        let Answer::Seat { room, host, .. } = join.answer()? else { return None };
        let kill = run.processes.iter().find(|(at, node, event)| {
            *at > join.returned && node == host && *event == ProcessEvent::Killed
        });
        let killed = kill.map_or(Nanos::MAX, |(at, ..)| *at);
        let left = left.get(&join.client).copied().unwrap_or(Nanos::MAX);
        Some(Seat { room: *room, join, left, killed })
    };
    operations.iter().filter_map(seat).collect()
}
