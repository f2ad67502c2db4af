//! One object in which a game keeps what makes its next start quicker.
//!
//! Invariant: nothing depends on it. Any release may replace it, and it displaces no history from a
//! store that is full.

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
