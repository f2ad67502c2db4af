//! Status reports on the peer streams and the subscribers: what was sent, queued and lost.
//!
//! Every loss shows up in one of the counters.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::ColdSort;

use super::hub::{Hub, State};
use super::subscribers::queue::{Queue, QueueReport};
use super::{Kind, UnreliableReport};

/// Statistics of the peer streams to and from one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStreamReport {
    /// The peer.
    pub peer: NodeId,
    /// The address at which this node dials the peer.
    pub address: SocketAddr,
    /// Whether the outgoing stream is connected. If not, messages are queued.
    pub is_up: bool,
    /// Frames queued for the peer.
    pub queued: u64,
    /// Size of the queued frames in bytes, including overhead.
    pub queued_bytes: u64,
    /// Messages to the peer dropped because its outbox was full.
    pub dropped: u64,
    /// Messages written to the peer stream.
    pub sent: u64,
    /// Bytes written to the peer stream, including framing and control frames.
    pub sent_bytes: u64,
    /// Messages not sent because the peer has no subscriber for them.
    pub withheld: u64,
    /// Channels that the peer has asked this node not to send.
    pub prunes_held: u64,
    /// Channels that this node has asked the peer not to send.
    pub prunes_made: u64,
    /// Requests from this node to the peer to resume pruned channels.
    pub grafts: u64,
    /// Number of times the outgoing stream was reopened.
    pub reconnects: u64,
    /// Messages received from the peer.
    pub received: u64,
    /// Messages from the peer known to be lost, in its outbox or with a broken stream.
    pub missed: u64,
    /// Counters of unreliable messages, which the sent, received and loss counts above exclude.
    pub unreliable: UnreliableReport,
}

/// Totals over all subscribers of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscribersReport {
    /// Number of subscribers.
    pub subscribers: u64,
    /// Number of subscriptions.
    pub subscriptions: u64,
    /// Number of distinct subscribed channels.
    pub channels: u64,
    /// Number of distinct subscribed sharded channels.
    pub sharded: u64,
    /// Number of distinct subscribed patterns.
    pub patterns: u64,
    /// Current queue sizes, and all losses since startup, including those of former subscribers.
    pub queues: QueueReport,
}

/// A subscriber that has queued messages or has lost some by being too slow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowSubscriber {
    /// One of the subscriber's channels or patterns.
    pub name: Bytes,
    /// The subscriber's number of subscriptions.
    pub subscriptions: usize,
    /// The subscriber's queue size and losses.
    pub queue: QueueReport,
}

impl Hub {
    /// Returns up to `limit` subscribers with queued or lost messages, most losses first.
    pub(super) fn slowest(&self, limit: usize) -> Vec<SlowSubscriber> {
        let state = self.state();
        let entries = state.table.summaries();
        let queues = entries.filter_map(|(listener, name, count)| {
            Some((Arc::clone(&listener.queue), name?.clone(), count))
        });
        let queues: Vec<_> = queues.collect();
        drop(state);
        let report = |(queue, name, subscriptions): (Arc<Queue>, Bytes, usize)| SlowSubscriber {
            name,
            subscriptions,
            queue: queue.report(),
        };
        let rank = |slow: &SlowSubscriber| {
            let QueueReport { queued, counters, .. } = slow.queue;
            (counters.lost_slow, queued)
        };
        let mut slow: Vec<_> =
            queues.into_iter().map(report).filter(|slow| rank(slow) > (0, 0)).collect();
        slow.cold_sort_by_key(|slow| Reverse(rank(slow)));
        slow.truncate(limit);
        slow
    }

    /// Collects subscriber statistics. The queues are read after the hub's lock is released.
    pub(super) fn subscribers_report(&self) -> SubscribersReport {
        let state = self.state();
        let queues: Vec<_> =
            state.table.all().map(|listener| Arc::clone(&listener.queue)).collect();
        let names = |kind| state.table.names(kind).len() as u64;
        let mut report = SubscribersReport {
            subscribers: queues.len() as u64,
            subscriptions: state.table.count as u64,
            channels: names(Kind::Channel),
            sharded: names(Kind::Sharded),
            patterns: names(Kind::Pattern),
            queues: QueueReport { counters: self.totals.counters(), ..QueueReport::default() },
        };
        drop(state);
        for queue in queues {
            let QueueReport { queued, queued_bytes, .. } = queue.report();
            report.queues.queued += queued;
            report.queues.queued_bytes += queued_bytes;
        }
        report
    }
}

impl State {
    pub(super) fn report(&self) -> Vec<PeerStreamReport> {
        let report = |(peer, peer_stream): (&NodeId, &super::peers::peer_stream::PeerStream)| {
            let stats = peer_stream.outbox.stats();
            let prunes = self.interest.stats(*peer);
            let arrival = self.arrivals.get(*peer);
            PeerStreamReport {
                peer: *peer,
                address: peer_stream.address,
                is_up: peer_stream.is_up,
                queued: stats.frames,
                queued_bytes: stats.bytes,
                dropped: stats.dropped,
                sent: stats.sent,
                sent_bytes: stats.sent_bytes,
                withheld: peer_stream.withheld,
                prunes_held: prunes.received,
                prunes_made: prunes.sent,
                grafts: prunes.grafts,
                reconnects: peer_stream.streams.saturating_sub(1),
                received: arrival.map_or(0, |arrival| arrival.received),
                missed: arrival.map_or(0, |arrival| arrival.missed),
                unreliable: UnreliableReport::of(&peer_stream.datagrams, &peer_stream.tracker),
            }
        };
        let uplink = self.uplink_report().filter(|_| self.peer_streams.is_empty());
        self.peer_streams.iter().map(report).chain(uplink).collect()
    }
}
