//! Which nodes should vote: how many, in which region, and on which zones and hosts.
//!
//! Defines the size of the group and a measure of its spread. Invariants: a goal keeps as many
//! current voters as its size allows; a swap for better spread makes the measure strictly smaller,
//! so swapping ends.

use std::cmp::Reverse;

use super::view::{Liveness, Nodes, View};
use crate::ids::NodeId;

/// How many voters there should be when `live` nodes can vote: the target, or the largest odd number below; two while
/// there are just two, so that neither's death loses what was acknowledged.
pub(super) const fn voter_count(live: usize, target: usize) -> usize {
    let limit = if live < target { live } else { target };
    if limit <= 2 { limit } else { limit - (limit + 1) % 2 }
}

/// Who should vote, when votes can move to `candidates`; the present voters when no other set is better.
pub(super) fn goal(view: &View, current: &Nodes, candidates: &Nodes) -> Nodes {
    let is_leaving = current.iter().any(|id| view.is_leaving(*id));
    let goal = goal_keeping(view, current, candidates, Liveness::Silent);
    if view.has_quorum(&goal) || !is_leaving {
        return goal;
    }
    // One that is silent cannot vote for a leaver to go.
    let goal = goal_keeping(view, current, candidates, Liveness::Responsive);
    if view.has_quorum(&goal) { goal } else { current.clone() }
}

/// As [`goal`], with no voter that is deader than `at_most`.
fn goal_keeping(view: &View, current: &Nodes, candidates: &Nodes, at_most: Liveness) -> Nodes {
    let is_staying = |id: &NodeId| view.liveness(*id) <= at_most && !view.is_leaving(*id);
    let staying: Nodes = current.iter().copied().filter(is_staying).collect();
    let size = voter_count(staying.len() + candidates.len(), view.target);
    let goal = choose(view, &staying, candidates, size);
    let has_dead = current.iter().any(|id| view.liveness(*id) == Liveness::Dead);
    let is_leaving = current.iter().any(|id| view.is_leaving(*id));
    // A dead voter that no node replaces still makes the others a majority of more: dropping it
    // must gain something.
    let is_improvement = size == view.target
        || view.fault_tolerance(&goal) > view.fault_tolerance(current)
        || is_takeover_pair(view, &goal);
    if goal.is_empty() || has_dead && !is_leaving && !is_improvement {
        current.clone()
    } else {
        goal
    }
}

/// Tells whether these are two voters of which either can go on without the other; see `survival::takeover`.
fn is_takeover_pair(view: &View, voters: &Nodes) -> bool {
    voters.len() == 2 && *voters == view.neighbours
}

/// Makes a set of `size` from those that vote and those that could.
fn choose(view: &View, staying: &Nodes, candidates: &Nodes, size: usize) -> Nodes {
    let mut chosen = staying.clone();
    while chosen.len() > size {
        let worst = chosen.iter().copied().filter(|id| *id != view.leader).max_by_key(|id| {
            let others = excluding(&chosen, *id);
            (
                view.liveness(*id),
                view.distance(*id),
                colocation(view, *id, &others),
                view.session(*id),
                *id,
            )
        });
        match worst {
            Some(worst) => chosen.remove(&worst),
            None => break,
        };
    }
    while chosen.len() < size {
        match best_candidate(view, &chosen, candidates) {
            Some(best) => chosen.insert(best),
            None => break,
        };
    }
    chosen
}

/// The candidate that adds most to `chosen`: near the fleet, on a zone and host of its own, up to date, longest there.
pub(super) fn best_candidate(view: &View, chosen: &Nodes, candidates: &Nodes) -> Option<NodeId> {
    let free = candidates.difference(chosen).copied();
    free.min_by_key(|id| {
        let is_learner = view.learners.contains(id);
        (
            view.distance(*id),
            colocation(view, *id, chosen),
            !is_learner,
            !view.is_caught_up(*id),
            view.session(*id),
            *id,
        )
    })
}

/// The present voters with one of them swapped for a candidate, if their votes then stand nearer to the fleet, or on more zones or
/// hosts. Only while all is calm.
pub(super) fn best_swap(view: &View, current: &Nodes, candidates: &Nodes) -> Option<Nodes> {
    let is_healthy =
        |id: &NodeId| view.liveness(*id) == Liveness::Responsive && !view.is_leaving(*id);
    let is_settled = |id: &NodeId| view.nodes.get(id).is_some_and(|node| node.is_settled);
    let current_cost = placement_cost(view, current);
    if current_cost == ((0, 0), (0, 0)) || !current.iter().all(is_healthy) {
        return None;
    }
    let settled: Vec<_> = candidates.iter().copied().filter(is_settled).collect();
    let movable: Vec<_> = current.iter().copied().filter(|id| *id != view.leader).collect();
    let swaps = movable.iter().flat_map(|out| settled.iter().map(move |new| (*out, *new)));
    let swap = |(out, new): (NodeId, NodeId)| {
        let mut voters = excluding(current, out);
        voters.insert(new);
        let is_learner = view.learners.contains(&new);
        let key = (placement_cost(view, &voters), !is_learner, view.session(new), new);
        (key, Reverse(view.session(out)), out, voters)
    };
    let (key, _, _, voters) = swaps.map(swap).min()?;
    (key.0 < current_cost).then_some(voters)
}

/// How many voters are far away, and how crowded they stand. Smaller is better.
fn placement_cost(view: &View, voters: &Nodes) -> ((usize, usize), (usize, usize)) {
    let distances = voters.iter().map(|id| view.distance(*id));
    (distances.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1)), crowding(view, voters))
}

fn excluding(nodes: &Nodes, id: NodeId) -> Nodes {
    nodes.iter().copied().filter(|other| *other != id).collect()
}

/// With how many of `others` a node shares its zone, and its host.
fn colocation(view: &View, id: NodeId, others: &Nodes) -> (usize, usize) {
    let Some(node) = view.nodes.get(&id) else {
        return (0, 0);
    };
    let peers = others.iter().filter(|other| **other != id).filter_map(|id| view.nodes.get(id));
    peers.fold((0, 0), |(zones, hosts), other| {
        let is_same_zone = other.zone == node.zone;
        let same_zone = usize::from(is_same_zone && !node.zone.is_empty());
        let same_host =
            usize::from(is_same_zone && other.host == node.host && !node.host.is_empty());
        (zones + same_zone, hosts + same_host)
    })
}

/// How many pairs of voters share a zone, and a host. Smaller is better, zones first.
pub(super) fn crowding(view: &View, voters: &Nodes) -> (usize, usize) {
    voters
        .iter()
        .map(|id| colocation(view, *id, voters))
        .fold((0, 0), |sum, (zones, hosts)| (sum.0 + zones, sum.1 + hosts))
}
