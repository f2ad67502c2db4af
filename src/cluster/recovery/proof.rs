//! Gathers proofs from other machines that a node has died, while there is no leader.
//!
//! `census` sends the probes. Invariant: proofs cover only in-memory nodes, which cannot restart,
//! so they never expire.
//!
//! A live process proves another's death in one of three ways: it finds the other's lock released,
//! it runs on the same machine after a reboot, or it holds the other's port there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;

use super::decision::Peer;
use super::probe::{SUSPECTS_MAX, is_same_machine};
use super::shared::Recovery;
use super::silence;
use crate::base::ids::{NodeId, Placement};
use crate::base::time::{beat, timeouts};
use crate::disk::locks::Evidence;
use crate::raft::replica::peers::NodeTraits;
use crate::raft::replica::shared::Replica;
use crate::raft::replica::wire::Call;

/// The nodes that are proven dead.
#[derive(Debug, Default)]
pub(crate) struct Proofs(Mutex<BTreeSet<NodeId>>);

impl Proofs {
    pub(crate) fn is_dead(&self, node: NodeId) -> bool {
        self.0.lock().contains(&node)
    }

    pub(super) fn all(&self) -> BTreeSet<NodeId> {
        self.0.lock().clone()
    }

    /// Stores and returns the suspects that one of `witnesses` proves dead.
    pub(super) fn update<'a>(
        &self,
        replica: &Replica,
        suspects: &[(NodeId, Placement)],
        witnesses: impl Iterator<Item = &'a Peer> + Clone,
    ) -> BTreeSet<NodeId> {
        // A node that has just become a replica may die before it gossips its `NodeTraits`. Assume
        // that it was in-memory if it is unpinned (allowed to drop its copy of the state), because
        // such nodes have no data folder.
        let in_memory = NodeTraits {
            is_durable: false,
            may_vote: true,
            boot: None,
            machine: None,
            distance: Duration::ZERO,
        };
        let mut unpinned = replica.state.roster.unpinned_replicas();
        if replica.state.is_light() {
            // Its roles date from the time when it had a copy.
            unpinned.clear();
        }
        let traits = |node| {
            replica.links.peers.traits(node).or(unpinned.contains(&node).then_some(in_memory))
        };
        let is_proven = |(node, placement): &&(NodeId, Placement)| {
            witnesses.clone().filter(|it| it.node != *node).any(|it| {
                it.report.dead.contains(node)
                    || has_replaced((&it.placement, traits(it.node)), (placement, traits(*node)))
            })
        };
        let dead: BTreeSet<_> = suspects.iter().filter(is_proven).map(|(node, _)| *node).collect();
        self.0.lock().clone_from(&dead);
        dead
    }
}

/// Returns the nodes that a recovery may wait for, and that are not known to be alive.
///
/// These are the members, the nodes that this one has allowed to start a formation, and on a light
/// node the last known voters and learners. A node between two formations adds the members of both.
pub(super) fn suspects(shared: &Recovery) -> Vec<(NodeId, Placement)> {
    let mut nodes = shared.requests.members();
    nodes.extend(shared.promises.all().into_iter().flat_map(|it| it.position.holders));
    nodes.extend(shared.replica.light_trace().into_iter().flat_map(|it| it.position.holders));
    nodes.extend(shared.members_of_move());
    nodes.remove(&shared.replica.node);
    shared.living.lock().iter().for_each(|other| drop(nodes.remove(&other.node)));
    nodes.retain(|node, _| shared.replica.links.host.evidence(*node) != Evidence::Alive);
    nodes.into_iter().take(SUSPECTS_MAX).collect()
}

/// Returns `true` if a live process has replaced an in-memory node on the same machine.
///
/// Another boot id means that the machine has rebooted, and the same address that the old process
/// has released its port. Neither counts for a durable node, which can return with its data.
fn has_replaced(
    living: (&Placement, Option<NodeTraits>),
    other: (&Placement, Option<NodeTraits>),
) -> bool {
    let Some(traits) = other.1.filter(|traits| !traits.is_durable) else { return false };
    let boots = traits.boot.zip(living.1.and_then(|traits| traits.boot));
    let has_rebooted = boots.is_some_and(|(before, now)| before != now);
    is_same_machine(living.0, other.0) && (has_rebooted || living.0.address == other.0.address)
}

/// Tells the followers when this leader loses or regains its quorum. Heartbeats do not show that.
pub(crate) async fn report_quorum(shared: Arc<Recovery>) {
    let mut lacked_quorum = false;
    let mut was_lost = false;
    let is_cut_off = || shared.replica.is_leader() && !shared.observers.has_live_leader();
    loop {
        // Followers ignore heartbeats until a loss is retracted, and may take over meanwhile.
        let regained = async {
            while is_cut_off() {
                tokio::time::sleep(silence::POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = beat::next(timeouts::IDLE_INTERVAL) => {}
            () = regained, if was_lost => {}
        }
        let lacks_quorum = is_cut_off();
        // Require two checks in a row: a new leader has no acknowledgements yet.
        let is_lost = std::mem::replace(&mut lacked_quorum, lacks_quorum) && lacks_quorum;
        let must_send = std::mem::replace(&mut was_lost, is_lost) || is_lost;
        let Some(vote) = shared.replica.log.vote().filter(|_| must_send) else { continue };
        let call = Call::Quorum { vote, is_lost };
        let membership = shared.replica.membership();
        let others = membership.nodes().filter(|(node, _)| **node != shared.replica.node);
        let peers: Vec<_> =
            others.map(|(node, placement)| shared.replica.links.peer(*node, placement)).collect();
        join_all(peers.iter().map(|peer| {
            shared.replica.links.call(
                peer,
                &call,
                timeouts::IDLE_INTERVAL - timeouts::IDLE_INTERVAL / 5,
            )
        }))
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_on_the_same_machine_proves_a_death() {
        let node = |host: &str, address: &str, boot, is_durable| {
            let placement =
                Placement { host: host.to_owned(), ..Placement::new("", address.parse().unwrap()) };
            (
                placement,
                Some(NodeTraits {
                    is_durable,
                    may_vote: true,
                    boot,
                    machine: None,
                    distance: Duration::ZERO,
                }),
            )
        };
        let voter = node("a", "10.0.0.1:1", Some(1), false);
        for (living, other, is_proof) in [
            (node("a", "10.0.0.1:2", Some(2), false), &voter, true),
            (node("a", "10.0.0.1:1", None, false), &voter, true),
            (node("a", "10.0.0.1:2", Some(1), false), &voter, false),
            (node("a", "10.0.0.1:2", None, false), &voter, false),
            (node("a", "10.0.0.2:1", Some(2), false), &voter, false),
            (node("b", "10.0.0.1:1", Some(2), false), &voter, false),
            (voter.clone(), &node("a", "10.0.0.1:1", Some(2), true), false),
            (voter.clone(), &(voter.0.clone(), None), false),
        ] {
            let actual = has_replaced((&living.0, living.1), (&other.0, other.1));
            assert_eq!(actual, is_proof, "{living:?} {other:?}");
        }
    }
}
