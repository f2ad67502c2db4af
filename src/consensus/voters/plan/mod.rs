//! The plan: from the leader's current view, the next change of voters and its reason.
//!
//! The manager gathers the view and carries out the step. Pure: no clock, engine or randomness.
//! Invariants: as far as the view shows, no step passes through a set of voters whose quorum does
//! not answer; planning again on the result changes nothing.

mod choice;
#[cfg(test)]
mod tests;
mod view;

use std::time::Duration;

use self::view::{Life, Nodes};
pub(super) use self::view::{Standing, View};
use crate::ids::NodeId;

/// How long a leaver waits for one that takes its vote, if there is one.
const LEAVER_WAITS: Duration = Duration::from_secs(1);

/// What is to be done next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Nothing.
    Rest,
    /// Nothing yet; something is expected soon.
    Wait,
    /// Bring the change that is half done to its end.
    Finish,
    /// Note where a node is reached now.
    Readdress(NodeId),
    /// Take nodes into the group without a vote, so that they catch up.
    Learn(Nodes),
    /// Let exactly these vote.
    Vote(Nodes),
    /// Drop nodes without a vote from the group.
    Forget(Nodes),
    /// Let another lead, because the leader leaves or is far from the fleet.
    HandOver(NodeId),
}

/// A step and why it is taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) step: Step,
    pub(super) reason: String,
}

fn decide(step: Step, reason: impl Into<String>) -> Decision {
    Decision { step, reason: reason.into() }
}

/// Decides what is to be done next.
pub(super) fn plan(view: &View) -> Decision {
    let (Some(now), Some(last)) = (view.configs.first(), view.configs.last()) else {
        return decide(Step::Rest, "there is no group yet");
    };
    if !view.has_quorum(last) || view.configs.len() == 1 && !view.has_quorum(now) {
        let (answer, all) = (view.count(last, Life::Answers), last.len());
        return decide(Step::Rest, format!("{answer} of {all} voters answer, which is no quorum"));
    }
    if view.configs.len() > 1 {
        return decide(Step::Finish, "a change of voters was left half done");
    }
    if !now.contains(&view.leader) {
        return step_down(view, now);
    }
    if let Some(moved) = view.moved(now) {
        return decide(Step::Readdress(moved), format!("{moved} is reached at another address"));
    }
    if view.is_leaving(view.leader) { hand_over(view, now) } else { settle(view, now) }
}

/// What a leader does whose vote has gone to others while it led: the engine lets one go on that is a learner now.
fn step_down(view: &View, now: &Nodes) -> Decision {
    match heir(view, now.iter().copied()) {
        Some(heir) => decide(Step::HandOver(heir), format!("the leader has no vote, {heir} has")),
        None => decide(Step::Rest, "the leader has no vote, and nobody who has one answers"),
    }
}

/// Who of some voters is to lead: one that answers, and is up to date.
fn heir(view: &View, voters: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    let heirs = voters.filter(|id| *id != view.leader && view.life(*id) == Life::Answers);
    heirs.min_by_key(|id| {
        let heir = view.nodes.get(id);
        (
            heir.is_none_or(|heir| !heir.is_near),
            view.distance(*id),
            heir.map(|heir| heir.silence),
            *id,
        )
    })
}

/// What a leader does that leaves: it lets another voter lead, and makes one if it votes alone.
fn hand_over(view: &View, now: &Nodes) -> Decision {
    let staying = now.iter().copied().filter(|id| !view.is_leaving(*id));
    if let Some(heir) = heir(view, staying) {
        return decide(Step::HandOver(heir), format!("the leader leaves, {heir} is up to date"));
    }
    let Some(heir) = choice::next(view, now, &view.candidates()) else {
        return decide(Step::Rest, "the leader leaves, and nobody is there to take over");
    };
    let mut goal = now.clone();
    goal.insert(heir);
    take_in(view, now, goal, &format!("the leader leaves, {heir} is to take over"))
}

/// What a leader does that stays.
fn settle(view: &View, now: &Nodes) -> Decision {
    let candidates = view.candidates();
    let goal = choice::goal(view, now, &candidates);
    let arriving: Nodes = goal.difference(now).copied().collect();
    let is_patient = now.iter().all(|id| view.leaving_for(*id) < Some(LEAVER_WAITS));
    if goal != *now {
        let reason = reason(view, now, &goal);
        let is_silent = |id: &NodeId| view.life(*id) == Life::Silent && !view.is_leaving(*id);
        if is_patient && now.difference(&goal).any(is_silent) {
            // A leader that is new has yet to hear from the others.
            return decide(Step::Wait, format!("{reason}, unless that one answers soon"));
        }
        let is_ready = arriving.iter().all(|id| view.is_near(*id));
        let are_learners = arriving.is_subset(&view.learners);
        if is_ready || !are_learners {
            return take_in(view, now, goal, &reason);
        }
        // Those that are ready need not wait for those that are not, unless a leaver can still be replaced.
        let near = candidates.iter().copied().filter(|id| view.is_near(*id)).collect();
        let possible = choice::goal(view, now, &near);
        if possible == *now || is_patient && possible.len() < now.len() {
            return decide(Step::Wait, format!("{reason}, once it has caught up"));
        }
        let reason = self::reason(view, now, &possible);
        return take_in(view, now, possible, &reason);
    }
    let better = choice::better(view, now, &candidates);
    let wanted = better.as_ref().unwrap_or(now);
    let idle: Nodes =
        view.learners.iter().copied().filter(|id| view.is_idle(*id, wanted)).collect();
    if let Some(goal) = better {
        return take_in(
            view,
            now,
            goal,
            "votes stand on more zones or hosts, or nearer to the fleet, that way",
        );
    }
    let central = now.iter().copied().filter(|id| view.distance(*id).0 == 0);
    if view.distance(view.leader).0 > 0
        && let Some(heir) = heir(view, central.filter(|id| !view.is_leaving(*id)))
    {
        return decide(
            Step::HandOver(heir),
            format!("{heir} is nearer to the fleet than the leader"),
        );
    }
    if !idle.is_empty() {
        let reason = format!("{} needed as a learner no longer", names(&idle));
        return decide(Step::Forget(idle), reason);
    }
    let (answer, all) = (view.count(now, Life::Answers), now.len());
    decide(Step::Rest, format!("{answer} of {all} voters answer"))
}

/// The next step towards `goal`: learners first, then, when all of them are near, the vote.
fn take_in(view: &View, now: &Nodes, goal: Nodes, reason: &str) -> Decision {
    let arriving: Nodes = goal.difference(now).copied().collect();
    let unlearned: Nodes = arriving.difference(&view.learners).copied().collect();
    if !unlearned.is_empty() {
        return decide(Step::Learn(unlearned), reason);
    }
    if !arriving.iter().all(|id| view.is_near(*id)) {
        return decide(Step::Wait, format!("{reason}, once it has caught up"));
    }
    if !view.has_quorum(&goal) {
        return decide(Step::Rest, format!("{reason}, but too few of them answer"));
    }
    // Two voters need each other, so the crash of a bad release would halt a healthy node.
    let is_unproven = |id| view.nodes.get(id).is_some_and(|node| node.is_unproven);
    let is_second = now.len() == 1 && goal.len() == 2 && !view.is_leaving(view.leader);
    if is_second && arriving.iter().any(is_unproven) {
        return decide(Step::Rest, format!("{reason}, once it has run for a while"));
    }
    decide(Step::Vote(goal), reason)
}

fn names(nodes: &Nodes) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

/// Says for people why the voters `now` are to become `goal`.
fn reason(view: &View, now: &Nodes, goal: &Nodes) -> String {
    let mut parts = Vec::new();
    for gone in now.difference(goal) {
        let silence = view.nodes.get(gone).map_or(0, |node| node.silence.as_millis());
        parts.push(if view.is_leaving(*gone) {
            format!("{gone} leaves")
        } else if view.nodes.get(gone).is_some_and(|node| node.is_proven_dead) {
            format!("the process of {gone} has ended")
        } else if view.life(*gone) == Life::Answers {
            format!("{gone} is one voter too many")
        } else {
            format!("{gone} was silent for {silence} ms")
        });
    }
    let arriving: Nodes = goal.difference(now).copied().collect();
    if !arriving.is_empty() {
        parts.push(format!("{} to vote", names(&arriving)));
    }
    let (before, after) = (now.len(), goal.len());
    format!("{} ({before} voters to {after})", parts.join("; "))
}
