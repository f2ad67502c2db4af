//! Decides whether the survivors may restart the cluster when lock files prove that a majority of
//! the voters has died on this machine, and which of them does. It does no I/O.
//!
//! This is the decision of `fast_path`. If it halts, `decision` takes over. Invariant: survivors
//! continue only if all live nodes have promised to follow the same one, and the dead cannot have
//! moved the votes elsewhere while this node was cut off.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use quorate_base::time::timeouts;
use quorate_disk::locks::{Claim, Evidence};
use quorate_raft::replica::raft::LogId;

/// A survivor that was cut off for longer before the others died must not continue, because the
/// votes may have moved to nodes that it does not know.
pub(crate) const ISOLATION_MAX: Duration = Duration::from_secs(5);

/// A stricter limit for fleets, where nodes join and leave.
const FLEET_ISOLATION_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SurveyAnswer {
    /// The node has not been asked recently.
    Unasked,
    /// The node timed out or refused.
    Silent,
    /// The node has a leader with a quorum.
    HasLeader,
    /// The node has no leader and has not promised. Its log ends at `last`.
    Free { last: Option<LogId> },
    /// The node has no leader, and has promised to follow the proposed formation.
    Promised { last: Option<LogId> },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerStatus {
    pub(crate) evidence: Evidence,
    pub(crate) answer: SurveyAnswer,
    /// Whether the node runs on this host without a disk. Only set while there is no leader.
    pub(crate) is_in_memory: bool,
    /// Whether the node could start the next formation.
    pub(crate) may_continue: bool,
}

/// The input of [`decide`].
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct View {
    pub(crate) node: NodeId,
    /// The voters; two sets while they change.
    pub(crate) configurations: Vec<BTreeSet<NodeId>>,
    /// Every other voter, and every other node with an open session.
    pub(crate) others: OrdMap<NodeId, PeerStatus>,
    /// Whether there is a leader with a quorum.
    pub(crate) is_led: bool,
    /// Whether this node has applied the opening of its session. Until then its voters may be
    /// outdated, and their deaths prove nothing.
    pub(crate) is_current: bool,
    /// Time without a leader before the majority was found dead. `None` if there never was one.
    pub(crate) isolated_for: Option<Duration>,
    pub(crate) last: Option<LogId>,
    pub(crate) is_durable: bool,
    /// Time without a leader. At `silence_max`, one of two voters may take over.
    pub(crate) silence: Duration,
    pub(crate) silence_max: Duration,
    /// A process's takeover claim on this formation. Only read without a leader or a quorum.
    pub(crate) claim: Option<Claim>,
    pub(crate) may_vote: bool,
    /// Whether nodes on other machines may join and leave.
    pub(crate) is_fleet: bool,
    /// Time since the majority was found dead.
    pub(crate) lost_for: Duration,
    /// Whether this node has promised to follow another node since it last had a leader.
    pub(crate) has_promised: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// No recovery is needed.
    Idle,
    /// Recovery is not possible, for this reason.
    Halt(String),
    /// Survey these live nodes.
    Ask(Vec<NodeId>),
    /// Wait for the given node, which has the newest log, to start the next formation.
    Await(NodeId),
    /// Request promises from these nodes.
    Collect(Vec<NodeId>),
    /// Start the next formation on this node.
    Reform,
    /// Continue without the only other voter, which is alive but silent.
    TakeOver(NodeId),
    /// Follow the node that has taken over.
    Follow(Claim),
}

impl View {
    /// Returns `true` if a quorum may be alive. Every voter counts that is not proven dead.
    pub(crate) fn has_quorum(&self) -> bool {
        let alive = |id: &&NodeId| !is_dead(self, **id);
        let has_majority =
            |set: &BTreeSet<NodeId>| set.iter().filter(alive).count() > set.len() / 2;
        self.configurations.iter().all(has_majority)
    }

    /// Returns `true` if dead nodes may have acknowledged writes that no live voter has.
    pub(crate) fn may_miss_writes(&self) -> bool {
        self.claim.is_some() || self.configurations.iter().any(|set| are_dead_a_quorum(self, set))
    }

    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.configurations.iter().flatten().copied().collect()
    }

    pub(crate) fn dead(&self) -> BTreeSet<NodeId> {
        self.voters().into_iter().filter(|id| is_dead(self, *id)).collect()
    }
}

/// Returns the next step of a recovery. The caller performs it, and asks again with a fresh view.
pub(crate) fn decide(view: &View) -> Action {
    let is_member = view.configurations.iter().flatten().next().is_some();
    let is_alone = view.configurations.iter().flatten().all(|id| *id == view.node);
    if !is_member || is_alone {
        return Action::Idle;
    }
    if view.has_quorum() && view.is_led {
        return Action::Idle;
    }
    // A claim is a file by which one of two voters has taken the sole right to continue. Check it
    // before any recovery, or the formation could get a second successor.
    if let Some(claim) = view.claim.filter(|claim| !is_void(view, claim)) {
        return if is_dead(view, claim.by) {
            let by = claim.by;
            let decides = "those who followed it, or `quorate recover`, decide";
            Action::Halt(format!(
                "node {by} went on without this one and has died since; {decides}"
            ))
        } else {
            Action::Follow(claim)
        };
    }
    if let Some(other) = takeover_target(view).filter(|_| view.has_quorum()) {
        return Action::TakeOver(other);
    }
    reason_to_halt(view).map_or_else(|| choose_survivor(view), Action::Halt)
}

fn is_dead(view: &View, id: NodeId) -> bool {
    view.others.get(&id).is_some_and(|other| matches!(other.evidence, Evidence::Dead { .. }))
}

fn are_dead_a_quorum(view: &View, voters: &BTreeSet<NodeId>) -> bool {
    voters.iter().filter(|id| is_dead(view, **id)).count() > voters.len() / 2
}

/// Returns `true` if the claimant died before it shared its state with another node.
fn is_void(view: &View, claim: &Claim) -> bool {
    !claim.is_shared && is_dead(view, claim.by)
}

/// Returns the other of two voters, if a takeover is safe and due. A larger group tolerates a
/// stalled voter anyway, and a durable node could not follow afterwards.
fn takeover_target(view: &View) -> Option<NodeId> {
    let other = *view.voters().iter().find(|id| **id != view.node)?;
    let is_here = view.others.get(&other).is_some_and(|other| other.is_in_memory);
    let is_due = view.is_current && view.silence >= view.silence_max;
    let is_safe = can_take_over(&view.configurations, view.node, other);
    (is_safe && is_here && is_due && !view.is_durable).then_some(other)
}

/// Returns `true` if `node` and `other` are the only voters, and every commit needs `node`.
///
/// `configurations` is the newest membership in the log. A joint change needs both sets, and later
/// entries need only the new set, so `node` must be in that one.
pub(crate) fn can_take_over(
    configurations: &[BTreeSet<NodeId>],
    node: NodeId,
    other: NodeId,
) -> bool {
    let voters: BTreeSet<_> = configurations.iter().flatten().copied().collect();
    let remains = configurations.last().is_some_and(|after| after.contains(&node));
    remains && voters == BTreeSet::from([node, other])
}

fn no_leader_reason(view: &View) -> String {
    let voters = view.voters().len();
    let dead = view.dead().len();
    format!("no leader with a quorum of the {voters} voters is heard; {dead} are known to be dead")
}

/// Returns a reason why the old formation may still be running elsewhere.
///
/// Survivors may continue only if there is none. Otherwise the old formation and its successor
/// could both acknowledge writes.
fn reason_to_halt(view: &View) -> Option<String> {
    if view.has_quorum() {
        return Some(no_leader_reason(view));
    }
    for id in view.voters().iter().filter(|id| **id != view.node) {
        match view.others.get(id).map_or(Evidence::Unknown, |other| other.evidence) {
            Evidence::Unknown => {
                return Some(format!(
                    "the majority is dead, and nothing proves whether voter {id} lives"
                ));
            }
            Evidence::Dead { is_durable: true } => {
                return Some(format!(
                    "the majority is dead, but voter {id} keeps its data on disk: start it again"
                ));
            }
            Evidence::Dead { is_durable: false } | Evidence::Alive => {}
        }
    }
    // If the dead voters alone were a quorum, they may have moved the votes before they died.
    let could_move = view.configurations.iter().all(|set| are_dead_a_quorum(view, set));
    let limit = if view.is_fleet { FLEET_ISOLATION_MAX } else { ISOLATION_MAX };
    let reason = match view.isolated_for {
        _ if !view.is_current => {
            "the voters that this node knows of are dead, but it has not caught up".to_owned()
        }
        _ if view.has_promised && view.is_fleet => {
            "the majority is dead, and another node may have gone on".to_owned()
        }
        None => "the majority is dead, and this node has had no leader since its start".to_owned(),
        Some(isolation) if could_move && isolation > limit => format!(
            "the majority is dead, and this node was apart from it for {isolation:?} before, more than {limit:?}"
        ),
        Some(_) => return None,
    };
    Some(reason)
}

/// Chooses the survivor that continues, once the old formation is known to have ended.
///
/// Every node that may be alive must answer first, because a silent one may have a leader or a
/// newer log. The chosen node then collects a promise from each, so that no other continues too.
fn choose_survivor(view: &View) -> Action {
    let living: Vec<_> = view.others.iter().filter(|(id, _)| !is_dead(view, **id)).collect();
    if living.iter().any(|(_, other)| other.answer == SurveyAnswer::HasLeader) {
        return Action::Idle;
    }
    if living.iter().any(|(_, other)| other.answer == SurveyAnswer::Unasked) {
        let unasked = living.iter().filter(|(_, other)| other.answer == SurveyAnswer::Unasked);
        return Action::Ask(unasked.map(|(id, _)| **id).collect());
    }
    if let Some((id, _)) = living.iter().find(|(_, other)| other.answer == SurveyAnswer::Silent) {
        return Action::Halt(format!(
            "the majority is dead, and node {id} lives or may live, and does not answer"
        ));
    }
    let eligible = living.iter().filter(|(_, other)| other.may_continue);
    // The newest log wins, then the lowest id, so all survivors choose the same node.
    let best = eligible
        .filter_map(|(id, other)| match other.answer {
            SurveyAnswer::Free { last } | SurveyAnswer::Promised { last } => {
                Some((last, Reverse(**id)))
            }
            SurveyAnswer::Unasked | SurveyAnswer::Silent | SurveyAnswer::HasLeader => None,
        })
        .chain(view.may_vote.then_some((view.last, Reverse(view.node))))
        .max();
    match best {
        None => {
            return Action::Halt(
                "the majority is dead, and no survivor may vote: start a node that may".to_owned(),
            );
        }
        Some((.., Reverse(id))) if id != view.node => return Action::Await(id),
        Some(_) => {}
    }
    // An ineligible node may have acknowledged later writes. Wait to fetch them from it.
    let index = |last: Option<LogId>| last.map(|id| id.index());
    let has_more = |it: &PeerStatus| matches!(it.answer, SurveyAnswer::Free { last } if last > view.last && index(last) > index(view.last));
    if view.lost_for < timeouts::CATCH_UP_TIMEOUT
        && let Some((id, _)) = living.iter().find(|(_, it)| has_more(it))
    {
        return Action::Halt(format!(
            "the majority is dead, and this node catches up with node {id}"
        ));
    }
    let free = living.iter().filter(|(_, other)| matches!(other.answer, SurveyAnswer::Free { .. }));
    let free: Vec<_> = free.map(|(id, _)| **id).collect();
    debug_assert!(
        !free.is_empty()
            || living.iter().all(|(_, it)| matches!(it.answer, SurveyAnswer::Promised { .. })),
        "a survivor must not continue without the promise of every live node"
    );
    if free.is_empty() { Action::Reform } else { Action::Collect(free) }
}

#[cfg(test)]
mod tests;
