//! Checks that all live nodes of a fleet converge to one cluster within 30 s, with all their data.
//!
//! Waiting for an operator is allowed only if the machine failures justify it: never with
//! `lost_majority = continue`, and never if the fleet was only scaled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate::ids::{FormationId, NodeId};
use quorate::node::status::State;
use quorate::node::{Consistency, Status};
use quorate_cluster::CopyMode;
use quorate_data::command::{Operation, Reply, Request};

use super::players::{Marker, ROOMS};
use crate::check::history::Call;
use crate::sim::clients::perform::command;
use crate::sim::fault::Kind;
use crate::sim::invariants::NodeState;
use crate::sim::settle::{describe_nodes, unsettled_reason};
use crate::sim::world::World;

/// Timeout for forming one cluster, once DNS is up to date.
const MERGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for keys to be carried over after the merge.
const CARRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may hold the only copy of the keys that it carries over.
const SOLE_COPY_WINDOW: Duration = Duration::from_secs(1);
/// Long enough for a broken link to be detected.
const STABLE_PERIOD: Duration = Duration::from_millis(1_600);

/// Why a cluster with default settings must wait for an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WaitReason {
    /// The majority is lost, and a voter cannot be proven dead because its machine is gone.
    VoterUnproven,
    /// The majority is proven dead, but the machine of a node with a session is gone.
    SessionUnproven,
    /// Only light nodes are left, and a replica cannot be proven dead because its machine is gone.
    ReplicaUnproven,
    /// The majority has moved to another cluster, which is also waiting.
    MajorityLeft,
    /// The cluster began empty, and the one with the fleet's state is waiting.
    Outranked,
}

/// Waits until the fleet is one cluster, running `recover` if the fleet is right to wait.
pub(in crate::sim) fn wait_for_one_cluster(world: &mut World) {
    // Let the last machines start, so that their DNS changes are scheduled.
    world.run_until(world.now + Duration::from_millis(300), |_| false);
    let start = world.now.max(world.fleet.dns.settled_at);
    if !await_converged(world, start) {
        let Some((wait, best)) = must_wait(world) else { return report_divergence(world) };
        world.count(&format!("waits: {wait:?}"));
        let reason = world.hosts[best].status().and_then(|status| status.node.reason);
        if !reason.as_ref().is_some_and(|reason| reason.contains("quorate recover")) {
            world.report(format!("n{best} waits, and names no remedy: {reason:?}"));
        }
        world.log(format!("the fleet must wait ({wait:?}); an operator recovers n{best}"));
        world.hosts[best].spawn(|node| async move { drop(node.recover().await) });
        if !await_converged(world, world.now) {
            return report_divergence(world);
        }
    }
    if was_only_scaled(world) && !world.fleet.monitor.never_split() {
        world.report("the fleet was only scaled, and has split or lost writes");
    }
    check_markers(world);
    await_stable(world);
}

/// Waits until voters and leader are stable and broken links have reconnected. The final checks
/// tolerate neither slow writes during a handover nor message loss.
fn await_stable(world: &mut World) {
    let is_idle = |(_, status): &(usize, Status)| {
        status.manager.as_ref().is_none_or(|manager| manager.decision.starts_with("nothing"))
    };
    let mut since = world.now;
    let is_stable = |world: &mut World| {
        if !world.is_tick_of(Duration::from_millis(200)) {
            return false;
        }
        if unsettled_reason(world).is_some() || !world.statuses().iter().all(is_idle) {
            since = world.now;
        }
        world.now >= since + STABLE_PERIOD
    };
    if world.findings().is_empty() && !world.run_until(world.now + MERGE_TIMEOUT, is_stable) {
        let nodes = describe_nodes(world);
        world.report(format!("the votes still move after {MERGE_TIMEOUT:?}: {nodes}"));
    }
}

fn await_converged(world: &mut World, start: Duration) -> bool {
    let is_done = |world: &mut World| {
        world.is_tick_of(Duration::from_millis(200)) && divergence(world).is_none()
    };
    let has_converged = world.run_until(start + MERGE_TIMEOUT, is_done);
    if has_converged {
        world.log(format!("one cluster after {:?}", world.now.saturating_sub(start)));
    }
    has_converged
}

fn report_divergence(world: &mut World) {
    let (reason, nodes) = (divergence(world).unwrap_or_default(), describe_nodes(world));
    world.report(format!("not one cluster within {MERGE_TIMEOUT:?}: {reason}; {nodes}"));
}

/// Returns `None` if the fleet is one cluster that holds exactly its live processes' rooms.
fn divergence(world: &World) -> Option<String> {
    unsettled_reason(world).or_else(|| {
        let nodes = world.hosts.iter().filter_map(|host| Some((host.number, host.node()?)));
        let mut living: Vec<_> = nodes.clone().map(|(_, node)| node.id().to_string()).collect();
        living.sort();
        nodes.filter(|(_, node)| node.has_copy()).find_map(|(number, node)| {
            let mut owners: Vec<_> =
                node.owners_of_elements(0, ROOMS.as_bytes()).into_values().collect();
            owners.sort();
            (owners != living).then(|| format!("n{number} has the rooms of {owners:?}"))
        })
    })
}

fn was_only_scaled(world: &World) -> bool {
    let scaling = [Kind::ScaleUp, Kind::ScaleDown].map(|kind| kind.to_string());
    world.installed.keys().all(|kind| scaling.contains(kind))
}

/// If every cluster must wait, returns why, and the host that an operator would recover.
fn must_wait(world: &World) -> Option<(WaitReason, usize)> {
    if world.plan().continues || was_only_scaled(world) {
        return None;
    }
    let mut clusters: BTreeMap<FormationId, Vec<(usize, NodeId, NodeState<'_>)>> = BTreeMap::new();
    for host in &world.hosts {
        let Some(node) = host.node().map(quorate::Node::id) else { continue };
        if let Some(state) = world.invariants.node_state(node) {
            clusters.entry(state.formation).or_default().push((host.number, node, state));
        }
    }
    // A node between two formations counts only if it has the last copy of its lineage.
    let lineages: BTreeSet<_> = clusters.keys().map(|it| it.lineage).collect();
    for host in world.hosts.iter().filter(|host| host.has_copy()) {
        let Some(node) = host.node().map(quorate::Node::id) else { continue };
        let state = world.invariants.state_before_move(node);
        if let Some(state) = state.filter(|it| !lineages.contains(&it.formation.lineage)) {
            clusters.entry(state.formation).or_default().push((host.number, node, state));
        }
    }
    if clusters.is_empty() && world.setup.light.is_some() {
        let mut processes = world.fleet.monitor.processes.keys();
        processes
            .find(|it| world.invariants.node_state(**it).is_some() && is_unproven(world, it))?;
        let host = world.hosts.iter().find(|it| it.is_alive() && it.copy != CopyMode::Never)?;
        return Some((WaitReason::ReplicaUnproven, host.number));
    }
    let waits = clusters.iter().map(|(formation, members)| {
        let (number, _, best) = members.iter().max_by_key(|(.., state)| state.last)?;
        let live = members.iter().map(|(_, node, _)| *node).collect();
        let has_elder =
            |it: &FormationId| it.lineage != formation.lineage && it.outranks(*formation);
        let is_outranked = clusters.keys().any(has_elder) && stands_back(world, *formation);
        let wait =
            wait_reason(world, best, &live).or(is_outranked.then_some(WaitReason::Outranked));
        Some((wait?, *number))
    });
    let waits: Vec<_> = waits.collect::<Option<_>>()?;
    waits.into_iter().min().filter(|(wait, _)| *wait < WaitReason::MajorityLeft)
}

/// Returns `true` if all nodes of `formation` have halted because it began empty.
fn stands_back(world: &World, formation: FormationId) -> bool {
    let (name, statuses) = (Some(formation.to_string()), world.statuses());
    statuses.iter().filter(|(_, it)| it.cluster.formation == name).all(|(_, it)| {
        it.node.state == State::Halted
            && it.node.reason.as_ref().is_some_and(|it| it.contains("began empty"))
    })
}

/// Returns `true` if the node's machine is gone. A running machine has a process on each port,
/// which proves its predecessors dead.
fn is_unproven(world: &World, node: &NodeId) -> bool {
    let Some(process) = world.fleet.monitor.processes.get(node) else { return false };
    let machine = &world.fleet.machines[process.machine];
    !machine.is_on || machine.generation != process.generation
}

/// Returns why a cluster must wait, judging by `best`, its node with the longest log.
fn wait_reason(world: &World, best: &NodeState<'_>, live: &BTreeSet<NodeId>) -> Option<WaitReason> {
    let is_unproven = |node: &NodeId| is_unproven(world, node);
    let has_left = |node: &NodeId| {
        !live.contains(node) && world.states.iter().any(|state| state.id == Some(*node))
    };
    let has_majority = |set: &BTreeSet<NodeId>| set.intersection(live).count() > set.len() / 2;
    let mut voters = best.voters.iter().flatten();
    if best.voters.iter().all(has_majority) {
        None
    } else if voters.clone().any(is_unproven) {
        Some(WaitReason::VoterUnproven)
    } else if best.sessions.iter().any(is_unproven) {
        Some(WaitReason::SessionUnproven)
    } else {
        voters.any(has_left).then_some(WaitReason::MajorityLeft)
    }
}

/// Reports missing keys whose writer is alive. Each has a single writer, so none can conflict.
fn check_markers(world: &mut World) {
    let mut markers = world.fleet.markers.lock().clone();
    markers.retain(|marker| must_survive(world, marker));
    let until = world.now + CARRY_TIMEOUT;
    let Some(number) = world.hosts.iter().position(|host| host.has_copy()) else { return };
    while !markers.is_empty() && world.now < until {
        let reads = markers.iter().filter_map(|marker| command(&marker.key, &Call::Read));
        let reads: Vec<_> = reads.map(|read| Request::One(Operation::new(0, read))).collect();
        let replies = Arc::new(OnceLock::new());
        let result = Arc::clone(&replies);
        world.hosts[number].spawn(move |node| async move {
            let read = node.read(&reads, Consistency::Local).await.unwrap_or_default();
            result.get_or_init(|| read);
        });
        world.run_until(world.now + Duration::from_millis(200), |_| false);
        let mut replies = replies.get().into_iter().flatten();
        markers.retain(|_| !matches!(replies.next(), Some(Reply::Bulk(_))));
    }
    if let Some(Marker { key, at, .. }) = markers.first() {
        let count = markers.len();
        world.report(format!("{count} keys of living processes are lost, such as {key} of {at:?}"));
    }
}

/// Returns `false` if the key may be lost: its writer died, or moved to another history and then
/// some process, possibly the key's carrier, ended. A light writer carries nothing, so its key then
/// depends on its gateway in the same way.
fn must_survive(world: &World, marker: &Marker) -> bool {
    let monitor = &world.fleet.monitor;
    let is_alive = |node: &NodeId| world.states.iter().any(|state| state.id == Some(*node));
    let move_of = |node| monitor.moves.iter().find(|it| it.node == node && it.at > marker.at);
    let mut moved = move_of(marker.writer);
    if moved.is_some_and(|it| !it.had_copy) {
        moved = marker.gateway.filter(is_alive).and_then(move_of).filter(|it| it.had_copy);
        if moved.is_none() {
            return false;
        }
    }
    let ends = monitor
        .processes
        .iter()
        .filter(|(node, _)| !is_alive(node))
        .map(|(_, process)| process.last_seen);
    let is_excused = moved.zip(ends.max()).is_some_and(|(it, end)| end + SOLE_COPY_WINDOW > it.at);
    is_alive(&marker.writer) && !is_excused
}
