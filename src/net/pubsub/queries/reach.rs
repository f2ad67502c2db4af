//! A count of receivers, and whether that count is complete.
//!
//! Distinguishes "no subscribers" from "a peer did not answer".

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::NodeId;

use crate::pubsub::{Error, Kind, PubSub};

/// How many subscriptions in the cluster a message has reached, or would reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The number of subscriptions counted.
    pub count: u64,
    /// Whether the count is complete: every peer has answered or had already reported that it has
    /// no subscriber for the channel.
    pub is_whole: bool,
}

impl Reach {
    /// Returns `true` if there was certainly no subscriber.
    #[must_use]
    pub const fn is_nobody(self) -> bool {
        self.count == 0 && self.is_whole
    }
}

impl PubSub {
    /// Like [`PubSub::publish`], but the future also reports whether the count is complete.
    ///
    /// # Errors
    /// See [`PubSub::publish`].
    pub fn publish_reaching(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<impl Future<Output = Reach> + Send + use<>, Error> {
        Ok(self.hub().publish(kind, channel, payload, true)?.wait_one())
    }

    /// Publishes a call whose receiver sends one reply on `reply`. The reply is routed only to this
    /// node and the receiver's own. The future also yields a peer that has received the call.
    #[doc(hidden)]
    pub fn publish_call(
        &self,
        channel: &[u8],
        payload: Bytes,
        reply: Bytes,
    ) -> Result<impl Future<Output = (Reach, Option<NodeId>)> + Send + use<>, Error> {
        Ok(self.hub().publish_call(channel, payload, reply)?.wait_with_receiver())
    }

    /// Returns the cluster-wide number of direct subscribers of each channel, and whether it is
    /// complete.
    ///
    /// Queries every peer, and waits up to `count_timeout` for a connected peer that does not
    /// reply.
    pub async fn listeners(&self, kind: Kind, channels: Vec<Bytes>) -> Vec<Reach> {
        Arc::clone(self.hub()).subscriber_counts(kind, channels, None).await
    }

    /// Like [`PubSub::listeners`], but counts only on this node and on `peer`.
    #[doc(hidden)]
    pub async fn listeners_at(&self, peer: NodeId, channels: Vec<Bytes>) -> Vec<Reach> {
        Arc::clone(self.hub()).subscriber_counts(Kind::Channel, channels, Some(peer)).await
    }

    /// Returns `true` if `peer` is linked or is a replica, whether or not it answers.
    #[doc(hidden)]
    pub fn has_peer(&self, peer: NodeId) -> bool {
        let state = self.hub().state();
        state.peer_streams.contains_key(&peer) || state.fleet.roster.replicas.contains_key(&peer)
    }

    /// Returns a peer that keeps cluster-wide counts from being complete.
    #[doc(hidden)]
    pub fn unresponsive_peer(&self) -> Option<NodeId> {
        let state = self.hub().state();
        state.peer_streams.iter().find(|(_, stream)| !stream.is_responsive()).map(|(peer, _)| *peer)
    }

    /// Returns `true` if `channel` has a direct subscriber on this node.
    #[must_use]
    pub fn is_heard_here(&self, kind: Kind, channel: &[u8]) -> bool {
        self.hub().state().table.listeners(kind, channel) > 0
    }
}
