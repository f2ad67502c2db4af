//! Lets nodes find each other through the store: the leader lists the replicas in `head.seeds`.
//!
//! Invariant: the list is only a hint. No decision rests on the silence of an address in it.

use std::net::SocketAddr;

use super::head::Hold;
use super::remote::Found;
use super::shared::FleetStore;
use super::term::Term;
use crate::base::codec;
use crate::base::time::{beat, timeouts};

const NAME: &str = "head.seeds";
const ADDRESSES_MAX: usize = 8;

/// Keeps the list current, for as long as this node leads.
pub(super) async fn share(term: &Term) {
    let store = &term.store;
    if !store.shares_addresses() {
        return std::future::pending().await;
    }
    let mut written = None;
    loop {
        let mut addresses = vec![store.replica.placement.address];
        let replicas = store.replica.state.replicas().borrow().clone();
        let others = replicas.values().filter(|it| it.node != store.replica.node);
        addresses.extend(others.map(|it| it.placement.address).take(ADDRESSES_MAX - 1));
        // A node that waits in vain may have read the late write of an earlier leader.
        let current = (addresses, term.has_successor());
        if written.as_ref() != Some(&current)
            && store.replica.may_serve()
            && store.permit().is_attached()
            && let Ok(remote) = store.remote(&term.address)
            && remote.write_note(NAME, &codec::encode(&current.0)).await.is_ok()
        {
            written = Some(current);
        }
        beat::next(timeouts::IDLE_INTERVAL).await;
    }
}

impl FleetStore {
    /// Reads the list of the fleet that holds the head `found`. One that has stopped has no address.
    pub(crate) async fn read_addresses(&self, address: &str, found: &Found) {
        let is_held = found.head().is_some_and(|it| it.hold == Hold::Held);
        let mut addresses = Vec::new();
        if is_held && self.shares_addresses() {
            let Ok(remote) = self.remote(address) else { return };
            let Ok(read) = remote.read_note::<Vec<SocketAddr>>(NAME).await else { return };
            addresses.extend(read.into_iter().flatten().take(ADDRESSES_MAX));
        }
        self.notes.lock().addresses = addresses;
    }
}
