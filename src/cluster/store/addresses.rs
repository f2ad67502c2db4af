//! Lets nodes that have no list of hosts find their cluster through the object store.
//!
//! The leader lists the replicas' addresses in the object `head.seeds`, and a node without a leader
//! dials them. Invariant: the list is only a hint, and a process of an unrelated service (see
//! `owners.rs`) dials no address in it.
//!
//! A URL without hosts, or `QUORATE_SECRET` in its place, leaves the seeds to the node; see
//! `src/node/config/platform.rs`. Those seeds need not list the running cluster, so the store is a
//! second way to find it. A node dials the listed addresses only while the lease is held.

use std::net::SocketAddr;

use quorate_base::codec;
use quorate_base::ids::FormationId;
use quorate_base::time::{beat, timeouts};
use quorate_disk::object_store::Error;
use serde::{Deserialize, Serialize};

use super::head::{Head, Hold};
use super::leadership::Leadership;
use super::owners::Standing;
use super::remote::Remote;
use super::shared::FleetStore;

const NAME: &str = "head.seeds";
const ADDRESSES_MAX: usize = 8;

/// The contents of the object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Addresses {
    pub(super) tenure: FormationId,
    /// Empty if the holder's URL names a loopback address.
    pub(crate) replicas: Vec<SocketAddr>,
    /// A hash of the leader's service. It stands for the owner of a head that names none.
    service: Option<u64>,
}

/// Keeps the list current, for as long as this node leads.
pub(super) async fn share(leadership: &Leadership) {
    let store = &leadership.store;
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
        let current = attachment.map(|it| {
            (Addresses { tenure: it.tenure, replicas, service }, leadership.has_successor())
        });
        if let Some((addresses, is_awaited)) = current.as_ref().filter(|_| current != written)
            && (*is_awaited || store.shares_addresses())
            && let Ok(remote) = store.remote(&leadership.address)
            && remote.write_note(NAME, &codec::encode(addresses)).await.is_ok()
        {
            written = current;
        }
        beat::next(timeouts::IDLE_INTERVAL).await;
    }
}

impl Remote {
    /// Returns what this process may do with the store of `head`, and the list beside that.
    async fn read_standing(&self, head: &Head) -> Result<(Standing, Addresses), Error> {
        let service = &self.access.service;
        let options = self.access.options;
        let is_needed =
            options.shares_addresses && head.hold == Hold::Held || head.owners.is_none();
        let read = if is_needed { self.read_note(NAME).await? } else { None };
        let addresses: Addresses = read.unwrap_or_default();
        let standing = match &head.owners {
            Some(owners) => service.standing(owners, !options.names_no_hosts),
            None => {
                // With hosts in the URL, no leader keeps the list current.
                let is_current = options.shares_addresses || addresses.tenure == head.tenure;
                let holder = addresses.service.filter(|_| is_current);
                service.legacy_standing(holder.is_some() && holder != options.service)
            }
        };
        Ok((standing, addresses))
    }

    /// Fails if the store belongs to a fleet that this process may not join.
    pub async fn refuse_stranger(&self) -> Result<(), Error> {
        let found = self.read().await?;
        let Some(head) = found.head() else { return Ok(()) };
        if self.read_standing(head).await?.0 == Standing::Stranger {
            return Err(Error::Invalid(self.access.service.advice(head.owners.as_ref())));
        }
        Ok(())
    }
}

impl FleetStore {
    /// Finds out what this process may do with `head`, and at which addresses its fleet runs.
    pub(crate) async fn meet_holder(&self, address: &str, head: &Head) -> Result<Standing, Error> {
        let (standing, mut addresses) = self.remote(address)?.read_standing(head).await?;
        let may_dial =
            self.shares_addresses() && head.hold == Hold::Held && standing != Standing::Stranger;
        addresses.replicas.truncate(if may_dial { ADDRESSES_MAX } else { 0 });
        self.notes.lock().addresses = addresses;
        Ok(standing)
    }
}
