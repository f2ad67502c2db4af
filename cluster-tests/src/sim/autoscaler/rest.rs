//! The end of a fleet's run: within 30 s all living nodes are one cluster, with all bound state and all keys.
//!
//! Owns the cases in which the default must wait, and the operator who ends such a wait. Invariant: a wait is allowed only by the true
//! fate of machines. `lost_majority = continue` allows none, and neither does a fleet that was only scaled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate::command::{Operation, Reply, Request};
use quorate::ids::{FormationId, NodeId};
use quorate::node::{Consistency, Status};

use super::players::{Mark, ROOMS};
use crate::check::history::Call;
use crate::sim::clients::perform::command;
use crate::sim::fault::Kind;
use crate::sim::invariants::Standing;
use crate::sim::settle::{says, unrest};
use crate::sim::world::World;

/// How long a fleet may take to be one cluster, once the name is right.
const REST_MAX: Duration = Duration::from_secs(30);
/// How long keys may take to be carried over after that.
const CARRY_MAX: Duration = Duration::from_secs(10);
/// For how long a node may be the only one that has keys which it carries over.
const HANDED_ON: Duration = Duration::from_secs(1);
/// A link notices within this time that it is broken.
const CALM: Duration = Duration::from_millis(1_600);

/// Why the default must wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wait {
    /// The majority is gone, and so is the machine of a voter. Nothing proves that voter dead.
    VoterUnproven,
    /// The majority is proven dead, but the machine of a node with a session is gone.
    SessionUnproven,
    /// The majority has gone to another cluster, which waits itself.
    MajorityLeft,
}

/// Waits until the fleet is one cluster. Where it must wait, an operator recovers it.
pub(in crate::sim) fn wait_for_one_cluster(world: &mut World) {
    // The last machines start now, and the name shows them later.
    world.run_until(world.now + Duration::from_millis(300), |_| false);
    let begun = world.now.max(world.fleet.dns.settled);
    if !comes_to_rest(world, begun) {
        let Some((wait, best)) = must_wait(world) else { return find_unrest(world) };
        world.count(&format!("waits: {wait:?}"));
        let reason = world.hosts[best].status().and_then(|status| status.node.reason);
        if !reason.as_ref().is_some_and(|reason| reason.contains("quorate recover")) {
            world.find(format!("n{best} waits, and names no remedy: {reason:?}"));
        }
        world.note(format!("the fleet must wait ({wait:?}); an operator recovers n{best}"));
        world.hosts[best].spawn(|node| async move { drop(node.recover().await) });
        if !comes_to_rest(world, world.now) {
            return find_unrest(world);
        }
    }
    if was_only_scaled(world) && !world.fleet.watch.was_always_one() {
        world.find("the fleet was only scaled, and has split or lost writes");
    }
    find_lost_keys(world);
    wait_for_calm(world);
}

/// Waits until the votes and the lead have stopped moving, and each link that a cut has broken is dialled again. A write may be slow
/// during a hand-over, and a broken link loses messages and says so. The last checks allow neither.
fn wait_for_calm(world: &mut World) {
    let is_idle = |(_, status): &(usize, Status)| {
        status.manager.as_ref().is_none_or(|manager| manager.decision.starts_with("nothing"))
    };
    let mut since = world.now;
    let is_calm = |world: &mut World| {
        if !world.is_at(Duration::from_millis(200)) {
            return false;
        }
        if unrest(world).is_some() || !world.statuses().iter().all(is_idle) {
            since = world.now;
        }
        world.now >= since + CALM
    };
    if world.findings().is_empty() && !world.run_until(world.now + REST_MAX, is_calm) {
        let says = says(world);
        world.find(format!("the votes still move after {REST_MAX:?}: {says}"));
    }
}

fn comes_to_rest(world: &mut World, begun: Duration) -> bool {
    let is_done =
        |world: &mut World| world.is_at(Duration::from_millis(200)) && why_not(world).is_none();
    let is_at_rest = world.run_until(begun + REST_MAX, is_done);
    if is_at_rest {
        world.note(format!("one cluster after {:?}", world.now.saturating_sub(begun)));
    }
    is_at_rest
}

fn find_unrest(world: &mut World) {
    let (why, says) = (why_not(world).unwrap_or_default(), says(world));
    world.find(format!("not one cluster within {REST_MAX:?}: {why}; {says}"));
}

/// Why the fleet is not one cluster with the rooms of its living processes; none if it is.
fn why_not(world: &World) -> Option<String> {
    unrest(world).or_else(|| {
        let nodes = world.hosts.iter().filter_map(|host| Some((host.number, host.node()?)));
        let mut living: Vec<_> = nodes.clone().map(|(_, node)| node.id().to_string()).collect();
        living.sort();
        nodes.into_iter().find_map(|(number, node)| {
            let mut owners: Vec<_> =
                node.owners_of_elements(0, ROOMS.as_bytes()).into_values().collect();
            owners.sort();
            (owners != living).then(|| format!("n{number} has the rooms of {owners:?}"))
        })
    })
}

fn was_only_scaled(world: &World) -> bool {
    let gentle = [Kind::ScaleUp, Kind::ScaleDown].map(|kind| kind.to_string());
    world.installed.keys().all(|kind| gentle.contains(kind))
}

/// Tells why no cluster of the living nodes can go on, and which host an operator would recover.
fn must_wait(world: &World) -> Option<(Wait, usize)> {
    if world.plan().continues || was_only_scaled(world) {
        return None;
    }
    let mut clusters: BTreeMap<FormationId, Vec<(usize, NodeId, Standing<'_>)>> = BTreeMap::new();
    for host in &world.hosts {
        let Some(node) = host.node().map(quorate::Node::id) else { continue };
        if let Some(standing) = world.invariants.standing(node) {
            clusters.entry(standing.formation).or_default().push((host.number, node, standing));
        }
    }
    let waits = clusters.values().map(|members| {
        let (number, _, best) = members.iter().max_by_key(|(.., standing)| standing.last)?;
        let here = members.iter().map(|(_, node, _)| *node).collect();
        Some((wait_of(world, best, &here)?, *number))
    });
    let waits: Vec<_> = waits.collect::<Option<_>>()?;
    waits.into_iter().min().filter(|(wait, _)| *wait != Wait::MajorityLeft)
}

/// Why a cluster must wait, by its longest log. `here` are its living nodes.
fn wait_of(world: &World, best: &Standing<'_>, here: &BTreeSet<NodeId>) -> Option<Wait> {
    // A machine that is on has a process at each port, which proves the end of those before it.
    let is_unproven = |node: &NodeId| {
        let Some(life) = world.fleet.watch.lives.get(node) else { return false };
        let machine = &world.fleet.machines[life.machine];
        !machine.is_on || machine.generation != life.generation
    };
    let has_left = |node: &NodeId| {
        !here.contains(node) && world.seats.iter().any(|seat| seat.id == Some(*node))
    };
    let is_there = |set: &BTreeSet<NodeId>| set.intersection(here).count() > set.len() / 2;
    let mut voters = best.voters.iter().flatten();
    if best.voters.iter().all(is_there) {
        None
    } else if voters.clone().any(is_unproven) {
        Some(Wait::VoterUnproven)
    } else if best.sessions.iter().any(is_unproven) {
        Some(Wait::SessionUnproven)
    } else {
        voters.any(has_left).then_some(Wait::MajorityLeft)
    }
}

/// Finds keys that are gone though their writer lives. No other process wrote them, so they cannot conflict.
fn find_lost_keys(world: &mut World) {
    let mut marks = world.fleet.marks.lock().clone();
    marks.retain(|mark| must_be_there(world, mark));
    let until = world.now + CARRY_MAX;
    let Some(number) = world.hosts.iter().position(|host| host.is_alive()) else { return };
    while !marks.is_empty() && world.now < until {
        let reads = marks.iter().filter_map(|mark| command(&mark.key, &Call::Read));
        let reads: Vec<_> = reads.map(|read| Request::One(Operation::new(0, read))).collect();
        let replies = Arc::new(OnceLock::new());
        let told = Arc::clone(&replies);
        world.hosts[number].spawn(move |node| async move {
            let read = node.read(&reads, Consistency::Local).await.unwrap_or_default();
            told.get_or_init(|| read);
        });
        world.run_until(world.now + Duration::from_millis(200), |_| false);
        let mut replies = replies.get().into_iter().flatten();
        marks.retain(|_| !matches!(replies.next(), Some(Reply::Bulk(_))));
    }
    if let Some(Mark { key, at, .. }) = marks.first() {
        let count = marks.len();
        world.find(format!("{count} keys of living processes are lost, such as {key} of {at:?}"));
    }
}

/// A key may be lost with its writer. It may also be lost when a process ends after its writer has gone to another history, because
/// that process may have been the one that carried it.
fn must_be_there(world: &World, mark: &Mark) -> bool {
    let watch = &world.fleet.watch;
    let is_alive = |node: &NodeId| world.seats.iter().any(|seat| seat.id == Some(*node));
    let moved = watch.moves.iter().find(|(node, at)| *node == mark.writer && *at > mark.at);
    let ends = watch.lives.iter().filter(|(node, _)| !is_alive(node)).map(|(_, life)| life.seen);
    let is_excused = moved.zip(ends.max()).is_some_and(|((_, at), end)| end + HANDED_ON > *at);
    is_alive(&mark.writer) && !is_excused
}
