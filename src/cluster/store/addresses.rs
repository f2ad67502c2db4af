//! Lets nodes find each other through the store: the leader lists the replicas in `head.seeds`.
//!
//! The object also names the holder's service, so that a process of another one leaves its lease alone.
//! Invariant: the list is only a hint. No decision rests on the silence of an address in it.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::head::Hold;
use super::remote::Found;
use super::shared::FleetStore;
use super::term::Term;
use crate::base::codec;
use crate::base::ids::FormationId;
use crate::base::time::{beat, timeouts};

const NAME: &str = "head.seeds";
const ADDRESSES_MAX: usize = 8;

/// The contents of the object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Addresses {
    pub(super) tenure: FormationId,
    /// Empty if the holder's URL names a loopback address.
    pub(crate) replicas: Vec<SocketAddr>,
    /// The service to which the leader belongs, as far as its platform says.
    service: Option<u64>,
}

/// The renewals by another service that this node has seen, as sequence numbers of the head.
///
/// A held head alone proves nothing: its holder may have crashed long ago.
#[derive(Debug, Default)]
pub(super) struct OtherService(Option<RangeInclusive<u64>>);

impl OtherService {
    /// Records a held head. A holder without a service may be a developer's machine, and never counts.
    fn record(&mut self, own: Option<u64>, holder: Option<u64>, sequence: u64) {
        let first = self.0.as_ref().map_or(sequence, |it| *it.start());
        self.0 = (holder.is_some() && holder != own).then_some(first..=sequence);
    }

    /// Returns `true` if the last holder was seen alive, and belongs to another service.
    pub(super) fn has_held(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.start() != it.end())
    }
}

/// Keeps the list current, for as long as this node leads.
pub(super) async fn share(term: &Term) {
    let store = &term.store;
    if !store.shares_addresses() && !store.asks_for_lease() {
        return std::future::pending().await;
    }
    let mut written = None;
    loop {
        let sessions = store.replica.state.replicas().borrow().clone();
        let others = sessions.values().filter(|it| it.node != store.replica.node);
        let all = [store.replica.placement.address]
            .into_iter()
            .chain(others.map(|it| it.placement.address));
        let replicas = all.filter(|_| store.shares_addresses()).take(ADDRESSES_MAX).collect();
        let attachment = store.permit().attachment().filter(|_| store.replica.may_serve());
        let service = store.options().service;
        // A node that waits in vain may have read the late write of an earlier leader.
        let current = attachment
            .map(|it| (Addresses { tenure: it.tenure, replicas, service }, term.has_successor()));
        if let Some((addresses, is_awaited)) = current.as_ref().filter(|_| current != written)
            && (*is_awaited || store.shares_addresses())
            && let Ok(remote) = store.remote(&term.address)
            && remote.write_note(NAME, &codec::encode(addresses)).await.is_ok()
        {
            written = current;
        }
        beat::next(timeouts::IDLE_INTERVAL).await;
    }
}

impl FleetStore {
    /// Reads the list of the fleet that holds the head `found`. One that has stopped has no address.
    pub(crate) async fn read_addresses(&self, address: &str, found: &Found) {
        let held = found.head().filter(|it| it.hold == Hold::Held);
        let mut addresses = Addresses::default();
        if held.is_some() && self.shares_addresses() {
            let Ok(remote) = self.remote(address) else { return };
            let Ok(read) = remote.read_note::<Addresses>(NAME).await else { return };
            addresses = read.unwrap_or_default();
            addresses.replicas.truncate(ADDRESSES_MAX);
        }
        let own = self.options().service;
        let mut notes = self.notes.lock();
        if let Some(head) = held.filter(|it| it.tenure == addresses.tenure) {
            notes.other_service.record(own, addresses.service, head.sequence);
        }
        notes.addresses = addresses;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_living_holder_of_another_service_keeps_a_node_from_the_lease() {
        let has_held = |own, heads: &[(Option<u64>, u64)]| {
            let mut other = OtherService::default();
            for (holder, sequence) in heads {
                other.record(own, *holder, *sequence);
            }
            other.has_held()
        };
        let (game, staging) = (Some(1), Some(2));
        assert!(has_held(None, &[(game, 5), (game, 6)]));
        assert!(has_held(staging, &[(game, 5), (game, 6)]));
        assert!(!has_held(staging, &[(game, 5), (game, 5)]));
        assert!(!has_held(game, &[(game, 5), (game, 6)]));
        assert!(!has_held(game, &[(None, 5), (None, 6)]));
        assert!(!has_held(game, &[(staging, 5), (staging, 6), (game, 7)]));
    }
}
