//! Gathers proofs from other machines that a node has ended, while there is no leader.
//!
//! One task probes all living nodes, and `arbiter` judges the answers. Invariant: a proof concerns
//! a node that kept its data in memory, so it holds for ever.
//!
//! A living process proves another one's end in three ways: it finds the other's lock released, it
//! runs on the same machine after a reboot, or it holds the other's port on the same machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::probe::{ABOUT_MAX, Report, is_one_machine};
use super::shared::Survival;
use crate::consensus::replica::peers::Traits;
use crate::consensus::replica::wire::Call;
use crate::host::Evidence;
use crate::ids::{NodeId, Placement};
use crate::time::beat;

/// How often the living are probed.
const LOOK: Duration = Duration::from_millis(500);
/// For how long an answer holds.
const FRESH: Duration = Duration::from_secs(3);

/// What the probes have found.
#[derive(Debug, Default)]
pub(crate) struct Proofs {
    dead: Mutex<BTreeSet<NodeId>>,
    answers: Mutex<BTreeMap<NodeId, (Report, Instant)>>,
    /// The node that was told to continue with a journal of its machine, until it has declined.
    pub(super) successor: Mutex<Option<NodeId>>,
    /// Held while this node continues with a journal for another.
    pub(super) succeeding: tokio::sync::Mutex<()>,
}

impl Proofs {
    pub(crate) fn is_dead(&self, node: NodeId) -> bool {
        self.dead.lock().contains(&node)
    }

    /// The answers that still hold.
    pub(crate) fn answers(&self) -> BTreeMap<NodeId, Report> {
        let mut answers = self.answers.lock();
        answers.retain(|_, (_, at)| at.elapsed() < FRESH);
        answers.iter().map(|(node, (report, _))| (*node, report.clone())).collect()
    }

    /// Notes that the journal which a node has told of is of no use.
    pub(super) fn forget_journal(&self, node: NodeId) {
        if let Some((report, _)) = self.answers.lock().get_mut(&node) {
            report.journal = None;
        }
    }

    pub(crate) fn forget_answers(&self) {
        self.answers.lock().clear();
        *self.successor.lock() = None;
    }
}

/// Tells whether a process that lives has taken the place of another on its machine.
fn has_replaced(living: (&Placement, Option<Traits>), other: (&Placement, Option<Traits>)) -> bool {
    let Some(traits) = other.1.filter(|traits| !traits.is_durable) else { return false };
    let boots = traits.boot.zip(living.1.and_then(|traits| traits.boot));
    let has_rebooted = boots.is_some_and(|(before, now)| before != now);
    is_one_machine(living.0, other.0) && (has_rebooted || living.0.address == other.0.address)
}

/// Probes while this node has no leader. Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Survival>) {
    tokio::join!(probe_while_unled(&shared), admit_lost_quorum(&shared));
}

/// Tells the followers of this leader when it has lost its quorum, and when it has one again. Its heartbeats do not say so.
async fn admit_lost_quorum(shared: &Survival) {
    let (mut was_unled, mut was_lost) = (false, false);
    loop {
        beat::next(LOOK).await;
        let is_unled = shared.replica.is_leader() && !shared.observers.is_led();
        // A leader that was just elected has yet to be answered.
        let is_lost = std::mem::replace(&mut was_unled, is_unled) && is_unled;
        let is_news = std::mem::replace(&mut was_lost, is_lost) || is_lost;
        let Some(vote) = shared.replica.log.vote().filter(|_| is_news) else { continue };
        let (call, membership) = (Call::Quorum { vote, is_lost }, shared.replica.membership());
        let others = membership.nodes().filter(|(node, _)| **node != shared.replica.node);
        let peers: Vec<_> =
            others.map(|(node, placement)| shared.replica.links.peer(*node, placement)).collect();
        join_all(peers.iter().map(|peer| shared.replica.links.call(peer, &call, LOOK - LOOK / 5)))
            .await;
    }
}

async fn probe_while_unled(shared: &Survival) {
    let mut was_unled = false;
    loop {
        beat::next(LOOK).await;
        let is_unled = shared.replica.is_member() && !shared.observers.is_led();
        // An election is over before the second look.
        if std::mem::replace(&mut was_unled, is_unled) && is_unled {
            gather(shared).await;
        }
    }
}

async fn gather(shared: &Survival) {
    let (proofs, peers) = (&shared.proofs, &shared.replica.links.peers);
    let mut members = shared.requests.members();
    let successor = *proofs.successor.lock();
    members.extend(successor.and_then(|node| Some((node, shared.observers.placement_of(node)?))));
    proofs.dead.lock().retain(|node| members.contains_key(node));
    let living = shared.living.lock().clone();
    let is_missing =
        |node: &NodeId| *node != shared.replica.node && living.iter().all(|it| it.node != *node);
    let is_here = |node: &NodeId| shared.replica.links.host.evidence(*node) == Evidence::Alive;
    let about = members.into_iter().filter(|(node, _)| is_missing(node) && !is_here(node));
    let about: Vec<_> = about.take(ABOUT_MAX).collect();
    let replaced_by = |node: NodeId, placement: &Placement| {
        let is_replaced = |(other, its): &&(NodeId, Placement)| {
            has_replaced((placement, peers.traits(node)), (its, peers.traits(*other)))
        };
        about.iter().filter(is_replaced).map(|(other, _)| *other).collect::<Vec<_>>()
    };
    let own = about.iter().filter(|(node, its)| shared.proves_dead(*node, its));
    let own: Vec<_> = own.map(|(node, _)| *node).collect();
    proofs
        .dead
        .lock()
        .extend(own.into_iter().chain(replaced_by(shared.replica.node, &shared.replica.placement)));
    let mut asked: FuturesUnordered<_> = living
        .iter()
        .map(async |it| (it, shared.probe((it.node, &it.placement), &about).await))
        .collect();
    while let Some((other, report)) = asked.next().await {
        let Some(report) = report else { continue };
        let told = about.iter().map(|(node, _)| *node).filter(|node| report.dead.contains(node));
        proofs.dead.lock().extend(told.chain(replaced_by(other.node, &other.placement)));
        proofs.answers.lock().insert(other.node, (report, Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_of_the_same_machine_proves_an_end() {
        let node = |host: &str, address: &str, boot, is_durable| {
            let placement =
                Placement { host: host.to_owned(), ..Placement::new("", address.parse().unwrap()) };
            (placement, Some(Traits { is_durable, may_vote: true, boot, distance: Duration::ZERO }))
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
            let found = has_replaced((&living.0, living.1), (&other.0, other.1));
            assert_eq!(found, is_proof, "{living:?} {other:?}");
        }
    }
}
