//! Decides which draining nodes give up their votes. A node *drains* when it expects to be shut
//! down, but still serves.
//!
//! A draining process may run for hours, and is then often killed without notice. The cluster
//! should survive that kill, and until then as many other failures as it did before. Two rules
//! follow from this, and the first takes precedence:
//!
//! 1. The nodes that stay get a majority of the votes.
//! 2. A draining node keeps one of the other votes, unless the cluster can survive the loss of as
//!    many processes, zones and machines without it. A node that is still catching up does not
//!    count as a replacement yet.
//!
//! | voters | draining | result |
//! |---|---|---|
//! | three, without a spare | one | It keeps its vote, so that any one machine may fail. |
//! | three, with a spare on a fourth machine or on the draining node's | one | The spare takes the vote. |
//! | three, with spares only beside the other two | one | It keeps its vote, because two votes on one machine would make that machine essential. |
//! | two | one | The other node votes alone, because two voters would not survive the kill. |
//! | three, without a spare | two | The third votes alone, for the same reason. Its own failure then halts the cluster. |
//! | three, of which one is dead | one | The third votes alone, once the dead one is due for replacement. |
//! | any | all | The drains change nothing, and nodes that have given up their votes get them back. |
//!
//! A draining leader hands its leadership to a voter that stays. `node/lifetime/drain.rs` gossips which
//! nodes drain, so that every later leader knows. It also gossips which of them keep their votes,
//! so that their `drain()` can return.

use std::borrow::Cow;
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::ordered::{ColdSort, OrdMap};
use quorate_base::time::timeouts;

use super::choice;
use super::view::{Liveness, NodeView, Nodes, View};

/// Delay before a drain has an effect. Lets processes that are stopped together learn of each
/// other's drains, so that leadership does not bounce between them.
const DRAIN_DELAY: Duration = Duration::from_millis(250);

/// How many nodes, zones or machines a voter set can lose. More is better, in this order, as for
/// voters that do not drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Tolerance {
    nodes: usize,
    zones: usize,
    machines: usize,
}

/// What may fail as a whole. An unknown zone or machine is shared with no other node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Domain<'a> {
    Zone(&'a str),
    Machine { zone: &'a str, host: &'a str },
    Node(NodeId),
}

impl Tolerance {
    fn of(view: &View, voters: &Nodes) -> Self {
        let machine = |id: &NodeId| match view.nodes.get(id).filter(|it| !it.host.is_empty()) {
            Some(node) => Domain::Machine { zone: &node.zone, host: &node.host },
            None => Domain::Node(*id),
        };
        let zone = |id: &NodeId| match view.nodes.get(id).filter(|it| !it.zone.is_empty()) {
            Some(node) => Domain::Zone(&node.zone),
            None => machine(id),
        };
        let minority = voters.len().saturating_sub(1) / 2;
        Self {
            nodes: minority,
            zones: domains_within(voters.iter().map(zone), minority),
            machines: domains_within(voters.iter().map(machine), minority),
        }
    }
}

/// Returns how many of the largest failure domains together have at most `votes` votes. `domains`
/// has the domain of each voter.
fn domains_within<'a>(domains: impl Iterator<Item = Domain<'a>>, votes: usize) -> usize {
    let mut counts = OrdMap::<_, usize>::new();
    domains.for_each(|domain| *counts.entry(domain).or_default() += 1);
    let mut sizes: Vec<usize> = counts.values().copied().collect();
    sizes.cold_sort();
    let sums = sizes.iter().rev().scan(0, |sum, size| {
        *sum += size;
        Some(*sum)
    });
    sums.take_while(|sum| *sum <= votes).count()
}

/// The best use of a set of nodes that stay.
struct Arrangement {
    /// The draining nodes that are needed as voters.
    kept: Nodes,
    /// The voters that the planner would choose if it could start over.
    voters: Nodes,
}

/// Returns the view in which the draining nodes that are not needed as voters count as leaving.
///
/// A node that is still catching up relieves no voter, however long that takes.
pub(super) fn mark_unneeded(view: &View) -> Cow<'_, View> {
    let Some(Arrangement { kept, .. }) = arrange(view, &ready_to_vote(view)) else {
        return Cow::Borrowed(view);
    };
    let mut marked = view.clone();
    for (id, node) in &mut marked.nodes {
        // A dead voter is replaced or kept by the usual rules.
        if !kept.contains(id) && view.liveness(*id) != Liveness::Dead {
            node.leaving = node.leaving.or_else(|| node.draining?.checked_sub(DRAIN_DELAY));
        }
    }
    Cow::Owned(marked)
}

/// Returns the nodes without a vote that will relieve a draining voter once they have caught up.
pub(super) fn future_voters(view: &View, current: &Nodes) -> Nodes {
    let draining_votes = |kept: &Nodes| kept.intersection(current).count();
    let Some(later) = arrange(view, &staying(view)) else { return Nodes::new() };
    let now = arrange(view, &ready_to_vote(view)).map_or_else(|| draining(view), |it| it.kept);
    let is_due = current.iter().any(|id| is_draining(view, *id));
    if is_due && draining_votes(&later.kept) < draining_votes(&now) {
        &later.voters - current
    } else {
        Nodes::new()
    }
}

/// Returns `true` if the node has been draining for long enough to act on it.
pub(super) fn is_draining(view: &View, id: NodeId) -> bool {
    view.nodes.get(&id).is_some_and(|node| node.draining >= Some(DRAIN_DELAY))
}

/// Returns the draining voters that need not wait for a change, because the cluster would go on
/// without all of them. Unless the plan `is_idle`, a successor first gets some time to catch up.
pub(crate) fn dispensable_voters(view: &View, is_idle: bool) -> Nodes {
    let [current] = view.configs.as_slice() else { return Nodes::new() };
    let mut drainers: Nodes = current.iter().copied().filter(|id| is_draining(view, *id)).collect();
    let others = view.count(&(current - &drainers), Liveness::Responsive);
    let has_waited = |node: &NodeView| is_idle || node.draining > Some(timeouts::CATCH_UP_TIMEOUT);
    drainers.retain(|id| *id != view.leader && view.nodes.get(id).is_some_and(has_waited));
    if others > current.len() / 2 { drainers } else { Nodes::new() }
}

/// Returns the voters that may be alive, and the candidates.
fn possible_voters(view: &View) -> Nodes {
    let may_stay = |id: &&NodeId| view.liveness(**id) <= Liveness::Silent && !view.is_leaving(**id);
    view.configs.iter().flatten().filter(may_stay).copied().chain(view.candidates()).collect()
}

fn draining(view: &View) -> Nodes {
    let mut nodes = possible_voters(view);
    nodes.retain(|id| view.nodes.get(id).is_some_and(|node| node.draining.is_some()));
    nodes
}

/// Returns the possible voters that do not drain. A voter counts until it is dead, so that a short
/// stall does not leave all votes to one node.
fn staying(view: &View) -> Nodes {
    let mut nodes = possible_voters(view);
    nodes.retain(|id| view.nodes.get(id).is_some_and(|node| node.draining.is_none()));
    nodes
}

/// Returns the staying nodes that have a vote, or could get one now.
fn ready_to_vote(view: &View) -> Nodes {
    let mut nodes = staying(view);
    nodes.retain(|id| is_voter(view, *id) || view.is_caught_up(*id));
    nodes
}

fn is_voter(view: &View, id: NodeId) -> bool {
    view.configs.iter().any(|voters| voters.contains(&id))
}

/// Adds as few draining nodes to `staying` as give the best tolerance, while they are a minority.
/// Returns `None` if no node drains, or if none of `staying` answers.
fn arrange(view: &View, staying: &Nodes) -> Option<Arrangement> {
    let mut spare = draining(view);
    if spare.is_empty() || view.count(staying, Liveness::Responsive) == 0 {
        return None;
    }
    let choose = |pool: &Nodes| choice::goal(view, &Nodes::new(), pool);
    let mut best = Arrangement { kept: Nodes::new(), voters: choose(staying) };
    let mut pool = staying.clone();
    for count in 1..=view.target / 2 {
        let Some(next) = most_useful(view, &pool, &spare) else { break };
        spare.remove(&next);
        pool.insert(next);
        let voters = choose(&pool);
        let is_minority = count * 2 < voters.len();
        if is_minority && Tolerance::of(view, &voters) > Tolerance::of(view, &best.voters) {
            best = Arrangement { kept: &pool - staying, voters };
        }
    }
    Some(best)
}

/// Picks the draining node that shares the least with `pool`. A voter wins a tie, so that votes do
/// not move between draining nodes.
fn most_useful(view: &View, pool: &Nodes, draining: &Nodes) -> Option<NodeId> {
    draining.iter().copied().min_by_key(|id| {
        let (zones, hosts) = choice::colocation(view, *id, pool);
        let has_ended = view.session(*id).is_none();
        (has_ended, view.distance(*id).0, zones, hosts, !is_voter(view, *id), *id)
    })
}
