//! A count of receivers, and whether that count is complete.
//!
//! Tells "no subscribers" apart from "a peer did not answer". Invariant: a count is complete only
//! if every peer has answered.

use std::sync::Arc;

use bytes::Bytes;

use crate::pubsub::{Error, Kind, PubSub};

/// How many subscriptions in the cluster a message has reached, or would reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// Those that are known.
    pub count: u64,
    /// Whether there are no others: every peer has answered, or has said before that it has no listeners.
    pub is_whole: bool,
}

impl Reach {
    /// Tells whether there surely was no subscriber.
    #[must_use]
    pub const fn is_nobody(self) -> bool {
        self.count == 0 && self.is_whole
    }
}

impl PubSub {
    /// Publishes as [`PubSub::publish`] does; the future tells whom it has reached, and whether these are all.
    ///
    /// # Errors
    /// As [`PubSub::publish`].
    pub fn publish_reaching(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<impl Future<Output = Reach> + Send + use<>, Error> {
        Ok(self.hub().publish(kind, channel, payload, true)?.wait_one())
    }

    /// The same for a call whose receiver publishes one reply to `reply`. That reply reaches this node and the receiver's, and no other.
    pub(crate) fn publish_call(
        &self,
        channel: &[u8],
        payload: Bytes,
        reply: Bytes,
    ) -> Result<impl Future<Output = Reach> + Send + use<>, Error> {
        Ok(self.hub().publish_call(channel, payload, reply)?.wait_one())
    }

    /// Asks how many subscribers in the cluster listen to each of `channels` by its name, and whether these are all.
    ///
    /// Cost: a question to each peer, and at most `count_timeout` for one that does not answer though its link is alive.
    pub async fn listeners(&self, kind: Kind, channels: Vec<Bytes>) -> Vec<Reach> {
        Arc::clone(self.hub()).subscriber_counts(kind, channels).await
    }

    /// Tells whether any subscriber on this node listens to a channel by its name.
    #[must_use]
    pub fn is_heard_here(&self, kind: Kind, channel: &[u8]) -> bool {
        self.hub().state().table.listeners(kind, channel) > 0
    }
}
