//! Decides what survivors do when the majority of the voters is gone. Pure.
//!
//! Judges from proofs of death and from the answers of living nodes. Does not ask, promise or
//! re-form. Invariant: survivors stay on their branch only if no node that is not proven dead could
//! continue the old incarnation. That means that all living nodes have promised, and that the dead
//! cannot have moved the votes elsewhere while this node was cut off.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::consensus::replica::raft::LogId;
use crate::host::{Claim, Evidence};
use crate::ids::NodeId;

/// For so long at most a survivor may have been apart from its leader when the others died. The votes cannot have moved to
/// others, and those died too, in less.
pub(crate) const APART_MAX: Duration = Duration::from_secs(5);

/// The same where nodes come and go, and survivors can branch off instead.
const APART_MAX_IN_FLEET: Duration = Duration::from_secs(2);
/// For how long nodes that never had a session wait for a survivor, before they go on with what they have got.
const NEWCOMERS_WAIT: Duration = Duration::from_secs(5);
/// For how long the proofs must have stood before survivors branch off. Those who brought them tell of other nodes meanwhile.
const PROOF_AGE: Duration = Duration::from_secs(2);
/// For how long the survivor that goes on waits for entries or a journal that another node has.
pub(crate) const CATCH_UP_MAX: Duration = Duration::from_secs(10);
/// What ends a halt.
pub(crate) const REMEDY: &str = "start the missing processes again on their machines, or mend the network. If they are gone for good, run `quorate recover`; with lost_majority=continue, survivors go on by themselves";

/// What one of the others has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SurveyAnswer {
    /// It was not asked yet.
    Nothing,
    /// It was asked and did not answer in time, or refused.
    Silent,
    /// It has a leader with a quorum.
    Led,
    /// It has none, and its log ends here.
    Free { last: Option<LogId> },
    /// It has none, its log ends here, and it will not go on in this incarnation but follow the one
    /// that was named.
    Promised { last: Option<LogId> },
}

/// What is known of another node.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Other {
    pub(crate) evidence: Evidence,
    pub(crate) told: SurveyAnswer,
    /// Whether it lives on this host and keeps its data in memory alone. Looked at only where no leader is heard.
    pub(crate) is_in_memory: bool,
    /// Whether it has left this incarnation and emptied its log. It can come back only through a
    /// leader.
    pub(crate) has_left: bool,
    /// Whether it votes or has a session, as far as this node knows.
    pub(crate) is_known: bool,
    /// Whether it has answered a probe, so that it can gather the same proofs.
    pub(crate) is_probed: bool,
    /// As [`View::is_current`].
    pub(crate) is_current: bool,
    /// Whether it could be the one that forms the cluster anew.
    pub(crate) may_continue: bool,
}

/// What is known of all.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct View {
    pub(crate) node: NodeId,
    /// The voters; two sets while they change.
    pub(crate) configurations: Vec<BTreeSet<NodeId>>,
    /// Every other voter, every other node with an open session, and those of this incarnation that
    /// have answered a probe.
    pub(crate) others: BTreeMap<NodeId, Other>,
    /// Whether there is a leader that a quorum answers.
    pub(crate) is_led: bool,
    /// Whether this node has applied the opening of its own session. Before that it replays the past: its voters may be long
    /// replaced, and their deaths prove nothing.
    pub(crate) is_current: bool,
    /// How long this node had been without such a leader when the others were found dead. None: it never had one.
    pub(crate) apart: Option<Duration>,
    /// Where the log of this node ends.
    pub(crate) last: Option<LogId>,
    /// Whether this node keeps its data on disk.
    pub(crate) is_durable: bool,
    /// For how long this node has heard no leader with a quorum, and when that is too long to wait for one other process.
    pub(crate) silence: Duration,
    pub(crate) silence_max: Duration,
    /// The claim of a process that went on alone from this incarnation. Looked at only where no
    /// leader is heard.
    pub(crate) claim: Option<Claim>,
    pub(crate) may_vote: bool,
    /// Whether nodes of other machines come and go. Survivors then branch off when all nodes that they know of are accounted for.
    pub(crate) is_open_fleet: bool,
    /// For how long a quorum has been known to be gone.
    pub(crate) lost_for: Duration,
    /// Whether this node has promised another one to follow it, since it last had a leader.
    pub(crate) is_promised_away: bool,
    /// After how much silence they branch off without proof.
    pub(crate) continue_after: Option<Duration>,
    /// Whether this cluster never yields, so that a split would stay.
    pub(crate) is_pinned: bool,
    /// Whether a node of another incarnation has told of a leader.
    pub(crate) is_other_led: bool,
}

/// What to do now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Nothing: all is well.
    Rest,
    /// Nothing can be done, for this reason.
    Halt(String),
    /// Ask the living what they have.
    Ask(Vec<NodeId>),
    /// Another has more, and will re-form.
    Await(NodeId),
    /// Ask the living to promise.
    Collect(Vec<NodeId>),
    /// Go on from what this node has.
    Reform,
    /// Go on without the only other voter, which lives and does not answer.
    TakeOver(NodeId),
    /// Follow the one that did.
    Follow(Claim),
}

impl View {
    /// Tells whether a quorum may be alive.
    pub(crate) fn has_quorum(&self) -> bool {
        let alive = |id: &&NodeId| !is_out(self, **id);
        let is_there = |set: &BTreeSet<NodeId>| set.iter().filter(alive).count() > set.len() / 2;
        self.configurations.iter().all(is_there)
    }

    /// Tells whether the dead may have acknowledged writes that no living voter has.
    pub(crate) fn may_dead_have_more(&self) -> bool {
        self.claim.is_some() || self.configurations.iter().any(|set| are_dead_a_quorum(self, set))
    }

    /// All who vote, before or after a change that is under way.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.configurations.iter().flatten().copied().collect()
    }

    /// Tells whether others may go on too, so that the survivors must begin a branch.
    pub(crate) fn is_in_doubt(&self) -> bool {
        doubt(self).is_some() || silent(self).is_some()
    }

    /// The others that have answered.
    pub(crate) fn answering(&self) -> impl Iterator<Item = NodeId> {
        let answers = |it: &Other| {
            matches!(it.told, SurveyAnswer::Free { .. } | SurveyAnswer::Promised { .. })
        };
        self.others
            .iter()
            .filter(move |(id, it)| answers(it) && !is_out(self, **id))
            .map(|(id, _)| *id)
    }

    /// Tells whether the time has come to continue without proof.
    pub(crate) fn is_overdue(&self) -> bool {
        !self.is_pinned && self.continue_after.is_some_and(|after| self.silence >= after)
    }

    /// The voters that are proven dead.
    pub(crate) fn dead(&self) -> BTreeSet<NodeId> {
        self.voters().into_iter().filter(|id| is_dead(self, *id)).collect()
    }
}

/// Decides.
pub(crate) fn decide(view: &View) -> Action {
    let is_member = view.configurations.iter().flatten().next().is_some();
    let is_alone = view.configurations.iter().flatten().all(|id| *id == view.node);
    if !is_member || is_alone {
        return Action::Rest;
    }
    if view.has_quorum() && view.is_led {
        return Action::Rest;
    }
    if let Some(claim) = view.claim.filter(|claim| !is_void(view, claim)) {
        return if is_dead(view, claim.by) {
            let (by, decides) = (claim.by, "those who followed it, or `quorate recover`, decide");
            Action::Halt(format!(
                "node {by} went on without this one and has died since; {decides}"
            ))
        } else {
            Action::Follow(claim)
        };
    }
    if let Some(other) = other_to_leave(view).filter(|_| view.has_quorum()) {
        return Action::TakeOver(other);
    }
    if view.is_other_led && !view.is_pinned {
        return Action::Halt(format!(
            "{}; another cluster of this fleet serves",
            without_leader(view)
        ));
    }
    match doubt(view) {
        Some(Doubt::Open(reason)) if !view.is_overdue() => {
            Action::Halt(format!("{reason}; {REMEDY}"))
        }
        Some(Doubt::Strangers(reason)) if !view.is_overdue() && !may_branch(view) => {
            Action::Halt(format!("{reason}; `quorate recover` decides"))
        }
        Some(_) | None => among_the_living(view),
    }
}

/// Tells whether survivors may go on although nodes that they have never heard of might do so too.
pub(crate) fn may_branch(view: &View) -> bool {
    let has_waited =
        view.lost_for >= PROOF_AGE && (view.is_current || view.silence >= NEWCOMERS_WAIT);
    view.is_open_fleet && !view.is_pinned && has_waited
}

/// Tells whether a node can do nothing more in this incarnation.
fn is_out(view: &View, id: NodeId) -> bool {
    is_dead(view, id) || view.others.get(&id).is_some_and(|other| other.has_left)
}

fn is_dead(view: &View, id: NodeId) -> bool {
    view.others.get(&id).is_some_and(|other| matches!(other.evidence, Evidence::Dead { .. }))
}

fn are_dead_a_quorum(view: &View, voters: &BTreeSet<NodeId>) -> bool {
    voters.iter().filter(|id| is_dead(view, **id)).count() > voters.len() / 2
}

/// Tells whether no living node has what the claimant did alone.
fn is_void(view: &View, claim: &Claim) -> bool {
    !claim.is_shared && is_dead(view, claim.by)
}

/// The other one of two voters, if this node may go on without it and has waited long enough. Of more than two, a stopped one needs
/// not be missed. One with its data on disk could not follow.
fn other_to_leave(view: &View) -> Option<NodeId> {
    let other = *view.voters().iter().find(|id| **id != view.node)?;
    let is_here = view.others.get(&other).is_some_and(|other| other.is_in_memory);
    let is_due = view.is_current && view.silence >= view.silence_max;
    let has_all = has_all_of_two(&view.configurations, view.node, other);
    (has_all && is_here && is_due && !view.is_durable).then_some(other)
}

/// Tells whether `node` and `other` are all who vote, and nothing can be decided without `node`. `configurations` are the newest in
/// its log: while the voters change, those before and those after the change.
///
/// The change itself is decided by both sets. What comes after it needs those after it, and so `node`, if it is among them.
pub(crate) fn has_all_of_two(
    configurations: &[BTreeSet<NodeId>],
    node: NodeId,
    other: NodeId,
) -> bool {
    let voters: BTreeSet<_> = configurations.iter().flatten().copied().collect();
    let remains = configurations.last().is_some_and(|after| after.contains(&node));
    remains && voters == BTreeSet::from([node, other])
}

fn without_leader(view: &View) -> String {
    let (voters, dead) = (view.voters().len(), view.dead().len());
    format!("no leader with a quorum of the {voters} voters is heard; {dead} are known to be dead")
}

/// Why the old incarnation may go on elsewhere.
enum Doubt {
    /// Nodes that this one knows of may live and go on.
    Open(String),
    /// Only nodes that this one has never heard of can.
    Strangers(String),
}

fn doubt(view: &View) -> Option<Doubt> {
    if view.has_quorum() {
        return Some(Doubt::Open(without_leader(view)));
    }
    for id in view.voters().iter().filter(|id| **id != view.node) {
        let other = view.others.get(id);
        match other.map_or(Evidence::Unknown, |other| other.evidence) {
            Evidence::Unknown if !other.is_some_and(|other| other.is_probed || other.has_left) => {
                let reason =
                    format!("the majority is dead, and nothing proves whether voter {id} lives");
                return Some(Doubt::Open(reason));
            }
            Evidence::Dead { is_durable: true } => {
                let reason = format!(
                    "the majority is dead, but voter {id} keeps its data on disk: start it again"
                );
                return Some(Doubt::Open(reason));
            }
            Evidence::Dead { is_durable: false } | Evidence::Alive | Evidence::Unknown => {}
        }
    }
    // If the dead voters were a quorum without any living voter, they may have handed their votes
    // on before they died.
    let could_move = view.configurations.iter().all(|set| are_dead_a_quorum(view, set));
    let apart_max =
        if view.is_open_fleet && !view.is_pinned { APART_MAX_IN_FLEET } else { APART_MAX };
    let reason = match view.apart {
        _ if !view.is_current => {
            "the voters that this node knows of are dead, but it has not caught up".to_owned()
        }
        _ if view.others.values().any(|other| other.has_left) => {
            "the majority is dead or has gone to another cluster".to_owned()
        }
        _ if view.is_promised_away && view.is_open_fleet => {
            "the majority is dead, and another node may have gone on".to_owned()
        }
        None => "the majority is dead, and this node has had no leader since its start".to_owned(),
        Some(apart) if could_move && apart > apart_max => format!(
            "the majority is dead, and this node was apart from it for {apart:?} before, more than {apart_max:?}"
        ),
        Some(_) => return None,
    };
    Some(Doubt::Strangers(reason))
}

/// A member that may live and does not answer.
fn silent(view: &View) -> Option<NodeId> {
    let is_silent = |it: &Other| it.is_known && it.told == SurveyAnswer::Silent;
    view.others.iter().find(|(id, it)| is_silent(it) && !is_out(view, **id)).map(|(id, _)| *id)
}

/// What is left to settle among those who live.
fn among_the_living(view: &View) -> Action {
    let living: Vec<_> = view.others.iter().filter(|(id, _)| !is_out(view, **id)).collect();
    if living.iter().any(|(_, other)| other.told == SurveyAnswer::Led) {
        return Action::Rest;
    }
    if living.iter().any(|(_, other)| other.told == SurveyAnswer::Nothing) {
        let unasked = living.iter().filter(|(_, other)| other.told == SurveyAnswer::Nothing);
        return Action::Ask(unasked.map(|(id, _)| **id).collect());
    }
    if let Some(id) = silent(view).filter(|_| !view.is_overdue()) {
        return Action::Halt(format!(
            "the majority is dead, and node {id} lives or may live, and does not answer; {REMEDY}"
        ));
    }
    let here: BTreeSet<_> = view.answering().chain([view.node]).collect();
    let can_elect = |set: &BTreeSet<NodeId>| set.intersection(&here).count() > set.len() / 2;
    if view.configurations.iter().all(can_elect) {
        return Action::Halt(without_leader(view));
    }
    let able = living.iter().filter(|(_, other)| other.may_continue);
    let best = able
        .filter_map(|(id, other)| match other.told {
            SurveyAnswer::Free { last } | SurveyAnswer::Promised { last } => {
                Some((other.is_current, last, Reverse(**id)))
            }
            SurveyAnswer::Nothing | SurveyAnswer::Silent | SurveyAnswer::Led => None,
        })
        .chain(view.may_vote.then_some((view.is_current, view.last, Reverse(view.node))))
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
    // One that cannot continue itself may have answered writes. This node gets them as its follower.
    let index = |last: Option<LogId>| last.map(|id| id.index());
    let has_more = |it: &Other| matches!(it.told, SurveyAnswer::Free { last } if last > view.last && index(last) > index(view.last));
    if view.lost_for < CATCH_UP_MAX
        && let Some((id, _)) = living.iter().find(|(_, it)| it.is_probed && has_more(it))
    {
        return Action::Halt(format!(
            "the majority is dead, and this node catches up with node {id}"
        ));
    }
    let free = living.iter().filter(|(_, other)| matches!(other.told, SurveyAnswer::Free { .. }));
    let free: Vec<_> = free.map(|(id, _)| **id).collect();
    if free.is_empty() { Action::Reform } else { Action::Collect(free) }
}

#[cfg(test)]
mod tests;
