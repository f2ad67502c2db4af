//! The leader's choice of the nodes that keep a copy of the state. In a small cluster all do; in a
//! large one, only the voters and a few spares, spread over machines and zones.
//!
//! [`plan`] is a pure function, and `light/roles.rs` makes each node follow its role.
//! `SessionRole` lists the roles. With the default settings, the plan follows these rules:
//!
//! - In a fleet of up to eight nodes, every node has a copy.
//! - In a larger fleet, the voters and two spares have one, on as many zones and machines as
//!   possible.
//! - One replica is among the newest quarter of the nodes, and the oldest node is a replica once it
//!   has been the oldest for 30 s. A deploy keeps the newest nodes and a scale-down keeps the
//!   oldest, so either finds a copy in place. The price is that a rolling update moves the state a
//!   few more times. If one of these two replicas shares a machine with another, the leader keeps
//!   one more.
//! - A replica that is silent, draining or leaving does not count, so its successor is promoted at
//!   once.
//! - A spare is demoted only above ten nodes, and only after 3 s in which the other replicas were
//!   healthy.
//!
//! Invariant: a replica is demoted only if that makes no promotion due, so repeated planning comes
//! to rest.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::{Placement, SessionId};
use quorate_base::ordered::OrdMap;
use quorate_base::time::{beat, timeouts};
use quorate_data::command::Action;
use quorate_data::command::entry::SessionRole;
use quorate_raft::replica::copy::CopyMode;
use tokio::time::{Instant, timeout};

use super::machines::{Machines, can_spread};
use super::shared::Voters;

/// Number of replicas beside the voters.
const SPARES: usize = 2;
const ZONES_WANTED: usize = 3;
/// A small fleet may grow by this many nodes, as in a deploy, before any loses its copy.
const SURGE: usize = 2;
/// How long a copy for the newest node must have been due. More nodes may be about to start.
const NEWEST_DELAY: Duration = Duration::from_secs(1);
/// How long a demotion must have been due.
const DEMOTION_DELAY: Duration = Duration::from_secs(3);
/// How long a node must have been the oldest to get a copy. In a rolling update, each node is the
/// oldest for a moment before it leaves.
const OLDEST_DELAY: Duration = Duration::from_secs(30);
/// How long a new light node may take to announce its machine. Then its host name counts.
const MACHINE_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT;

/// A node's condition, from best to worst. [`promotion`] relies on this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Good,
    /// Promoted, but without its copy so far.
    CatchingUp,
    Draining,
    /// Silent, leaving, or stuck in its promotion.
    Lost,
}

/// A node with a session, as the plan sees it. It need not have a copy.
#[derive(Clone, Copy, Debug)]
struct Member<'a> {
    session: SessionId,
    role: SessionRole,
    zone: &'a str,
    /// The node's machine, or `None` while it may still announce one.
    host: Option<&'a str>,
    health: Health,
    /// Whether the node is a voter or a learner in Raft.
    is_in_group: bool,
    may_vote: bool,
}

#[derive(Clone, Copy, Debug)]
struct Goal {
    voters: usize,
    replicas: usize,
    /// Up to this many nodes, all get a copy.
    small_fleet: usize,
    /// Up to this many nodes, none loses its copy.
    surge: usize,
}

/// A new role for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    session: SessionId,
    role: SessionRole,
    /// How long the change must have been due.
    delay: Duration,
}

impl Change {
    const fn promotion(session: SessionId, delay: Duration) -> Self {
        Self { session, role: SessionRole::Replica, delay }
    }
}

/// Returns the next change of a role. `nodes` are ordered from the oldest to the newest.
fn plan(nodes: &[Member<'_>], goal: Goal) -> Option<Change> {
    if let Some(session) = promotion(nodes.iter().copied(), goal) {
        return Some(Change::promotion(session, Duration::ZERO));
    }
    let is_unsettled = |it: &Member<'_>| {
        it.health == Health::CatchingUp || it.is_in_group && it.health == Health::Lost
    };
    if nodes.iter().any(is_unsettled) {
        return None;
    }
    let [newest, oldest] = ends(nodes, goal);
    let fill = |end: &[Member<'_>], delay| {
        let last = end.last().filter(|_| end.iter().all(|it| !it.role.has_copy()))?;
        Some(Change::promotion(last.session, delay))
    };
    if let Some(change) = fill(&newest, NEWEST_DELAY) {
        return Some(change);
    }
    let is_last_at_end = |spare: &Member<'_>| {
        let is_last = |end: &Vec<Member<'_>>| {
            end.iter().filter(|it| it.role.has_copy()).map(|it| it.session).eq([spare.session])
        };
        is_last(&newest) || is_last(&oldest)
    };
    let is_spare = |it: &&Member<'_>| {
        it.role == SessionRole::Replica && !it.is_in_group && it.health == Health::Good
    };
    let light_role =
        |it: &Member<'_>| if it.may_vote { SessionRole::Light } else { SessionRole::Never };
    let is_surplus = |spare: &&Member<'_>| {
        let role = light_role(spare);
        let after = nodes
            .iter()
            .map(|it| if it.session == spare.session { Member { role, ..*it } } else { *it });
        nodes.len() > goal.surge && !is_last_at_end(spare) && promotion(after, goal).is_none()
    };
    // The oldest goes first, because a deploy replaces it first.
    if let Some(spare) = nodes.iter().filter(is_spare).find(is_surplus) {
        return Some(Change {
            session: spare.session,
            role: light_role(spare),
            delay: DEMOTION_DELAY,
        });
    }
    fill(&oldest, OLDEST_DELAY)
}

/// Returns the newest quarter of the nodes that can take over, and the oldest of them.
///
/// Each of the two needs a replica. A deploy keeps the newest nodes and a scale-down the oldest, so
/// either finds a copy in place. Otherwise the state would have to move within the grace period.
fn ends<'a>(nodes: &[Member<'a>], goal: Goal) -> [Vec<Member<'a>>; 2] {
    let can_take_over = |it: &&Member<'a>| {
        let is_willing = it.role.has_copy() || it.role == SessionRole::Light;
        is_willing && it.may_vote && it.health == Health::Good
    };
    let has_spares = goal.replicas >= goal.voters + SPARES;
    let all: Vec<_> = nodes.iter().filter(|_| has_spares).filter(can_take_over).copied().collect();
    let newest = all.iter().skip(all.len().saturating_sub((all.len() / 4).max(1)));
    [newest.copied().collect(), Vec::from_iter(all.first().copied())]
}

/// Returns the light node that should get a copy now, if any.
///
/// One is due in a small fleet, or if the replicas are too few or cover too few machines or zones.
/// Nodes that are still catching up count as replicas, or each round would promote another.
fn promotion<'a>(
    nodes: impl ExactSizeIterator<Item = Member<'a>> + Clone,
    goal: Goal,
) -> Option<SessionId> {
    let replicas: Vec<_> = nodes.clone().filter(|it| it.role.has_copy() && it.may_vote).collect();
    let up_to = |health| replicas.iter().filter(move |it| it.health <= health);
    let zones: BTreeSet<_> = up_to(Health::CatchingUp).map(|it| it.zone).collect();
    let hosts: BTreeSet<_> = up_to(Health::CatchingUp).filter_map(|it| it.host).collect();
    // Five votes in three zones need a second replica in two of them.
    let willing = nodes.clone().filter(|it| it.role == SessionRole::Light || it.role.has_copy());
    let lacks_zones = !can_spread(up_to(Health::CatchingUp).map(|it| it.zone), goal.voters)
        && can_spread(willing.filter(|it| it.may_vote).map(|it| it.zone), goal.voters);
    let needs_replica = |zone: &str| {
        let count = up_to(Health::CatchingUp).filter(|it| it.zone == zone).count();
        count == 0 && zones.len() < ZONES_WANTED || lacks_zones && count < goal.voters / 2
    };
    let best = |role| {
        let candidates = nodes.clone().filter(|it| it.role == role && it.health == Health::Good);
        let rank = |it: Member<'a>| {
            let is_new_host = it.host.is_some_and(|host| !hosts.contains(host));
            (needs_replica(it.zone), is_new_host, !zones.contains(it.zone), it.session)
        };
        candidates.map(rank).max()
    };
    let Some((is_needed_zone, is_new_host, _, session)) = best(SessionRole::Light) else {
        let is_short = up_to(Health::Draining).count() < goal.replicas;
        return best(SessionRole::Reserve).filter(|_| is_short).map(|(.., session)| session);
    };
    // If each promoted node is lost at once, as in an overload, more of them only add load.
    let promoted = replicas.iter().filter(|it| it.role == SessionRole::Replica);
    let is_wanted = up_to(Health::CatchingUp).count() < goal.replicas
        || is_new_host && hosts.len() < goal.replicas
        || is_needed_zone;
    let is_overloaded =
        promoted.filter(|it| it.health == Health::Lost).count() >= goal.replicas * 3;
    let is_due = nodes.len() <= goal.small_fleet || is_wanted && !is_overloaded;
    is_due.then_some(session)
}

#[derive(Default)]
struct Timers {
    catching_up_since: OrdMap<SessionId, Instant>,
    first_seen: OrdMap<SessionId, Instant>,
    /// The change that is due, and since when.
    due: Option<(Change, Instant)>,
}

impl Timers {
    /// Returns `change` once it has been due for its delay. A run of demotions waits only once.
    fn after_delay(&mut self, change: Option<Change>) -> Option<Change> {
        let earlier = self.due.take();
        let change = change?;
        let is_same = |(before, _): &(Change, Instant)| {
            before.role.has_copy() == change.role.has_copy()
                && before.delay == change.delay
                && (before.session == change.session || change.delay != OLDEST_DELAY)
        };
        let since = earlier.filter(is_same).map_or_else(Instant::now, |(_, since)| since);
        self.due = Some((change, since));
        (since.elapsed() >= change.delay).then_some(change)
    }
}

/// Changes roles while this node leads.
pub(crate) async fn run(shared: Arc<Voters>) {
    let replica = &shared.replica;
    let mut timers = Timers::default();
    loop {
        beat::next(if timers.due.is_some() {
            timeouts::POLL_INTERVAL
        } else {
            timeouts::REST_INTERVAL
        })
        .await;
        if !replica.is_leader()
            || !shared.observers.has_live_leader()
            || !replica.has_applied_term()
        {
            timers = Timers::default();
            continue;
        }
        while let Some((session, from, to)) = next_change(&shared, &mut timers) {
            let node = replica.state.node_of(session).map(tracing::field::display);
            tracing::info!(node, ?from, ?to, "changing a node's role");
            let _late = timeout(
                timeouts::CALL_TIMEOUT,
                shared.requests.propose(Action::set_role(session, from, to)),
            )
            .await;
            if replica.state.roster.role(session) != Some(to) || !to.has_copy() {
                break;
            }
        }
    }
}

/// Returns the session whose role should change now, with its current and its new role.
fn next_change(
    shared: &Voters,
    timers: &mut Timers,
) -> Option<(SessionId, SessionRole, SessionRole)> {
    let replica = &shared.replica;
    let roster = &shared.replica.state.roster;
    let clocks = &shared.requests.session_clocks;
    let roles = roster.roles.lock().clone();
    if roles.values().all(|role| *role == SessionRole::Pinned) || replica.state.is_light() {
        return None;
    }
    let leavers = shared.leavers();
    let draining = shared.tracker.lock().draining.clone();
    let group = replica.membership();
    let mode = replica.local.policy.copy;
    let silence_max =
        replica.timing().session_timeout * 3 / 4 * replica.links.transport.load().grace_factor();
    let before = std::mem::take(&mut timers.catching_up_since);
    let sessions = roster.all.borrow();
    let machines = Machines::new(&replica.links.peers, &sessions);
    timers.first_seen.retain(|session, _| roles.contains_key(session));
    let mut nodes = Vec::with_capacity(sessions.len());
    for (session, role, peer) in
        roles.iter().filter_map(|(id, it)| Some((*id, *it, sessions.get(id)?)))
    {
        let is_catching_up = role.has_copy() && clocks.has_gateway(session);
        let since =
            is_catching_up.then(|| before.get(&session).copied().unwrap_or_else(Instant::now));
        timers.catching_up_since.extend(since.map(|since| (session, since)));
        let is_lost = leavers.contains(&peer.node)
            || clocks.idle_time(session) > Some(silence_max)
            || since.is_some_and(|since| since.elapsed() > timeouts::TRANSFER_TIMEOUT);
        let health = match () {
            () if is_lost => Health::Lost,
            () if draining.contains_key(&peer.node) => Health::Draining,
            () if is_catching_up => Health::CatchingUp,
            () => Health::Good,
        };
        let Placement { zone, host, .. } = &peer.placement;
        let age = timers.first_seen.entry(session).or_insert_with(Instant::now).elapsed();
        let may_announce = machines.lacks(peer.node, host) && age < MACHINE_TIMEOUT;
        let host = (role.has_copy() || !may_announce).then(|| machines.label(peer.node, host));
        let is_in_group = group.get_node(&peer.node).is_some();
        // A replica that only lacks a data folder counts, or every such node would be promoted.
        let is_willing = replica.links.peers.traits(peer.node).is_none_or(|it| it.may_vote);
        let may_vote = !role.has_copy() || is_willing;
        nodes.push(Member { session, role, zone, host, health, is_in_group, may_vote });
    }
    let small_fleet = mode.small_fleet();
    let voters = group.voter_ids().count().min(5).max(replica.voting().target);
    let goal = if let CopyMode::Count(replicas) = mode {
        Goal { voters, replicas, small_fleet, surge: small_fleet }
    } else {
        Goal { voters, replicas: voters + SPARES, small_fleet, surge: small_fleet + SURGE }
    };
    let Change { session, role, .. } = timers.after_delay(plan(&nodes, goal))?;
    Some((session, *roles.get(&session)?, role))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOAL: Goal = Goal { voters: 3, replicas: 5, small_fleet: 8, surge: 10 };

    /// One node for each letter, which names its host. The first three vote.
    fn fleet(hosts: &str, replicas: usize) -> Vec<Member<'_>> {
        let node = |at| Member {
            session: SessionId(at as u64),
            role: if at < replicas { SessionRole::Replica } else { SessionRole::Light },
            zone: "",
            host: Some(&hosts[at..=at]),
            health: Health::Good,
            is_in_group: at < 3,
            may_vote: true,
        };
        (0..hosts.len()).map(node).collect()
    }

    /// Follows the plan until it rests, and returns the healthy replicas.
    fn rest(mut nodes: Vec<Member<'_>>, goal: Goal) -> Vec<Member<'_>> {
        for _ in 0..nodes.len() * 2 {
            let Some(Change { session, role, .. }) = plan(&nodes, goal) else {
                nodes.retain(|it| it.role.has_copy() && it.health == Health::Good);
                return nodes;
            };
            nodes.iter_mut().find(|it| it.session == session).unwrap().role = role;
        }
        panic!("the plan does not rest: {nodes:?}");
    }

    /// Returns the hosts of the healthy replicas once the plan rests.
    fn settle(nodes: Vec<Member<'_>>) -> String {
        rest(nodes, GOAL).iter().filter_map(|it| it.host).collect()
    }

    #[test]
    fn the_spares_are_the_oldest_node_and_one_of_the_newest() {
        for size in [12, 24, 100] {
            let hosts = "a".repeat(size);
            let mut nodes = fleet(&hosts, 0);
            for (at, node) in nodes.iter_mut().enumerate() {
                node.is_in_group = (2..5).contains(&at);
                node.role = if (2..7).contains(&at) { SessionRole::Replica } else { node.role };
            }
            let replicas: Vec<_> = rest(nodes, GOAL).iter().map(|it| it.session.0).collect();
            assert_eq!(replicas, [0, 2, 3, 4, size as u64 - 1]);
        }
    }

    #[test]
    fn five_votes_in_three_zones_get_the_replicas_to_spread() {
        let zones = "aaaaaaabbbccc";
        let mut nodes = fleet("abcdefghijklm", 7);
        nodes.iter_mut().enumerate().for_each(|(at, it)| it.zone = &zones[at..=at]);
        let replicas = rest(nodes, Goal { voters: 5, replicas: 7, ..GOAL });
        assert!(can_spread(replicas.iter().map(|it| it.zone), 5), "{replicas:?}");
    }

    #[test]
    fn all_nodes_of_a_small_fleet_have_a_copy() {
        assert_eq!(settle(fleet("aaaabbbb", 3)), "aaaabbbb");
        assert_eq!(settle(fleet("aaaabbbbcc", 10)), "aaaabbbbcc");
    }

    #[test]
    fn a_large_fleet_keeps_two_spares_on_other_machines() {
        assert_eq!(settle(fleet("aaaaaaaaaaaaaaaa", 16)), "aaaaa");
        assert_eq!(settle(fleet("abcaaaaaddddeeee", 8)), "abcde");
    }

    #[test]
    fn replicas_that_leave_together_all_get_a_successor() {
        let mut nodes = fleet("aaaaabbbbbbb", 5);
        nodes[..5].iter_mut().for_each(|it| it.health = Health::Lost);
        assert_eq!(settle(nodes), "bbbbb");
    }

    #[test]
    fn a_reserve_replaces_a_lost_replica_but_not_a_draining_one() {
        let mut nodes = fleet("aaaaabbbbbbb", 5);
        nodes[5..].iter_mut().for_each(|it| it.role = SessionRole::Reserve);
        (nodes[3].health, nodes[4].health) = (Health::Draining, Health::Lost);
        assert_eq!(settle(nodes), "aaab");
    }

    #[test]
    fn no_copy_is_dropped_while_a_successor_catches_up() {
        let mut nodes = fleet("aaaaaaaaaaaa", 6);
        nodes[5].health = Health::CatchingUp;
        assert_eq!(plan(&nodes, GOAL), None);
    }
}
