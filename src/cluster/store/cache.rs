//! Reads and writes one object in the object store, in which a game caches results that make its
//! next start quicker, such as the analysis of its code.
//!
//! Invariant: nothing depends on this object. Any release may replace it, and no earlier state is
//! deleted to make room for it in a store that is full.

use bytes::Bytes;
use quorate_disk::object_store::{Condition, Error};

use super::shared::FleetStore;

/// It is written without a condition, so it must not have the name of another program's file.
const NAME: &str = "head.analysis";

impl FleetStore {
    /// Returns the contents, unless they are missing or damaged.
    pub(crate) async fn read_cache(&self) -> Result<Option<Bytes>, Error> {
        let Some(remote) = self.setting() else { return Ok(None) };
        remote.read_plain(NAME).await
    }

    /// Replaces the contents, if this node belongs to the fleet that uses the store of its setting.
    pub(crate) async fn write_cache(&self, contents: &[u8]) -> Result<(), Error> {
        let attachment = self.permit().attachment();
        let is_used = |address: &String| match &attachment {
            Some(attachment) => attachment.address == *address,
            None => self.replica.light_leader().is_some(),
        };
        let Some(remote) = self.setting().filter(|it| is_used(&it.address)) else { return Ok(()) };
        remote.bucket.put(NAME, remote.seal(NAME, contents)?, Condition::Always).await.map(drop)
    }
}
