//! Chooses the size of the voter set and its spread over regions, zones and hosts.
//!
//! Invariants: a goal keeps as many current voters as its size allows, and each swap strictly
//! lowers the placement cost, so swapping terminates.

use std::cmp::Reverse;

use quorate_base::ids::NodeId;

use super::view::{Liveness, Nodes, View};

/// Returns the largest odd number up to `min(live, target)`. The exception is two: both nodes vote,
/// so that acknowledged writes survive the death of either.
pub(super) const fn voter_count(live: usize, target: usize) -> usize {
    let limit = if live < target { live } else { target };
    if limit <= 2 { limit } else { limit - (limit + 1) % 2 }
}

/// Returns the desired voter set, drawn from `current` and `candidates`. May equal `current`.
pub(super) fn goal(view: &View, current: &Nodes, candidates: &Nodes) -> Nodes {
    if let Some(goal) = even_split(view, current, candidates) {
        return goal;
    }
    let is_leaving = current.iter().any(|id| view.is_leaving(*id));
    let goal = goal_keeping(view, current, candidates, Liveness::Silent);
    if view.has_quorum(&goal) || !is_leaving {
        return goal;
    }
    // Removing a leaver needs a responsive quorum in the new set, so drop silent voters too.
    let goal = goal_keeping(view, current, candidates, Liveness::Responsive);
    if view.has_quorum(&goal) { goal } else { current.clone() }
}

/// Returns one or two voters of each side, if there are two sides of which either may go on alone.
///
/// If one had a majority, it could acknowledge a write, such as the grant of a lock, that the other
/// never gets.
fn even_split(view: &View, current: &Nodes, candidates: &Nodes) -> Option<Nodes> {
    if view.target < 2 {
        return None;
    }
    let stays = |id: &&NodeId| view.liveness(**id) <= Liveness::Silent && !view.is_leaving(**id);
    let staying: Nodes = current.iter().filter(stays).copied().collect();
    let [here, there] = two_deployments(view, &staying, candidates)
        .or_else(|| two_machines(view, &staying, candidates))?;
    let size = here.len().min(there.len()).min(2);
    let pick = |side: &Nodes| choose(view, &(side & current), side, size);
    Some(&pick(&here) | &pick(&there)).filter(|goal| view.has_quorum(goal))
}

/// Returns the nodes of each machine, if there are two, and either can take the store's lease.
fn two_machines(view: &View, staying: &Nodes, candidates: &Nodes) -> Option<[Nodes; 2]> {
    let host = |id: &NodeId| view.nodes.get(id).map(|node| &node.host);
    let (here, there): (Nodes, Nodes) =
        staying.union(candidates).partition(|id| host(id) == host(&view.leader));
    let other = host(there.first()?);
    (view.has_store && there.iter().all(|id| host(id) == other)).then_some([here, there])
}

/// Returns the nodes of each deployment, if there are two, and DNS would show the end of either.
///
/// A deployment with a single node does not count. One vote each would tolerate no other failure.
fn two_deployments(view: &View, staying: &Nodes, candidates: &Nodes) -> Option<[Nodes; 2]> {
    let deployment = |id: &NodeId| view.nodes.get(id)?.deployment;
    let ours = deployment(&view.leader)?;
    let listed = candidates.iter().filter(|id| deployment(id).is_some());
    let (here, there): (Nodes, Nodes) =
        staying.iter().chain(listed).partition(|id| deployment(id) == Some(ours));
    let other = deployment(there.first()?)?;
    let are_two = there.iter().all(|id| deployment(id) == Some(other));
    (are_two && here.len().min(there.len()) >= 2).then_some([here, there])
}

/// Like [`goal`], but keeps only voters whose liveness is no worse than `at_most`.
fn goal_keeping(view: &View, current: &Nodes, candidates: &Nodes, at_most: Liveness) -> Nodes {
    let is_staying = |id: &NodeId| view.liveness(*id) <= at_most && !view.is_leaving(*id);
    let staying: Nodes = current.iter().copied().filter(is_staying).collect();
    let size = voter_count(staying.len() + candidates.len(), view.target);
    let goal = choose(view, &staying, candidates, size);
    debug_assert!(
        goal.intersection(&staying).count() >= size.min(staying.len()),
        "a goal must keep as many voters as its size allows"
    );
    let has_dead = current.iter().any(|id| view.liveness(*id) == Liveness::Dead);
    let is_leaving = current.iter().any(|id| view.is_leaving(*id));
    // Drop a dead voter only if it is replaced or the smaller set tolerates more failures. So a
    // dead third voter without a spare keeps its vote: two would not survive another death either.
    let is_improvement = size == view.target
        || view.fault_tolerance(&goal) > view.fault_tolerance(current)
        || is_takeover_pair(view, &goal);
    if goal.is_empty() || has_dead && !is_leaving && !is_improvement {
        current.clone()
    } else {
        goal
    }
}

/// Returns `true` for two voters that can take over from each other; see
/// `recovery/machine/fast_path.rs`.
///
/// These are two processes on one host that keep their state in memory. They drop a dead third
/// voter after `voter_replace_after`, so that either of them can continue while the other stalls.
fn is_takeover_pair(view: &View, voters: &Nodes) -> bool {
    voters.len() == 2 && *voters == view.neighbours
}

/// Shrinks `staying`, or extends it from `candidates`, to `size` nodes.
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

/// Picks the next voter by distance, then shared zones and hosts, log progress and age.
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

/// Returns `current` with the one swap that lowers the placement cost most. Returns `None` if no
/// swap helps, or if a voter is unresponsive or leaving.
pub(super) fn best_swap(view: &View, current: &Nodes, candidates: &Nodes) -> Option<Nodes> {
    let is_healthy =
        |id: &NodeId| view.liveness(*id) == Liveness::Responsive && !view.is_leaving(*id);
    let is_settled = |id: &NodeId| view.nodes.get(id).is_some_and(|node| node.is_settled);
    let current_cost = placement_cost(view, current);
    if current_cost == ((0, 0), (0, 0)) || !current.iter().all(is_healthy) {
        return None;
    }
    if even_split(view, current, candidates).is_some() {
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

/// Returns the voters' summed distances and their crowding. Lower is better.
fn placement_cost(view: &View, voters: &Nodes) -> ((usize, usize), (usize, usize)) {
    let distances = voters.iter().map(|id| view.distance(*id));
    (distances.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1)), crowding(view, voters))
}

fn excluding(nodes: &Nodes, id: NodeId) -> Nodes {
    nodes.iter().copied().filter(|other| *other != id).collect()
}

/// Counts the nodes in `others` that share the zone of `id`, and those that share its host.
pub(super) fn colocation(view: &View, id: NodeId, others: &Nodes) -> (usize, usize) {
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

/// Counts the ordered pairs of voters that share a zone, and those that share a host.
pub(super) fn crowding(view: &View, voters: &Nodes) -> (usize, usize) {
    voters
        .iter()
        .map(|id| colocation(view, *id, voters))
        .fold((0, 0), |sum, (zones, hosts)| (sum.0 + zones, sum.1 + hosts))
}
