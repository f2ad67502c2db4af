//! What a node learns from outside its fleet: the answers of DNS, and which machines refuse packets.
//!
//! Invariant: a node never gets an older answer after a newer one, and no cut changes the list.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use quorate_net::gossip::Resolver;
use tokio::sync::watch;

use super::machines::{Fleet, SLOTS, address};

/// How a machine's lookups go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DnsFault {
    /// It keeps getting the answer that was right when the fault began.
    Stale,
    Empty,
    Failing,
}

#[derive(Debug, Default)]
pub(super) struct Surroundings {
    /// The answers of the machines with a fault. `None` is a failure.
    wrong_answers: BTreeMap<usize, Option<BTreeSet<usize>>>,
    /// The pairs of machines of which the second has no node, and would tell the first so.
    refusals: BTreeSet<(usize, SocketAddr)>,
    pub(super) removed: BTreeSet<usize>,
}

impl Fleet {
    pub(super) fn resolver(&self, machine: usize) -> Resolver {
        let present = self.present.subscribe();
        let worker = self.plan.worker;
        let [of_lookups, of_refusals] = [(); 2].map(|()| self.surroundings.subscribe());
        let lookup = move |_: &str| {
            let wrong = of_lookups.borrow().wrong_answers.get(&machine).cloned();
            let listed = wrong.unwrap_or_else(|| Some(present.borrow().clone()))?;
            let servers = listed.into_iter().filter(|it| worker != Some(*it));
            Some(servers.map(|it| address(it * SLOTS)).collect())
        };
        let refuses = move |seed| of_refusals.borrow().refusals.contains(&(machine, seed));
        Resolver::with_faults(lookup, refuses)
    }

    /// Makes the lookups of `machines` go wrong, or with `None` right again.
    pub(super) fn set_dns_fault(&self, machines: &[usize], fault: Option<DnsFault>) {
        let answer = fault.map(|fault| match fault {
            DnsFault::Stale => Some(self.present.borrow().clone()),
            DnsFault::Empty => Some(BTreeSet::new()),
            DnsFault::Failing => None,
        });
        self.surroundings.send_modify(|it| {
            it.wrong_answers.retain(|machine, _| !machines.contains(machine));
            it.wrong_answers.extend(machines.iter().filter_map(|it| Some((*it, answer.clone()?))));
        });
    }

    /// Returns `true` if packets from machine `from` get an answer or a refusal from `to`.
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        !self.is_cut(from, to) && !self.surroundings.borrow().removed.contains(&to)
    }

    /// Returns the machines that the URL or its DNS name lists.
    pub(super) fn seeds(&self) -> impl Iterator<Item = usize> {
        let is_listed = |it: &usize| !self.plan.uses_dns || self.present.borrow().contains(it);
        (0..self.plan.machines).filter(|it| self.plan.worker != Some(*it)).filter(is_listed)
    }

    /// Call this after a process has started or ended, and after the network has changed.
    pub(super) fn update_refusals(&self) {
        let closed = (0..self.plan.machines).filter(|it| !self.hosts[&(it * SLOTS)].is_alive());
        let pairs = closed.flat_map(|to| (0..self.plan.machines).map(move |from| (from, to)));
        let pairs = pairs.filter(|(from, to)| self.reaches(*from, *to));
        let refusals = pairs.map(|(from, to)| (from, address(to * SLOTS))).collect();
        self.surroundings.send_modify(|it| it.refusals = refusals);
    }
}

/// Shares the [`Surroundings`] with the nodes' resolvers.
pub(super) type Shared = watch::Sender<Surroundings>;
