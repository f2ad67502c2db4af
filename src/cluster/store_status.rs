//! The calls about the fleet's store for the node and the operator's commands; see `store`.

use std::sync::Arc;

use serde::Serialize;

use super::store::head::Hold;
use super::store::remote::Found;
use super::{Backup, Consensus, Remote, StoreAccess};
use crate::data::keyspace::Limits;
use crate::disk::object_store::Error;

/// The store as one node sees it. The counters are those of this process.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct StoreStatus {
    pub(crate) address: String,
    /// `None` on a light node, and until the store has a copy.
    pub(crate) copy_age_ms: Option<u64>,
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    pub(crate) lists: u64,
    pub(crate) deletes: u64,
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
}

impl Consensus {
    /// Passes on the store of this node's setting, and the means to open one that the state names.
    pub(crate) fn set_store(&self, access: StoreAccess, remote: Option<Arc<Remote>>) {
        self.shared.store.configure(access, remote);
    }

    pub(crate) fn store_problem(&self) -> Option<String> {
        self.shared.store.problem()
    }

    /// Returns the report of a take that the node has yet to pick up, so that it never serves
    /// without listing it. Always `None` without a store.
    pub(crate) fn store_warning(&self) -> Option<String> {
        self.shared.store.address()?;
        self.shared.machine().warning.clone()
    }

    /// Returns `None` without a store.
    pub(crate) fn store_status(&self) -> Option<StoreStatus> {
        let store = &self.shared.store;
        let address = store.address()?;
        let counters = store.counters();
        Some(StoreStatus {
            address,
            copy_age_ms: store.copy_age().and_then(|age| age.as_millis().try_into().ok()),
            reads: counters.gets,
            writes: counters.puts,
            lists: counters.lists,
            deletes: counters.deletes,
            sent_bytes: counters.bytes_sent,
            received_bytes: counters.bytes_received,
        })
    }
}

impl Remote {
    /// Reads the stored copy as a backup. Changes nothing, so its fleet may be running.
    pub(crate) async fn read_backup(&self, limits: Limits) -> Result<Backup, Error> {
        let head = match self.read().await? {
            Found::Head(head, _) => head,
            Found::Absent => return Err(Error::Invalid("it has no state".to_owned())),
            Found::Lost => return Err(Error::Invalid(Found::LOST.to_owned())),
            Found::Unreadable(_) => return Err(Error::Invalid(Found::UNREADABLE.to_owned())),
        };
        let (chain, mut keyspace) = self.load(&head.chain, limits, false).await?;
        let time = chain.complete_at.to_utc_text();
        tracing::warn!("the copy in {} is complete up to {time}", self.address);
        keyspace.end_all_sessions();
        keyspace.set_attachment(None);
        Ok(Backup::new(chain.position.index, keyspace))
    }

    /// Tries each kind of request, and describes what the store has.
    pub(crate) async fn examine(&self, random: u64) -> Result<String, Error> {
        self.check(random).await?;
        self.bucket.list("check/", None).await?;
        let head = match self.read().await? {
            Found::Head(head, _) => head,
            Found::Absent => return Ok("it has no state yet".to_owned()),
            Found::Lost => return Err(Error::Invalid(Found::LOST.to_owned())),
            Found::Unreadable(_) => return Err(Error::Invalid(Found::UNREADABLE.to_owned())),
        };
        let hold = match head.hold {
            Hold::Held => "its lease is held",
            Hold::Released => "its fleet has stopped in order",
            Hold::Retired => "its fleet has gone on without it",
        };
        Ok(format!(
            "its copy is complete up to {}, and {hold}",
            head.chain.complete_at.to_utc_text()
        ))
    }
}
