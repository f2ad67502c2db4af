//! Finds out which nodes share a real machine, so that the votes can be spread, and reports a
//! machine or zone that has too many of them.
//!
//! A node's machine is `node.host` if that is set, and otherwise the kernel's boot id. Containers
//! have host names of their own, but share their machine's kernel and so its boot id. If all nodes
//! report the same boot id, their host names count instead. Replicas gossip the id, and light
//! nodes, which do not gossip, announce it in a claim (`node/fleet/capacity.rs`).
//!
//! Invariant: only the spread of votes and copies depends on this. Proofs of death and the memory
//! budget use the host name.

use std::collections::BTreeSet;

use quorate_base::ids::{NodeId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_data::command::entry::SessionRole;
use quorate_raft::replica::peers::Peers;
use quorate_raft::replica::roster::SessionPeers;

use super::shared::Voters;

/// The machines that are known by their boot id.
///
/// Empty if all nodes report the same boot id, as under Compose. Host names are then the only way
/// to tell what may fail separately.
#[derive(Debug, Default)]
pub(super) struct Machines {
    by_node: OrdMap<NodeId, String>,
    /// For the nodes that report none.
    by_host: OrdMap<String, String>,
}

impl Machines {
    pub(super) fn new(peers: &Peers, sessions: &SessionPeers) -> Self {
        let mut machines = Self::default();
        if !peers.has_several_machines() {
            return machines;
        }
        for peer in sessions.values() {
            let Some(boot) = peers.machine(peer.node) else { continue };
            // No host name has a space.
            let label = format!("boot {boot:016x}");
            if !peer.placement.host.is_empty() {
                machines.by_host.insert(peer.placement.host.clone(), label.clone());
            }
            machines.by_node.insert(peer.node, label);
        }
        machines
    }

    /// Returns `true` if other nodes are known by their boot id, and this one is not.
    pub(super) fn lacks(&self, node: NodeId, host: &str) -> bool {
        !self.by_node.is_empty() && self.known(node, host).is_none()
    }

    /// Returns a name that is equal for the nodes of one machine.
    pub(super) fn label<'a>(&'a self, node: NodeId, host: &'a str) -> &'a str {
        self.known(node, host).unwrap_or(host)
    }

    fn known(&self, node: NodeId, host: &str) -> Option<&str> {
        self.by_node.get(&node).or_else(|| self.by_host.get(host)).map(String::as_str)
    }
}

/// Returns `true` if nodes in these machines or zones, one for each item, can hold `voters` votes
/// so that no machine or zone has half of them or more.
pub(super) fn can_spread<'a>(domains: impl Iterator<Item = &'a str>, voters: usize) -> bool {
    let mut counts = OrdMap::<_, usize>::new();
    domains.for_each(|domain| *counts.entry(domain).or_default() += 1);
    let minority = voters.saturating_sub(1) / 2;
    counts.values().map(|count| minority.min(*count)).sum::<usize>() >= voters
}

/// Returns the machine or zone that has a majority of `voters` although it need not, and its number
/// of votes. `nodes` has the machine or zone of each node that may vote.
fn needless_majority<'a>(
    nodes: &OrdMap<NodeId, &'a str>,
    voters: &BTreeSet<NodeId>,
) -> Option<(&'a str, usize)> {
    let domains = || voters.iter().filter_map(|node| nodes.get(node).copied());
    let votes = domains().map(|domain| (domain, domains().filter(|it| *it == domain).count()));
    let (domain, count) = votes.max_by_key(|(_, count)| *count)?;
    let is_needless = !domain.is_empty()
        && count > voters.len() / 2
        && can_spread(nodes.values().copied(), voters.len());
    is_needless.then_some((domain, count))
}

impl Voters {
    /// Describes the zone or machine whose loss would halt the cluster, if other nodes could vote.
    pub(crate) fn vote_concentration(&self) -> Option<String> {
        let peers = &self.replica.links.peers;
        let roster = &self.replica.state.roster;
        let voters = self.replica.voters();
        let roles = roster.roles.lock().clone();
        let draining = self.tracker.lock().draining.clone();
        let sessions = roster.all.borrow();
        let machines = Machines::new(peers, &sessions);
        let eligible = sessions.iter().filter(|(session, peer)| {
            let is_unwilling =
                matches!(roles.get(session), Some(SessionRole::Reserve | SessionRole::Never));
            voters.contains(&peer.node)
                || !is_unwilling
                    && !draining.contains_key(&peer.node)
                    && peers.may_vote(peer.node)
                    && !peers.is_far(peer.node)
        });
        let nodes: OrdMap<NodeId, &Placement> =
            eligible.map(|(_, peer)| (peer.node, &peer.placement)).collect();
        let zones = nodes.iter().map(|(node, it)| (*node, it.zone.as_str())).collect();
        let hosts =
            nodes.iter().map(|(node, it)| (*node, machines.label(*node, &it.host))).collect();
        let (place, count) = if let Some((zone, count)) = needless_majority(&zones, &voters) {
            (format!("zone {zone}"), count)
        } else {
            let (machine, count) = needless_majority(&hosts, &voters)?;
            let there = voters.iter().filter(|node| hosts.get(node) == Some(&machine));
            let names: BTreeSet<_> =
                there.filter_map(|node| Some(nodes.get(node)?.host.as_str())).collect();
            (format!("one machine ({})", Vec::from_iter(names).join(", ")), count)
        };
        let total = voters.len();
        Some(format!(
            "{place} has {count} of {total} votes, so its loss would halt the fleet. The votes move when nodes elsewhere have the state; if this lasts, allow more replicas (the option copy), or restart a voter there"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_needless_only_if_other_places_could_take_its_votes() {
        // One node for each letter, which names its machine. The first ones vote.
        for (hosts, voters, expected) in [
            ("aabc", 3, Some(("a", 2))),
            ("aabb", 3, None),
            ("abca", 3, None),
            ("aaaabbc", 5, Some(("a", 4))),
            ("aaabcaa", 5, None),
            ("abc", 1, None),
        ] {
            let id = |at: usize| NodeId::from_random(at as u64 + 1);
            let nodes = (0..hosts.len()).map(|at| (id(at), &hosts[at..=at])).collect();
            let voters = (0..voters).map(id).collect();
            assert_eq!(needless_majority(&nodes, &voters), expected, "{hosts}");
        }
    }
}
