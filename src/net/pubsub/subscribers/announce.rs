//! Delivers messages and loss reports without sending them to peers.
//!
//! Those that come from log entries also reach this node's light nodes. Every replica applies the
//! entry and delivers its messages itself (`node/redis_clients/notify.rs`).
//!
//! A direct message, which travels on a peer stream, could overtake an earlier one that travels in
//! the log. So before its next direct message to a peer, a node sends a `Behind` frame with the
//! index of its last entry that has published something. The peer continues reading the stream when
//! it has delivered that entry's messages, or after `causal_wait_max`.
//!
//! `EXEC` uses the same frame. It asks all nodes for the number of receivers while its entry is
//! under way. If there are any, it asks again behind a `Behind` frame, so that its reply comes
//! after the delivery.

use bytes::Bytes;

use super::deliver::MessageRef;
use crate::pubsub::light::intake::Path;
use crate::pubsub::light::stamp::{LogPlace, Stamp};
use crate::pubsub::light::wire::Loss;
use crate::pubsub::peers::wire::Publication;
use crate::pubsub::{Draft, Error, Kind, PubSub};

impl PubSub {
    /// Delivers a message from a log entry. If this node proposed the entry, its later messages are
    /// ordered after this one on other nodes too.
    #[doc(hidden)]
    pub fn announce_logged(
        &self,
        draft: Draft,
        place: LogPlace,
        is_own: bool,
    ) -> Result<(), Error> {
        if let Err(error) = self.check(&draft) {
            self.announce_logged_lost(Some(1));
            return Err(error);
        }
        let Draft { kind, channel, payload } = draft;
        let stamp = Some(Stamp::Logged(place));
        let position = place.index;
        let mut state = self.hub().state();
        if is_own {
            state.logged_position = position;
        }
        state.downlinks.announced_index = position;
        state.downlinks.message_index = position;
        let message = Publication { stamp, kind, count_id: 0, position, channel, payload };
        state.receive_run(&[message], &mut [0]);
        Ok(())
    }

    /// Delivers a keyspace notification that every replica makes.
    #[doc(hidden)]
    pub fn announce_keyspace(&self, channel: Bytes, payload: Bytes, place: LogPlace) {
        let stamp = Some(Stamp::Keyspace(place));
        let kind = Kind::Channel;
        let message = Publication { stamp, kind, count_id: 0, position: 0, channel, payload };
        let mut state = self.hub().state();
        state.downlinks.announced_index = place.index;
        state.receive_run(&[message], &mut [0]);
    }

    /// Reports to every subscriber that messages from log entries were lost.
    #[doc(hidden)]
    pub fn announce_logged_lost(&self, count: Option<u64>) {
        self.hub().state().report_loss(Path::Mesh, &Loss::Links, count);
    }

    #[doc(hidden)]
    pub fn check(&self, draft: &Draft) -> Result<(), Error> {
        self.hub().check(&draft.channel, &draft.payload)
    }

    /// Delivers a message on this node only. Returns the number of subscriptions reached.
    pub fn announce(&self, channel: &[u8], payload: Bytes) -> u64 {
        let post = MessageRef { channel, payload: &payload, position: 0 };
        self.hub().state().deliver(Kind::Channel, post)
    }

    /// Reports a [`Cause::Keyspace`](crate::pubsub::Cause::Keyspace) loss to each subscriber with a
    /// subscription that may match a channel starting with one of `prefixes`. `count` is `None` if
    /// unknown. Takes O(subscriptions) time.
    pub fn announce_lost(&self, prefixes: &[&[u8]], count: Option<u64>) {
        let loss = Loss::Keyspace(prefixes.iter().copied().map(Bytes::copy_from_slice).collect());
        self.hub().state().report_loss(Path::Mesh, &loss, count);
    }
}

/// Returns `true` if a subscription may match a channel that starts with `prefix`. A pattern is
/// compared only up to its first metacharacter.
pub(crate) fn may_match(kind: Kind, name: &[u8], prefix: &[u8]) -> bool {
    let is_meta = |byte: &u8| matches!(byte, b'*' | b'?' | b'[' | b'\\');
    match (kind, name.iter().position(is_meta)) {
        (Kind::Sharded, _) => false,
        (Kind::Pattern, Some(literal_len)) => {
            let common = literal_len.min(prefix.len());
            name.get(..common) == prefix.get(..common)
        }
        (Kind::Pattern, None) | (Kind::Channel, _) => name.starts_with(prefix),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pubsub::{Cause, Config, Delivery, Lost};

    #[test]
    fn loss_is_reported_only_to_matching_subscribers() {
        let pubsub = PubSub::local(Config::default());
        let prefixes: [&[u8]; 2] = [b"__a@", b"__b@"];
        for (kind, name, is_match) in [
            (Kind::Channel, "__a@x", true),
            (Kind::Channel, "__a@", true),
            (Kind::Channel, "__a", false),
            (Kind::Channel, "__*", false),
            (Kind::Sharded, "__a@x", false),
            (Kind::Pattern, "__a@x", true),
            (Kind::Pattern, "__a", false),
            (Kind::Pattern, "__c@*", false),
            (Kind::Pattern, "__b@[xy]*", true),
            (Kind::Pattern, "*", true),
            (Kind::Pattern, "__?@x", true),
            (Kind::Pattern, r"\__a@x", true),
            (Kind::Pattern, "_b*", false),
        ] {
            let subscriber = pubsub.subscriber();
            let _in_effect = subscriber.subscribe(kind, name.as_bytes()).unwrap();
            pubsub.announce_lost(&prefixes, Some(2));
            pubsub.announce_lost(&prefixes, Some(3));
            pubsub.announce_lost(&prefixes, None);
            let mut reports = Vec::new();
            while let Some(delivery) = subscriber.try_receive().unwrap() {
                reports.push(delivery);
            }
            let lost = |count| Delivery::Lost(Lost { cause: Cause::Keyspace, count });
            let expected = if is_match { vec![lost(Some(5)), lost(None)] } else { Vec::new() };
            assert_eq!(reports, expected, "{kind:?} {name}");
        }
    }
}
