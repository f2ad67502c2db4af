//! Status reports on the peer streams and the subscribers: what was sent, queued and lost.
//!
//! Invariant: every loss appears in one of the numbers.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use super::hub::{Hub, State};
use super::subscribers::queue::{Queue, QueueReport};
use super::{Kind, UnreliableReport};
use crate::ids::NodeId;

/// The two peer streams between this node and one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStreamReport {
    /// The peer.
    pub peer: NodeId,
    /// Where this node dials it.
    pub address: SocketAddr,
    /// Whether messages go to it at once; if not they wait.
    pub is_up: bool,
    /// How many frames wait for it.
    pub queued: u64,
    /// How many bytes they weigh.
    pub queued_bytes: u64,
    /// How many messages to it were dropped because too much waited.
    pub dropped: u64,
    /// How many messages were put on the peer stream to it.
    pub sent: u64,
    /// How many bytes were: messages with all that stands around them.
    pub sent_bytes: u64,
    /// How many messages were not sent to it because it had said that no subscriber there listens to their channel.
    pub withheld: u64,
    /// How many channels it has said that of.
    pub prunes_held: u64,
    /// How many channels this node has said that of to it.
    pub prunes_made: u64,
    /// How often this node has asked it for such channels again, because a subscriber here began to listen.
    pub grafts: u64,
    /// How often the peer stream to it was opened again.
    pub reconnects: u64,
    /// How many messages came from it.
    pub received: u64,
    /// How many messages from it are known to be missing: dropped there, or lost with a broken stream.
    pub missed: u64,
    /// How unreliable messages have fared, which are in none of the numbers above.
    pub unreliable: UnreliableReport,
}

/// The subscribers of this node, all together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscribersReport {
    /// How many there are.
    pub subscribers: u64,
    /// How many subscriptions they have.
    pub subscriptions: u64,
    /// To how many different channels.
    pub channels: u64,
    /// To how many different sharded channels.
    pub sharded: u64,
    /// By how many different patterns.
    pub patterns: u64,
    /// What waits for them now, and what was lost since the node's start, also by subscribers that are gone.
    pub queues: QueueReport,
}

/// A subscriber that does not keep up, or did not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowSubscriber {
    /// One of the channels or patterns that it listens to.
    pub name: Bytes,
    /// How many subscriptions it has.
    pub subscriptions: usize,
    /// What waits for it, and what it lost.
    pub queue: QueueReport,
}

impl Hub {
    /// Gives the subscribers with messages that wait or are lost, those that lost most first.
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
        slow.sort_by_key(|slow| Reverse(rank(slow)));
        slow.truncate(limit);
        slow
    }

    /// Reports on the subscribers. Their queues are read after the lock is given back.
    pub(super) fn subscribers_report(&self) -> SubscribersReport {
        let state = self.state();
        let queues: Vec<_> =
            state.table.all().map(|listener| Arc::clone(&listener.queue)).collect();
        let names = |kind| state.table.name_count(kind) as u64;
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
    /// Reports on every peer stream, by peer.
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
                unreliable: UnreliableReport::of(peer_stream),
            }
        };
        self.peer_streams.iter().map(report).collect()
    }
}
