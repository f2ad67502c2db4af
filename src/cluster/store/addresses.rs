//! Lets nodes find each other through the store: the leader lists the replicas in `head.seeds`.
//!
//! Invariant: the list is only a hint. No decision rests on the silence of an address in it.

use std::net::SocketAddr;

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
        // A node that waits in vain may have read the late write of an earlier leader.
        let current =
            attachment.map(|it| (Addresses { tenure: it.tenure, replicas }, term.has_successor()));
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
        let is_held = found.head().is_some_and(|it| it.hold == Hold::Held);
        let mut addresses = Addresses::default();
        if is_held && self.shares_addresses() {
            let Ok(remote) = self.remote(address) else { return };
            let Ok(read) = remote.read_note::<Addresses>(NAME).await else { return };
            addresses = read.unwrap_or_default();
            addresses.replicas.truncate(ADDRESSES_MAX);
        }
        self.notes.lock().addresses = addresses;
    }
}
