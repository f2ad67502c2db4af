//! Plans the leader's next change of the Raft membership, so that the votes stay on live,
//! well-spread nodes. It is a pure function from what the leader sees to one step and its reason.
//!
//! Growing the voter set, replacing a voter and spreading the votes are dangerous in combination.
//! That is why one function decides all three, one step at a time, and why it is pure: a model test
//! (`tests/model.rs`) can drive it. The price is that a dead voter counts towards the size of the
//! quorum until it is replaced.
//!
//! Invariants: no step passes through a voter set that lacks a responsive quorum in the view, and
//! repeated planning reaches a fixed point.
//!
//! [`plan`] orders the steps. `view.rs` says which nodes count as dead and which may get a vote,
//! `choice.rs` computes the desired voters, and `drains.rs` decides the votes of draining nodes.

mod choice;
mod drains;
#[cfg(test)]
mod tests;
mod view;

use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::time::timeouts;

pub(super) use self::drains::dispensable_voters;
use self::view::{Liveness, Nodes};
pub(super) use self::view::{NodeView, View};

/// How long a leaving voter waits for an available replacement to become ready.
const REPLACEMENT_WAIT: Duration = timeouts::RESPONSE_TIMEOUT;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// No change is needed or possible.
    Idle,
    /// A change should become possible soon.
    Wait,
    /// Complete an interrupted change by leaving the joint configuration.
    Finish,
    UpdateAddress(NodeId),
    /// Add non-voting members, so that they can catch up.
    AddLearners(Nodes),
    SetVoters(Nodes),
    RemoveLearners(Nodes),
    /// Transfer leadership, because the leader is leaving or draining, has no vote or is far from
    /// the fleet.
    HandOver(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) step: Step,
    pub(super) reason: String,
}

fn decide(step: Step, reason: impl Into<String>) -> Decision {
    Decision { step, reason: reason.into() }
}

/// Returns the next step towards the desired voters. The caller executes it and plans again.
///
/// A joint configuration is finished before any other step, and never undone.
/// `recovery/machine/fast_path.rs` relies on that when it concludes from its log which nodes can
/// still commit.
pub(super) fn plan(view: &View) -> Decision {
    debug_assert!(
        view.liveness(view.leader) == Liveness::Responsive,
        "the leader must count as responsive"
    );
    let (Some(current), Some(last)) = (view.configs.first(), view.configs.last()) else {
        return decide(Step::Idle, "there is no group yet");
    };
    if !view.has_quorum(last) || view.configs.len() == 1 && !view.has_quorum(current) {
        let responsive = view.count(last, Liveness::Responsive);
        let total = last.len();
        return decide(
            Step::Idle,
            format!("{responsive} of {total} voters answer, which is no quorum"),
        );
    }
    if view.configs.len() > 1 {
        return decide(Step::Finish, "a change of voters was left half done");
    }
    if !current.contains(&view.leader) {
        return step_down(view, current);
    }
    if let Some(moved) = view.find_moved(current) {
        return decide(
            Step::UpdateAddress(moved),
            format!("{moved} is reached at another address"),
        );
    }
    let marked = drains::mark_unneeded(view);
    if marked.is_leaving(view.leader) {
        return hand_over(&marked, current);
    }
    if drains::is_draining(view, view.leader)
        && let Some(successor) = pick_successor(view, staying_voters(view, current))
    {
        return decide(Step::HandOver(successor), format!("the leader drains, {successor} stays"));
    }
    rebalance(&marked, current, &drains::future_voters(view, current))
}

/// Returns the voters that are neither leaving nor draining.
fn staying_voters(view: &View, current: &Nodes) -> impl Iterator<Item = NodeId> {
    let stays = |id: &NodeId| {
        view.nodes.get(id).is_some_and(|node| node.leaving.or(node.draining).is_none())
    };
    current.iter().copied().filter(stays)
}

/// Plans for a leader that has lost its vote. openraft would let it keep leading as a learner.
fn step_down(view: &View, current: &Nodes) -> Decision {
    match pick_successor(view, current.iter().copied()) {
        Some(successor) => {
            decide(Step::HandOver(successor), format!("the leader has no vote, {successor} has"))
        }
        None => decide(Step::Idle, "the leader has no vote, and nobody who has one answers"),
    }
}

/// Picks the next leader among the responsive `voters`, preferring one that does not drain and
/// is caught up.
fn pick_successor(view: &View, voters: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    let eligible =
        voters.filter(|id| *id != view.leader && view.liveness(*id) == Liveness::Responsive);
    eligible.min_by_key(|id| {
        let successor = view.nodes.get(id);
        (
            successor.is_some_and(|successor| successor.draining.is_some()),
            successor.is_none_or(|successor| !successor.is_caught_up),
            view.distance(*id),
            successor.map(|successor| successor.silence),
            *id,
        )
    })
}

/// Plans for a leaving leader: hands over to a voter, promoting a candidate first if necessary.
fn hand_over(view: &View, current: &Nodes) -> Decision {
    let staying = current.iter().copied().filter(|id| !view.is_leaving(*id));
    if let Some(successor) = pick_successor(view, staying) {
        return decide(
            Step::HandOver(successor),
            format!("the leader leaves, {successor} is up to date"),
        );
    }
    let Some(successor) = choice::best_candidate(view, current, &view.candidates()) else {
        return decide(Step::Idle, "the leader leaves, and nobody is there to take over");
    };
    let mut goal = current.clone();
    goal.insert(successor);
    // Replace a voter that has gone, even before `voter_replace_after` has passed. If it stayed,
    // the successor's death could cost the quorum.
    let has_gone = |id: &&NodeId| match view.liveness(**id) {
        Liveness::Responsive => false,
        Liveness::Silent => view.nodes.get(id).is_some_and(|node| node.session.is_none()),
        Liveness::Dead => true,
    };
    let mut reason = format!("the leader leaves, {successor} is to take over");
    // With a store, that could give one of two machines the majority.
    if let Some(gone) = current.iter().find(has_gone).filter(|_| !view.has_store) {
        goal.remove(gone);
        reason = format!("{reason} and replace {gone}, which has gone");
    }
    step_towards(view, current, goal, &reason)
}

/// Plans for a leader that keeps its vote. `future_voters` are to replace draining voters.
///
/// A change adds the new voters as learners, and moves all votes in one joint change once they are
/// near the end of the log. Votes move nearer to the rest of the fleet, or spread over more zones
/// and machines, only while no other change of voters is due. Learners that are no longer needed
/// are removed last.
fn rebalance(view: &View, current: &Nodes, future_voters: &Nodes) -> Decision {
    let candidates = view.candidates();
    let goal = choice::goal(view, current, &candidates);
    let added: Nodes = goal.difference(current).copied().collect();
    let can_wait = current.iter().all(|id| view.leaving_for(*id) < Some(REPLACEMENT_WAIT));
    if goal != *current {
        let reason = reason(view, current, &goal);
        let is_silent =
            |id: &NodeId| view.liveness(*id) == Liveness::Silent && !view.is_leaving(*id);
        if can_wait && current.difference(&goal).any(is_silent) {
            // A new leader may not have received that voter's first reply yet.
            return decide(Step::Wait, format!("{reason}, unless that one answers soon"));
        }
        let is_ready = added.iter().all(|id| view.is_caught_up(*id));
        let are_learners = added.is_subset(&view.learners);
        if is_ready || !are_learners {
            return step_towards(view, current, goal, &reason);
        }
        // Proceed with the caught-up candidates, but wait a while rather than shrink the voter set.
        let caught_up = candidates.iter().copied().filter(|id| view.is_caught_up(*id)).collect();
        let ready_goal = choice::goal(view, current, &caught_up);
        if ready_goal == *current || can_wait && ready_goal.len() < current.len() {
            return decide(Step::Wait, format!("{reason}, once it has caught up"));
        }
        let reason = self::reason(view, current, &ready_goal);
        return step_towards(view, current, ready_goal, &reason);
    }
    if !future_voters.iter().all(|id| view.is_caught_up(*id)) {
        let reason = format!("{} to take over from a voter that drains", join_ids(future_voters));
        return step_towards(view, current, current | future_voters, &reason);
    }
    if let Some(goal) = choice::best_swap(view, current, &candidates) {
        return step_towards(
            view,
            current,
            goal,
            "votes stand on more zones or hosts, or nearer to the fleet, that way",
        );
    }
    let central = staying_voters(view, current).filter(|id| view.distance(*id).0 == 0);
    if view.distance(view.leader).0 > 0
        && let Some(successor) = pick_successor(view, central)
    {
        return decide(
            Step::HandOver(successor),
            format!("{successor} is nearer to the fleet than the leader"),
        );
    }
    let wanted = current | future_voters;
    let idle: Nodes =
        view.learners.iter().copied().filter(|id| view.is_unneeded(*id, &wanted)).collect();
    if !idle.is_empty() {
        let reason = format!("{} needed as a learner no longer", join_ids(&idle));
        return decide(Step::RemoveLearners(idle), reason);
    }
    let responsive = view.count(current, Liveness::Responsive);
    let total = current.len();
    decide(Step::Idle, format!("{responsive} of {total} voters answer"))
}

/// Returns the next step towards `goal`: add learners, wait for them to catch up, then promote.
fn step_towards(view: &View, current: &Nodes, goal: Nodes, reason: &str) -> Decision {
    let added: Nodes = goal.difference(current).copied().collect();
    // A learner would get entries, which a lone holder keeps to itself at first.
    if view.is_marked_alone && !added.is_empty() {
        return decide(Step::Wait, format!("{reason}, once the store knows of it"));
    }
    let missing: Nodes = added.difference(&view.learners).copied().collect();
    if !missing.is_empty() {
        return decide(Step::AddLearners(missing), reason);
    }
    if !added.iter().all(|id| view.is_caught_up(*id)) {
        return decide(Step::Wait, format!("{reason}, once it has caught up"));
    }
    if !view.has_quorum(&goal) {
        return decide(Step::Idle, format!("{reason}, but too few of them answer"));
    }
    // The crash of a second voter halts the cluster, and the nodes of a deploy may all end together.
    // So such a node, which may run a bad release, must first be listed in DNS or stay up a while.
    // If the nodes that stay get a majority, a draining node adds no risk, and a draining leader is
    // no safer than they are.
    let stays = |id: &&NodeId| view.nodes.get(id).is_some_and(|node| node.draining.is_none());
    let majority_stays = goal.iter().filter(stays).count() > goal.len() / 2;
    let is_risky = |node: &NodeView| {
        node.is_unproven
            && (goal.len() == 2 || node.is_other_deployment)
            && !(majority_stays && node.draining.is_some())
    };
    let is_alone = current.len() == 1
        && !view.is_leaving(view.leader)
        && !(majority_stays && drains::is_draining(view, view.leader));
    if is_alone && added.iter().filter_map(|id| view.nodes.get(id)).any(is_risky) {
        return decide(Step::Idle, format!("{reason}, once it has run for a while"));
    }
    decide(Step::SetVoters(goal), reason)
}

fn join_ids(nodes: &Nodes) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

fn reason(view: &View, current: &Nodes, goal: &Nodes) -> String {
    let mut parts = Vec::new();
    for removed in current.difference(goal) {
        let silence = view.nodes.get(removed).map_or(0, |node| node.silence.as_millis());
        parts.push(if view.is_leaving(*removed) {
            format!("{removed} leaves")
        } else if view.nodes.get(removed).is_some_and(|node| node.is_proven_dead) {
            format!("the process of {removed} has ended")
        } else if view.liveness(*removed) == Liveness::Responsive {
            format!("{removed} is one voter too many")
        } else {
            format!("{removed} was silent for {silence} ms")
        });
    }
    let added: Nodes = goal.difference(current).copied().collect();
    if !added.is_empty() {
        parts.push(format!("{} to vote", join_ids(&added)));
    }
    let before = current.len();
    let after = goal.len();
    format!("{} ({before} voters to {after})", parts.join("; "))
}
