//! Tracks which peers do not need which channels. A state machine without I/O or clock.
//!
//! A publisher sends a new channel to every replica. A node that has had no subscriber for
//! `prune_after` messages of the channel answers with a *prune*, which tells the publisher to stop
//! sending it. A *graft* tells the publisher to resume. `peer_prunes.rs` has the publisher's side,
//! and `prune_table.rs` the subscriber's.
//!
//! The alternative would be to announce subscriptions, which would cost each change two messages
//! for each peer, and a wait. For a short-lived channel that is more than its few messages cost.
//! The price of pruning is up to `prune_after` unwanted messages for each publisher, channel and
//! replica.
//!
//! Invariant: a message published after a subscribe has resolved reaches the subscriber, or the
//! subscriber is told that a stream broke. [`Interest::handle`] says why that holds, and
//! `tests/property` checks it with random interleavings, cuts and restarts.
//!
//! ```text
//!  publisher                                                      subscribing node
//!  message ───────────────────────────────────────────────────►   no subscriber wants it, for the n-th time
//!          ◄───────────────────────────────────────── Prune ───   recorded first, then sent
//!  withholds it …                                                 subscribe finds the record, so
//!          ◄─────────────────────────────────────── Graft id ──   wait
//!  forgets the prune ──────── Grafted id ─────────────────────►   record removed, subscribe resolves
//! ```

pub(super) mod actions;
mod peer_prunes;
mod prune_table;
#[cfg(test)]
mod tests;
mod unwanted;

use bytes::Bytes;
use quorate_base::ids::NodeId;

use self::peer_prunes::PeerPrunes;
use self::prune_table::PruneTable;
use self::unwanted::UnwantedCounter;
use super::subscribers::table::SubscriberId;
use super::{Config, Kind};

/// A channel with its namespace, as used in prunes and grafts. Never [`Kind::Pattern`].
pub(super) type Name = (Kind, Bytes);

/// Identifies a subscribe call that waits for graft acknowledgements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// An input to the [`Interest`] state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event<'a> {
    /// A QUIC stream to this peer is about to begin or has ended, or the peer is unlinked.
    PeerReset(NodeId),
    /// A peer has no subscribers for these channels.
    Pruned {
        peer: NodeId,
        names: Vec<Name>,
    },
    /// A peer wants these channels again.
    GraftRequested {
        peer: NodeId,
        id: u64,
        names: &'a [Name],
    },
    /// A new stream from this publisher has superseded all earlier ones.
    Opened(NodeId),
    /// The publisher's newest stream has ended. A clean end means that it has stopped publishing.
    Closed {
        publisher: NodeId,
        is_clean: bool,
    },
    /// A publisher whose stream has ended will not open another one.
    Forgotten(NodeId),
    /// A message from this publisher reached no subscriber.
    Unwanted {
        publisher: NodeId,
        kind: Kind,
        channel: &'a [u8],
    },
    /// Like `Unwanted`, but a distant publisher is waiting for the count, so prune immediately.
    UnwantedUrgent {
        publisher: NodeId,
        kind: Kind,
        channel: &'a [u8],
    },
    /// A publisher has acknowledged a graft.
    Acknowledged {
        publisher: NodeId,
        id: u64,
    },
    /// A local subscription has been added to the table. If its channel is pruned, it is in effect
    /// once each publisher has acknowledged the graft. Otherwise it is in effect at once, and
    /// causes no traffic.
    Subscribed {
        subscriber: SubscriberId,
        kind: Kind,
        name: &'a [u8],
    },
    /// The wait for this ticket was cancelled.
    Cancelled(Ticket),
    Dropped(SubscriberId),
}

/// An output of the [`Interest`] state machine, for the caller to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Queue a graft acknowledgement on the peer stream, or break the stream if that fails.
    Acknowledge { peer: NodeId, id: u64 },
    /// Send a prune on the return path of the publisher's stream.
    Prune { publisher: NodeId, name: Name },
    /// Send a graft on the return path, or break the stream if that fails.
    Graft { publisher: NodeId, id: u64, names: Vec<Name> },
    /// The subscription is in effect only when this ticket has resolved.
    Wait(Ticket),
    /// Every graft that this ticket waits for has ended.
    Resolved(Ticket),
    /// Tell this subscriber that messages from the publisher may be missing.
    ReportLoss { subscriber: SubscriberId, publisher: NodeId },
    /// The publisher acknowledged an unknown graft: close its stream.
    Refuse { publisher: NodeId, id: u64 },
}

/// When to prune, and the bounds of the two tables of prunes.
///
/// Only the publisher can safely forget a prune, since it then just sends more, so it evicts when
/// full. A subscribing node with a full table stops pruning until background grafts free space.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Number of unwanted messages that triggers a prune. Zero disables pruning.
    prune_after: u32,
    /// Maximum number of prunes per table, one for each channel and peer.
    prunes: usize,
    /// Maximum total size of the channel names per table.
    bytes: u64,
}

impl Limits {
    pub(super) fn of(config: &Config) -> Self {
        let bytes = config.prunes_bytes_max.as_u64();
        Self { prune_after: config.prune_after, prunes: config.prunes_max, bytes }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PruneStats {
    /// Channels that the peer has pruned at this node.
    pub(super) received: u64,
    /// Channels that this node has pruned at the peer.
    pub(super) sent: u64,
    /// Grafts sent to the peer.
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
        Self {
            limits,
            remote: Default::default(),
            local: Default::default(),
            unwanted: Default::default(),
        }
    }

    /// Returns the sorted peers that have pruned `channel`. Costs at most one lookup.
    pub(super) fn pruners(&self, kind: Kind, channel: &[u8]) -> &[NodeId] {
        self.remote.get(namespace(kind), channel)
    }

    /// Applies an event and returns the resulting actions in a deterministic order.
    ///
    /// The module's invariant holds for these reasons:
    ///
    /// 1. A peer has a record of every channel that a publisher withholds from it. It records a
    ///    prune before sending it, and never prunes a channel whose graft is pending. It removes a
    ///    record only on the acknowledgement, on a newer stream, or when the publisher has stopped.
    /// 2. A publisher forgets a peer's prunes when a stream to it ends and before one begins, so a
    ///    newer stream withholds nothing.
    /// 3. The acknowledgement travels on the peer stream, so later messages arrive after it.
    /// 4. Records for a publisher whose stream broke stay until a newer stream opens. A client that
    ///    subscribes meanwhile is not delayed. It gets a loss report immediately and again on
    ///    reconnect, because the withheld messages are unknown.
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

    /// Returns the oldest graft that a publisher has not acknowledged.
    pub(super) fn oldest_graft(&self, publisher: NodeId) -> Option<u64> {
        self.local.oldest_graft(publisher)
    }

    pub(super) fn stats(&self, peer: NodeId) -> PruneStats {
        let (sent, grafts) = self.local.stats(peer);
        PruneStats { received: self.remote.count(peer), sent, grafts }
    }
}

/// Returns the namespace of `kind`. Patterns share that of plain channels.
const fn namespace(kind: Kind) -> Kind {
    match kind {
        Kind::Channel | Kind::Pattern => Kind::Channel,
        Kind::Sharded => Kind::Sharded,
    }
}
