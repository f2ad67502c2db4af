//! Acquires the lease in the object store, which a node needs before it starts or restarts a
//! cluster that uses one.
//!
//! The lease is acquired by a conditional write of one object, the *head*. For a new or restored
//! cluster, this file also stores the first state.

use std::sync::Arc;

use quorate_base::time::timeouts;
use quorate_data::command::entry::{Attachment, Ticket};
use quorate_data::keyspace::Keyspace;
use quorate_disk::object_store::Error;
use quorate_raft::replica::record::Record;
use tokio::time::sleep;

use crate::recovery::machine::acquisition::Acquisition;
use crate::recovery::machine::founding::Failure;
use crate::recovery::shared::Recovery;
use crate::store::LAPSE_TIME;
use crate::store::head::{Head, Hold, Run};
use crate::store::remote::{Found, Remote};

pub(super) fn failed(error: &str) -> Error {
    Error::Failed(error.to_owned())
}

/// Returns whether this node has won the head.
pub(super) async fn acquire(
    shared: Arc<Recovery>,
    acquisition: Box<Acquisition>,
) -> Result<bool, Failure> {
    let remote = shared.store.remote(&acquisition.address)?;
    Ok(write_acquisition(
        &shared,
        &remote,
        acquisition.ticket,
        &acquisition.head,
        &acquisition.found,
    )
    .await?)
}

/// Writes `head` over `found`, and returns whether it has landed.
///
/// A write without a reply may land at any later time. So this repeats it until the head has
/// changed, and the process gives no outage promise meanwhile.
async fn write_acquisition(
    shared: &Recovery,
    remote: &Remote,
    ticket: Ticket,
    head: &Head,
    found: &Found,
) -> Result<bool, Error> {
    let store = &shared.store;
    remote.check(shared.replica.random_u64()).await?;
    if !store.begin_acquisition(ticket) {
        return Ok(false);
    }
    let mut is_in_doubt = false;
    let result = loop {
        match remote.write(head, found).await {
            Ok(_) => break Ok(true),
            Err(error) if error.is_in_doubt() => is_in_doubt = true,
            Err(Error::ConditionFailed) if !is_in_doubt => break Ok(false),
            Err(error) if !is_in_doubt => break Err(error),
            Err(_) => {}
        }
        if let Ok(now) = store.look(&remote.address).await
            && now.found.version() != found.version()
        {
            break Ok(now.found.head().is_some_and(|it| it.nonce == head.nonce));
        }
        sleep(timeouts::IDLE_INTERVAL).await;
    };
    tracing::debug!(?result, tenure = %head.tenure, "tried to take the store's head");
    if result == Ok(true) {
        store.permit().revoke();
        store.record_acquisition();
    }
    store.end_acquisition();
    result
}

/// Stores the first state of a new lineage, and attaches it. Fails if the head is no longer `found`.
pub(crate) async fn store_first_state(
    shared: &Recovery,
    remote: &Remote,
    found: &Found,
    copy: &Record,
    keyspace: &mut Keyspace,
) -> Result<(), Error> {
    let replica = &shared.replica;
    remote.check(replica.random_u64()).await?;
    let acquisitions = found.head().map_or(0, |it| it.acquisitions.saturating_add(1));
    keyspace.set_attachment(Some(Attachment {
        address: remote.address.clone(),
        tenure: copy.formation(),
        permit_id: replica.random_u64(),
        acquisitions,
        ticket_list: Vec::new(),
    }));
    let place = (copy.history.clone(), copy.position.clone());
    let run = Run::new(remote.next_sequence(found), replica.random_u64());
    let chain =
        remote.write_snapshot(run, &keyspace.snapshot(), place, replica.clock.now()).await?;
    remote.archive_replaced(found, &chain).await?;
    let ticket = shared.store.ticket();
    let mut head = Head { acquisitions, ticket_list: vec![ticket], ..Head::first(chain) };
    if let Some(replaced) = found.head() {
        head.owners.clone_from(&replaced.owners);
    }
    let has_won = write_acquisition(shared, remote, ticket, &head, found).await?;
    has_won.then_some(()).ok_or_else(|| failed("another node has taken its lease"))
}

/// Returns the head that a restore replaces, once its lease has lapsed.
pub(crate) async fn await_lapse(remote: &Remote) -> Result<Found, Error> {
    let found = remote.read().await?;
    if matches!(found, Found::Unreadable { .. }) {
        return Err(failed(Found::UNREADABLE));
    }
    if found.head().is_some_and(|it| it.hold == Hold::Held) {
        sleep(LAPSE_TIME).await;
        if remote.read().await?.version() != found.version() {
            return Err(failed("a running fleet holds its lease; stop it before you restore"));
        }
    }
    Ok(found)
}
