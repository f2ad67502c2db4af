//! Works out from the replies to probes which silent nodes are certainly dead, so that a recovery
//! need not wait for them.
//!
//! A node that kept its data in memory has ended if one of these holds. `decision` applies the
//! last:
//!
//! | proof | assumption |
//! |---|---|
//! | A process finds the node's lock released. | The folder with the lock files is on a local disk. |
//! | A process has the node's host name and IP address, and either its port or another boot id, which shows a reboot. | No two running machines share both a host name and an IP address. |
//! | Only files and nodes without a session name the node, no node hears it, and a process has its host name and IP address. This is the case after a full stop, when its boot id is unknown. | The same, and the processes of a machine share their folder. |
//!
//! A light node passes its proofs on, because nodes that started later have never met the replicas
//! that it names. If no copy is in reach, it allows an empty start only after every replica that it
//! knew is proven dead.
//!
//! Invariant: proofs cover only in-memory nodes, so they never expire. Such a node cannot restart,
//! because each new process gets a new id.

use std::collections::BTreeSet;

use quorate_base::ids::{NodeId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_raft::replica::peers::NodeTraits;
use quorate_raft::replica::record::Record;

use super::Machine;
use super::decision::Peer;
use super::facts::{Candidate, Facts};
use super::report::is_same_machine;

/// Maximum number of nodes whose death one probe asks about.
pub(crate) const SUSPECTS_MAX: usize = 256;

/// A round of probes.
#[derive(Debug)]
pub(crate) struct Replies {
    pub(crate) asked: Vec<Candidate>,
    /// The nodes whose death the probes asked about.
    pub(crate) suspects: Vec<(NodeId, Placement)>,
    pub(crate) others: Vec<Peer>,
    pub(crate) local: Peer,
    /// The known traits of the suspects and of the nodes that have replied.
    pub(crate) traits: OrdMap<NodeId, NodeTraits>,
    /// The voters, the learners and the replicas with a session.
    pub(crate) members: Vec<(NodeId, Placement)>,
}

impl Replies {
    /// Returns the suspects that one of the replies proves dead.
    pub(crate) fn proven_dead(&self) -> BTreeSet<NodeId> {
        let traits = |node| self.traits.get(&node).copied();
        let is_proven = |(node, placement): &&(NodeId, Placement)| {
            self.others.iter().chain([&self.local]).filter(|it| it.node != *node).any(|it| {
                it.report.dead.contains(node)
                    || has_replaced((&it.placement, traits(it.node)), (placement, traits(*node)))
            })
        };
        self.suspects.iter().filter(is_proven).map(|(node, _)| *node).collect()
    }
}

impl Machine {
    /// Returns the nodes that a recovery may wait for, and that gossip does not show alive.
    ///
    /// These are the `members`, the nodes that this one has allowed to start a formation, and on a
    /// light node the holders of its `trace`. A node between two formations adds the members of both.
    pub(crate) fn suspects(
        &self,
        facts: &Facts,
        members: Vec<(NodeId, Placement)>,
        trace: Option<&Record>,
    ) -> Vec<(NodeId, Placement)> {
        let mut nodes: OrdMap<_, _> = members.into_iter().collect();
        nodes.extend(self.promises.iter().chain(trace).flat_map(|it| it.position.holders.clone()));
        nodes.extend(self.members_of_move(facts));
        nodes.retain(|node, _| *node != self.node && self.living.iter().all(|it| it.node != *node));
        nodes.into_iter().collect()
    }

    /// Sorts the nodes that a report must judge, if its probe asks `about` them. Returns those that
    /// are proven dead already, and those for which this machine's locks must be read.
    pub(crate) fn judge(
        &self,
        facts: &Facts,
        about: &[(NodeId, Placement)],
    ) -> (Vec<NodeId>, Vec<(NodeId, Placement)>) {
        let mut open: Vec<_> = about.iter().take(SUSPECTS_MAX).cloned().collect();
        open.extend(self.members_of_move(facts));
        open.retain(|(node, _)| *node != self.node);
        let proven = open.extract_if(.., |(node, _)| self.proven_dead.contains(node));
        let mut dead: Vec<_> = proven.map(|(node, _)| node).collect();
        // New nodes wait for the replicas that a light node names, but cannot prove their deaths.
        if facts.is_light {
            dead.extend(&self.proven_dead);
        }
        (dead, open)
    }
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
                    is_starting: false,
                    boot,
                    machine: None,
                    deployment: None,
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
