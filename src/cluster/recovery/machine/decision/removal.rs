//! Decides whether a recovery may stop waiting for silent replicas because the platform has removed
//! their containers from DNS. It does no I/O.
//!
//! A recovery normally waits for every node that may have later log entries (a *holder*), but a
//! removed container never answers. `src/node/fleet/dns_history.rs` says when an address counts
//! as *dropped*, and what that assumes. The survivors always mark their history as a new branch, so
//! that a wrong answer of DNS ends in a merge. Invariant: no holder that answers, or is alive in
//! gossip, counts as removed.
//!
//! A node that was suspended continues in neither case until it has had a leader again, because the
//! others may have continued without it (`src/node/fleet/pause_detector.rs`). A pinned cluster,
//! such as one with a data folder, never uses this rule, and neither does one that does not trust
//! DNS (`src/node/fleet/dns_history.rs`).
//!
//! With a store, the lease still decides; see `may_take_early` in `store.rs`.
//!
//! The fleet still waits for an operator if the node with the newest copy is not listed, or if a
//! missing holder has run outside the name. It waits for the platform while a dead voter stays
//! listed.

use std::net::IpAddr;
use std::time::Duration;

use quorate_base::ids::{NodeId, Placement};
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_raft::replica::record::{Kind, Record};

use super::{Peer, View, Wait};
use crate::recovery::machine::facts::{Arrival, DnsView, Seniority};

/// How old an answer from a cache usually is. With half of the votes, that is enough: a wrong answer
/// alone cannot make two sides serve then.
const USUAL_CACHE_TIME: Duration = Duration::from_secs(10);

/// What the nodes that continue without removed holders have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// Half of the votes, and so every acknowledged write.
    Complete,
    /// Fewer votes. The removed nodes may have acknowledged later writes.
    Lossy,
}

/// Judges the holders that are `missing`, if the history is to continue from `copy`. `frontier` has
/// the records whose holders may be ahead of it.
///
/// Returns `None` if DNS does not account for them, and an error if other nodes must answer first.
///
/// A running member without a leader treats a holder as *removed* if gossip does not hear it, and
/// its address is dropped. It also does so if the address is still listed, but now belongs, with
/// its port, to a process with another host name. What follows depends on the votes of the listed
/// nodes that answer:
///
/// | they have | they continue when | what is lost |
/// |---|---|---|
/// | half of the votes in each set of voters, and no later formation was promised | all other voters are removed | nothing, because each majority has a member among them |
/// | fewer | they are one side of a deploy, all other holders and replicas are removed, and every listed address answers or refuses packets | the last writes of the removed majority, with a report |
///
/// A cache may still give an answer from before an address was listed. So an address that this node
/// saw appear counts as removed no earlier than 10 s after that, or 30 s in the second case. In the
/// second case, at most half of the missing voters' machines may be ones that this node has never
/// seen listed, because those may run outside the name.
///
/// A minority needs no sign of a deploy if only one holder is missing, as with one of two, or if
/// the URL has `trust_dns=true`. Every other minority waits for the majority, a store's lease, or
/// `quorate recover`. That includes one of three nodes that started together or one by one, however
/// young the fleet is.
pub(super) fn judge(
    view: &View,
    copy: &Record,
    frontier: &[&Record],
    missing: &OrdMap<NodeId, Placement>,
) -> Option<Result<Removal, Wait>> {
    if missing.is_empty() || view.dns.listed.is_empty() || view.local.report.is_pinned {
        return None;
    }
    if view.dns.was_suspended {
        // The others may have removed this node, and served, before they were dropped in turn.
        return None;
    }
    let is_voter = |node: &NodeId| copy.position.voters.iter().any(|set| set.contains(node));
    let is_last = frontier.iter().all(|it| it.has_position() && it.compare(copy).is_le())
        && view.destinations_beside(copy).is_empty();
    let is_listed = |peer: &Peer| view.dns.listed.contains(&peer.placement.address.ip());
    if is_last && view.has_half_of_votes(copy, is_listed) {
        let mut voters = missing.iter().filter(|(node, _)| is_voter(node));
        let are_removed = voters.all(|(node, at)| view.is_removed(*node, at, USUAL_CACHE_TIME));
        return are_removed.then_some(Ok(Removal::Complete));
    }
    // The others may be a majority that still serves, so no doubt may be left.
    let voters: Vec<_> = missing.keys().copied().filter(|it| !is_last || is_voter(it)).collect();
    let machines: OrdSet<_> =
        voters.iter().filter_map(|it| missing.get(it)).map(|it| it.address.ip()).collect();
    if !view.dns.is_trusted_alone && missing.len() > 1 && !is_deploy(view, &voters, machines.len())
    {
        return None;
    }
    if machines.iter().filter(|it| view.dns.unseen.contains(it)).count() * 2 > machines.len() {
        // They may run outside the name.
        return None;
    }
    let observers = view.sessions.iter().filter(|it| !view.accounts_for(it, Kind::Log));
    let mut absent = missing.iter().chain(observers.map(|it| (&it.0, &it.1)));
    if !absent.all(|(node, at)| view.is_removed(*node, at, DnsView::CACHE_TIME_MAX))
        || !view.living.iter().all(|node| view.has_replied(*node))
    {
        return None;
    }
    let silent = &view.dns.silent;
    Some(if silent.is_empty() { Ok(Removal::Lossy) } else { Err(Wait::Seeds(silent.clone())) })
}

/// Returns `true` if the nodes that answer are one side of a deploy, and `voters` the other.
///
/// Some DNS servers also drop machines that are only cut off. DNS then looks the same whether a
/// majority has ended or is running behind a partition, so a minority needs a second sign: that a
/// deploy is under way. Each node notes, when it first meets another, which of the two has joined
/// the other, and that note counts for ten minutes (`src/node/fleet/join_order.rs`). Every listed
/// survivor that has a copy and may vote must report the same about the missing voters:
///
/// | event | what each survivor reports | machines of the listed members |
/// |---|---|---|
/// | a deploy that the platform names | All missing voters belong to other deployments. The survivor has joined one of them, or they have all joined it. | any number |
/// | a deploy without a name | The survivor has joined all of them. | at least as many as the missing voters had |
/// | a broken release without a name, which the platform has removed again | They have all joined the survivor. | the same |
///
/// A scale-out that doubles a fleet cannot be told from a deploy without a name.
///
/// Without names, only the number of their `machines` tells a deploy from a fleet whose nodes
/// started one by one. An empty node does not count, because it may replace one behind a cut.
fn is_deploy(view: &View, voters: &[NodeId], machines: usize) -> bool {
    let has_copy = |peer: &Peer| peer.copies().any(|it| it.node == peer.node);
    let listed = || view.peers().filter(|it| view.dns.listed.contains(&it.placement.address.ip()));
    // A worker may outlast many deploys.
    let reporters: Vec<_> = listed().filter(|it| has_copy(it) && it.report.may_vote).collect();
    let all_say = |voter: &NodeId, test: fn(&Arrival) -> bool| {
        let says =
            |peer: &&Peer| peer.report.arrivals.iter().any(|it| it.node == *voter && test(it));
        !reporters.is_empty() && reporters.iter().all(says)
    };
    let is_older = |voter: &NodeId| all_say(voter, |it| it.seniority == Seniority::Older);
    let is_newer = |voter: &NodeId| all_say(voter, |it| it.seniority == Seniority::Newer);
    let is_other = |voter: &NodeId| all_say(voter, |it| it.is_other_deployment);
    let members = listed().filter(|it| has_copy(it) || it.report.is_light);
    let survivors: OrdSet<IpAddr> = members.map(|it| it.placement.address.ip()).collect();

    let is_undone = voters.iter().all(is_newer);
    if voters.iter().all(is_other) {
        return is_undone || voters.iter().any(is_older);
    }
    (is_undone || voters.iter().all(is_older)) && survivors.len() >= machines
}

impl View {
    /// Returns the members that DNS shows to have ended. A mistake would cost only their sessions.
    pub(crate) fn removed_members(&self) -> Vec<NodeId> {
        let is_removed = |(node, placement): &&(NodeId, Placement)| {
            !self.has_replied(*node) && self.is_removed(*node, placement, Duration::ZERO)
        };
        self.sessions.iter().filter(is_removed).map(|(node, _)| *node).collect()
    }

    /// Returns `true` if DNS has dropped a holder's address, or another container has got it. For
    /// `cache_time` after a listing, an answer from before it may still arrive.
    fn is_removed(&self, node: NodeId, placement: &Placement, cache_time: Duration) -> bool {
        let ip = placement.address.ip();
        let has_its_address = |peer: &Peer| {
            peer.placement.address == placement.address && peer.placement.host != placement.host
        };
        let is_reused = self.dns.listed.contains(&ip) && self.peers().any(has_its_address);
        let is_dropped = self.dns.dropped.iter().any(|(it, age)| *it == ip && *age >= cache_time);
        !self.living.contains(&node) && (is_dropped || is_reused)
    }

    /// Returns `true` if the running members of the formation of `copy` for which `counts` holds are
    /// half of each set of voters. Every majority then has a member among them.
    pub(super) fn has_half_of_votes(&self, copy: &Record, counts: impl Fn(&Peer) -> bool) -> bool {
        let is_log = |it: &&Record| it.kind == Kind::Log && it.formation() == copy.formation();
        let logs = self.peers().filter(|it| counts(it)).flat_map(Peer::records).filter(is_log);
        let members: Vec<_> = logs.map(|it| it.node).collect();
        let voters = &copy.position.voters;
        !voters.is_empty()
            && voters.iter().all(|set| {
                set.iter().filter(|node| members.contains(node)).count() * 2 >= set.len()
            })
    }
}

/// Returns the only other voter, if no entry can be committed without the node that has `copy`.
pub(crate) fn only_other_voter(copy: &Record) -> Option<NodeId> {
    let [voters] = &copy.position.voters[..] else { return None };
    let is_pair = copy.kind == Kind::Log && voters.len() == 2 && voters.contains(&copy.node);
    voters.iter().copied().find(|it| *it != copy.node).filter(|_| is_pair)
}
