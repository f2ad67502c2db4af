//! Routes the next message on a reply channel to the one peer that awaits it.
//!
//! Colyseus opens a new channel for the reply to each remote call that it publishes. Such a channel
//! is used once, so pruning cannot keep the reply from going to every replica. Instead, the
//! caller's node sends a `ReplyTo` frame before the call, if it listens to the reply channel
//! itself. A node with a subscriber for the call then sends the next message on that channel to the
//! caller's node only.
//!
//! The table is bounded: a reply on an evicted channel goes to all peers.

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;

const CHANNELS_MAX: usize = 8_192;
const NAME_MAX: usize = 256;

/// Maps a reply channel to the peer that awaits it, or to `None` if several do.
#[derive(Debug, Default)]
pub(super) struct ReplyRoutes {
    newer: OrdMap<Bytes, Option<NodeId>>,
    /// Dropped as a whole when `newer` is full.
    older: OrdMap<Bytes, Option<NodeId>>,
}

impl ReplyRoutes {
    pub(super) fn expect(&mut self, channel: &[u8], peer: NodeId) {
        if channel.len() > NAME_MAX {
            return;
        }
        let peer = self.remove(channel).is_none_or(|other| other == Some(peer)).then_some(peer);
        if self.newer.len() >= CHANNELS_MAX / 2 {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(Bytes::copy_from_slice(channel), peer);
    }

    /// Removes the route for `channel` and returns its peer, if there is exactly one.
    pub(super) fn take(&mut self, channel: &[u8]) -> Option<NodeId> {
        self.remove(channel).flatten()
    }

    /// Forgets all routes, because a caller may be moving to another gateway.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    fn remove(&mut self, channel: &[u8]) -> Option<Option<NodeId>> {
        self.newer.remove(channel).or_else(|| self.older.remove(channel))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_is_used_once_and_the_oldest_are_forgotten() {
        let mut replies = ReplyRoutes::default();
        let peer = NodeId::from_random(1);
        (0..=CHANNELS_MAX).for_each(|number| replies.expect(number.to_string().as_bytes(), peer));
        assert_eq!(replies.take(b"0"), None);
        assert_eq!(replies.take((CHANNELS_MAX / 2).to_string().as_bytes()), Some(peer));
        assert_eq!(replies.take((CHANNELS_MAX / 2).to_string().as_bytes()), None);
        (1..=3).for_each(|number| replies.expect(b"shared", NodeId::from_random(number)));
        assert_eq!(replies.take(b"shared"), None);
    }
}
