//! Tracks which peers do not need which channels, without losing messages when that changes. Pure:
//! no I/O and no clock.
//!
//! Has both sides: what peers have pruned here, and what this node has pruned at publishers.
//! Invariant: a message published after a subscribe has resolved reaches the subscriber, or the
//! subscriber is told that a stream broke.
//!
//! ```text
//!  publisher                                                      listener
//!  message ───────────────────────────────────────────────────►   no subscriber wants it, for the n-th time
//!          ◄───────────────────────────────────────── Prune ───   noted first, then said
//!  withholds it …                                                 subscribe: it is noted, so
//!          ◄─────────────────────────────────────── Graft id ──   wait
//!  forgets the prune ──────── Grafted id ─────────────────────►   the note goes, the subscribe resolves
//! ```
//!
//! Why it holds:
//! 1. A peer has a note of everything that a publisher withholds from it. It makes the note before
//!    it sends the prune, and never prunes a name while a graft of it is pending. It removes a note
//!    only on the acknowledgement, or on a newer stream.
//! 2. A publisher forgets a peer's prunes when a stream to it ends and before one begins, so a
//!    newer stream withholds nothing.
//! 3. The acknowledgement travels on the peer stream, so later messages arrive after it.
//! 4. A note about a publisher whose stream broke stays until there is a newer stream. A client
//!    that subscribes meanwhile is not delayed. It is told at once that the link is broken, and
//!    again when it is back, because the withheld messages are unknown.
//!
//! Only the publisher may forget safely, because it then sends everything. So a publisher forgets
//! whatever does not fit. A subscribing node with a full table prunes nothing until background
//! grafts have freed space.

pub(super) mod actions;
mod peer_prunes;
mod prune_table;
#[cfg(test)]
mod tests;
mod unwanted;

use bytes::Bytes;

use self::peer_prunes::PeerPrunes;
use self::prune_table::PruneTable;
use self::unwanted::UnwantedCounter;
use super::subscribers::table::SubscriberId;
use super::{Config, Kind};
use crate::ids::NodeId;

/// A channel as prunes and grafts name it, by the kind of its subscriptions; never [`Kind::Pattern`].
pub(super) type Name = (Kind, Bytes);

/// What waits for grafts to be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// What happens around the peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event<'a> {
    /// A QUIC stream to this peer is about to begin or has ended, or the peer is unlinked.
    PeerReset(NodeId),
    /// This peer has no listeners to these.
    Pruned { peer: NodeId, names: Vec<Name> },
    /// It is about to have some.
    GraftRequested { peer: NodeId, id: u64, names: &'a [Name] },
    /// A stream from this publisher begins; it is newer than all before.
    Opened(NodeId),
    /// The newest stream from this publisher has ended: cleanly when nothing more is published there.
    Closed { publisher: NodeId, is_clean: bool },
    /// A publisher whose stream has ended will not open another one.
    Forgotten(NodeId),
    /// A message from this publisher reached no subscriber.
    Unwanted { publisher: NodeId, kind: Kind, channel: &'a [u8] },
    /// The same, and the publisher waits long for its count: the channel is pruned at once.
    UnwantedUrgent { publisher: NodeId, kind: Kind, channel: &'a [u8] },
    /// A publisher says that it has forgotten the prunes of a graft.
    Acknowledged { publisher: NodeId, id: u64 },
    /// A subscriber on this node has subscribed, and stands in the table.
    Subscribed { subscriber: SubscriberId, kind: Kind, name: &'a [u8] },
    /// No subscriber waits by this ticket any more.
    Cancelled(Ticket),
    /// This subscriber is gone.
    Dropped(SubscriberId),
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Put this on the peer stream, behind all that waits there, or break the stream.
    Acknowledge { peer: NodeId, id: u64 },
    /// Say on the way back of the publisher's stream that no subscriber listens to this.
    Prune { publisher: NodeId, name: Name },
    /// Say there that a subscriber will listen, or break the stream.
    Graft { publisher: NodeId, id: u64, names: Vec<Name> },
    /// The subscription is in effect only when this ticket has resolved.
    Wait(Ticket),
    /// Every graft that this ticket waits for has ended.
    Resolved(Ticket),
    /// Tell this subscriber that messages from the publisher may be missing.
    ReportLoss { subscriber: SubscriberId, publisher: NodeId },
    /// The publisher has acknowledged what this node did not ask: end its stream.
    Refuse { publisher: NodeId, id: u64 },
}

/// The most that is noted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// How many unwanted messages it takes; zero for never.
    prune_after: u32,
    /// How many names, counted once for each peer, in either role.
    prunes: usize,
    /// How many bytes of names, in either role.
    bytes: u64,
}

impl Limits {
    pub(super) fn of(config: &Config) -> Self {
        let bytes = config.prunes_bytes_max.as_u64();
        Self { prune_after: config.prune_after, prunes: config.prunes_max, bytes }
    }
}

/// What is pruned between this node and one peer, for its report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PruneStats {
    /// Names that this node does not send to it.
    pub(super) received: u64,
    /// Names that it was asked not to send here.
    pub(super) sent: u64,
    /// How many grafts were asked of it.
    pub(super) grafts: u64,
}

/// The peers' interest in this node's messages, and this node's in theirs.
#[derive(Debug)]
pub(super) struct Interest {
    limits: Limits,
    remote: PeerPrunes,
    local: PruneTable,
    unwanted: UnwantedCounter,
}

impl Interest {
    pub(super) fn new(limits: Limits) -> Self {
        let (remote, local, unwanted) = Default::default();
        Self { limits, remote, local, unwanted }
    }

    /// Gives the peers that need not be sent a message to `channel`, in order. One lookup, none at all when nothing is pruned.
    pub(super) fn pruners(&self, kind: Kind, channel: &[u8]) -> &[NodeId] {
        self.remote.get(namespace(kind), channel)
    }

    /// Takes in what happened and says what to do, in an order that does not depend on chance.
    pub(super) fn handle(&mut self, event: Event<'_>) -> Vec<Action> {
        let limits = self.limits;
        match event {
            Event::PeerReset(peer) => self.remote.clear(peer),
            Event::Pruned { peer, names } => {
                names.into_iter().for_each(|name| self.remote.insert(limits, peer, name));
            }
            Event::GraftRequested { peer, id, names } => {
                names.iter().for_each(|name| self.remote.remove(peer, name));
                return vec![Action::Acknowledge { peer, id }];
            }
            Event::Opened(publisher) => return self.local.on_opened(publisher),
            Event::Closed { publisher, is_clean } => {
                return self.local.on_closed(publisher, is_clean);
            }
            Event::Forgotten(publisher) => self.local.on_forgotten(publisher),
            Event::Unwanted { publisher, kind, channel } => {
                return self.on_unwanted(publisher, namespace(kind), channel, limits.prune_after);
            }
            Event::UnwantedUrgent { publisher, kind, channel } => {
                return self.on_unwanted(
                    publisher,
                    namespace(kind),
                    channel,
                    limits.prune_after.min(1),
                );
            }
            Event::Acknowledged { publisher, id } => {
                return self.local.on_acknowledged(publisher, id);
            }
            Event::Subscribed { subscriber, kind, name } => {
                return self.local.on_subscribed(subscriber, kind, name);
            }
            Event::Cancelled(ticket) => self.local.cancel(ticket),
            Event::Dropped(subscriber) => self.local.remove_subscriber(subscriber),
        }
        Vec::new()
    }

    fn on_unwanted(
        &mut self,
        publisher: NodeId,
        kind: Kind,
        channel: &[u8],
        threshold: u32,
    ) -> Vec<Action> {
        let count = self.unwanted.count(publisher, kind, channel);
        match count.checked_rem(threshold) {
            Some(0) => {
                let times = count / threshold;
                self.local.on_unwanted(self.limits, publisher, (kind, channel), times)
            }
            Some(_) | None => Vec::new(),
        }
    }

    /// Gives the oldest graft that a publisher has not acknowledged.
    pub(super) fn oldest_graft(&self, publisher: NodeId) -> Option<u64> {
        self.local.oldest_graft(publisher)
    }

    /// Counts what is pruned between this node and a peer.
    pub(super) fn stats(&self, peer: NodeId) -> PruneStats {
        let (sent, grafts) = self.local.stats(peer);
        PruneStats { received: self.remote.count(peer), sent, grafts }
    }
}

/// Gives the kind by whose name a message is pruned.
const fn namespace(kind: Kind) -> Kind {
    match kind {
        Kind::Channel | Kind::Pattern => Kind::Channel,
        Kind::Sharded => Kind::Sharded,
    }
}
