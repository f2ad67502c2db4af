//! A light node's pending output to its gateway: changed topics, and a bounded queue of calls.
//!
//! A *topic* is a subscribed name or a responder's channel. The writer of the stream takes both
//! from here. Invariants: a topic is sent before any later call; a published message is kept until
//! the gateway has acknowledged it.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::calls::Caller;
use super::intake::Path;
use super::wire::{self, Attachment, Call, Topic, Up};
use crate::pubsub::datagram::{SendCounters, SequenceTracker, Target};
use crate::pubsub::hub::State;
use crate::pubsub::peers::outbox::Outbox;
use crate::pubsub::{Config, Kind, PeerStreamReport, UnreliableReport};
use crate::transport::Peer;

/// Approximate maximum size of one write.
const BATCH_MAX: usize = 256 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    #[default]
    Dialling,
    /// The gateway has accepted the stream, and is being sent all topics.
    Listing,
    AwaitingListed,
    /// The topics are in effect. The gateway delivers the messages of log entries after this index.
    Listed(u64),
    Active,
    Drained {
        is_complete: bool,
    },
}

/// One stream to a gateway.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) gateway: Peer,
    pub(super) attachment: Attachment,
    /// Carries replies and `Drain`. Discarding it ends the stream.
    pub(super) outbox: Arc<Outbox>,
    /// Wakes the writer.
    pub(super) wake: Arc<Notify>,
    pub(super) stage: Stage,
    /// Whether the gateway has kept the queue of the stream before this one.
    pub(super) is_resumed: bool,
    /// The number of the next message.
    pub(super) expected: u64,
    pub(super) told: Told,
}

impl Link {
    pub(super) fn node(&self) -> NodeId {
        self.gateway.id.unwrap_or_default()
    }
}

/// The state already sent on a stream.
#[derive(Debug, Default)]
pub(super) struct Told {
    topics: OrdMap<Topic, u64>,
    /// The topics whose count differs from that in `topics`.
    changes: OrdMap<Topic, u64>,
    fence: u64,
    sync: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Uplink {
    /// The gateway that this node should use, or `None` if it should link the replicas itself.
    pub(super) target: Option<Peer>,
    /// The current stream, the next one during a switch, and former ones with unanswered calls.
    pub(super) links: OrdMap<u64, Link>,
    /// The current stream, if it has ended.
    pub(super) broken: Option<Link>,
    pub(super) queue: VecDeque<(u64, Call)>,
    pub(super) unacked: VecDeque<(u64, Call)>,
    /// The approximate memory of `queue` and `unacked`.
    pub(super) bytes: u64,
    /// The maximum number of bytes queued for one peer, from `Config::outbox_max`.
    pub(super) limit: u64,
    pub(super) callers: OrdMap<u64, Caller>,
    /// Whether a wait for the gateway has timed out, and no frame has come since.
    pub(super) is_silent: bool,
    pub(super) sync_wanted: u64,
    pub(super) synced: watch::Sender<u64>,
    /// The number of the last `Up::Sync` for which a subscribe call timed out. Subscribers may miss
    /// messages until the gateway has answered it.
    pub(super) sync_missed: Option<u64>,
    /// After the loss of a gateway: the number of the first message sent since, and until when
    /// messages carry that number. Receivers use it to detect a gap.
    pub(super) resumed: Option<(u64, Instant)>,
    /// The last position passed to `follow_logged`, and the last one that it has waited for.
    pub(super) logged_reported: u64,
    pub(super) logged_synced: u64,
    pub(super) stats: Stats,
    pub(crate) tracker: SequenceTracker,
    datagrams: Arc<SendCounters>,
}

/// Counters over all gateways. See [`PeerStreamReport`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stats {
    pub(super) dropped: u64,
    sent: u64,
    sent_bytes: u64,
    pub(super) reconnects: u64,
    pub(super) received: u64,
    pub(super) missed: u64,
}

impl Call {
    /// Returns the approximate memory that the call takes. It stays the same when `resumed_at`
    /// changes, so the amount that was added to `bytes` is also subtracted.
    pub(super) fn cost(&self) -> u64 {
        let size = match self {
            Self::Publish(run) => {
                let parts = run.payloads.iter().chain([&run.channel]).chain(&run.reply);
                parts.map(|part| size_of::<Bytes>() + part.len()).sum()
            }
            Self::Lost(_) => 0,
            Self::Query { question, .. } => codec::size_of(question),
            Self::Request { channel, payload, .. } => channel.len() + payload.len(),
        };
        (size_of::<Self>() + size) as u64
    }
}

impl Uplink {
    pub(crate) fn new(config: &Config) -> Self {
        Self { limit: config.outbox_max.as_u64(), ..Self::default() }
    }

    pub(crate) fn wake(&self) {
        self.links.values().for_each(|link| link.wake.notify_one());
    }

    /// Ends the streams to a dead gateway.
    pub(crate) fn on_death(&self, node: NodeId) {
        let links = self.links.values().filter(|link| link.node() == node);
        links.for_each(|link| link.outbox.discard());
    }

    pub(super) fn acknowledge(&mut self, last: u64) {
        while let Some((_, call)) = self.unacked.pop_front_if(|(id, _)| *id <= last) {
            self.bytes = self.bytes.saturating_sub(call.cost());
        }
    }

    /// Takes the next call for the stream `link`. Skips those that nobody waits for any more.
    fn next_call(&mut self, link: u64) -> Option<Up> {
        loop {
            let (id, mut call) = self.queue.pop_front()?;
            let is_awaited = self.callers.get_mut(&id).map(|it| it.link = Some(link)).is_some();
            if let Call::Publish(run) = &mut call {
                run.resumed_at = self.resumed_at();
                self.stats.sent += run.payloads.len() as u64;
            }
            if matches!(call, Call::Publish(_) | Call::Lost(_)) {
                self.unacked.push_back((id, call.clone()));
                return Some(Up::Call { id, call });
            }
            self.bytes = self.bytes.saturating_sub(call.cost());
            if is_awaited {
                return Some(Up::Call { id, call });
            }
        }
    }

    pub(crate) fn resumed_at(&mut self) -> u64 {
        self.resumed.take_if(|(_, until)| Instant::now() > *until);
        self.resumed.map_or(0, |(number, _)| number)
    }
}

impl State {
    pub(super) fn current_link(&self) -> Option<&Link> {
        let Path::Gateway(number) = self.intake.current else { return None };
        self.uplink.links.get(&number)
    }

    pub(crate) fn gateway(&self) -> Option<NodeId> {
        self.current_link().map(Link::node)
    }

    /// Returns `true` if no stream to a gateway is still sending or closing.
    pub(crate) fn is_uplink_closed(&self) -> bool {
        self.uplink.queue.is_empty() && self.current_link().is_none()
    }

    /// Notes that the subscriptions to a name have changed.
    pub(crate) fn on_subscriptions_changed(&mut self, kind: Kind, name: &[u8]) {
        if !self.uplink.links.is_empty() {
            self.on_topic_changed(Topic::Messages(kind, Bytes::copy_from_slice(name)));
        }
    }

    pub(crate) fn on_topic_changed(&mut self, topic: Topic) {
        let count = match &topic {
            Topic::Messages(Kind::Pattern, name) => self.table.patterns.listeners(name) as u64,
            Topic::Messages(kind, name) => self.table.listeners(*kind, name) as u64,
            Topic::Requests(channel) => u64::from(self.requests.has_responder(channel)),
        };
        for Link { told, wake, .. } in self.uplink.links.values_mut() {
            if told.topics.get(&topic).copied().unwrap_or(0) == count {
                told.changes.remove(&topic);
            } else {
                told.changes.insert(topic.clone(), count);
                wake.notify_one();
            }
        }
    }

    /// Queues all topics for a new stream.
    pub(super) fn list_topics(&mut self) {
        let mut topics: Vec<_> = self.requests.channels().cloned().map(Topic::Requests).collect();
        for kind in [Kind::Channel, Kind::Pattern, Kind::Sharded] {
            topics.extend(self.table.names(kind).map(|name| Topic::Messages(kind, name.clone())));
        }
        topics.into_iter().for_each(|topic| self.on_topic_changed(topic));
    }

    /// Takes the frames that are due on the stream `number`.
    pub(super) fn next_frames(&mut self, number: u64) -> Vec<Bytes> {
        let mut frames = Vec::new();
        let mut size = 0;
        while size < BATCH_MAX
            && let Some(frame) = self.next_frame(number)
        {
            let frame = wire::encode(&frame);
            size += frame.len();
            frames.push(frame);
        }
        self.uplink.stats.sent_bytes += size as u64;
        frames
    }

    fn next_frame(&mut self, number: u64) -> Option<Up> {
        let Link { told, stage, .. } = self.uplink.links.get_mut(&number)?;
        let is_current = self.intake.current == Path::Gateway(number) && self.intake.next.is_none();
        if !is_current && *stage != Stage::Listing {
            return None;
        }
        if let Some((topic, count)) = told.changes.pop_first() {
            match count {
                0 => told.topics.remove(&topic),
                _ => told.topics.insert(topic.clone(), count),
            };
            return Some(Up::Listen { topic, count });
        }
        if *stage == Stage::Listing {
            *stage = Stage::AwaitingListed;
            return Some(Up::Listed);
        }
        if *stage < Stage::Active {
            *stage = Stage::Active;
            return Some(Up::Activate);
        }
        if told.fence != self.logged_position {
            told.fence = self.logged_position;
            return Some(Up::Behind(told.fence));
        }
        if told.sync != self.uplink.sync_wanted {
            told.sync = self.uplink.sync_wanted;
            return Some(Up::Sync(told.sync));
        }
        self.uplink.next_call(number)
    }

    /// Returns the gateway as the target of a datagram, or `None` if this node uses the mesh.
    pub(crate) fn gateway_target(&self) -> Option<Target> {
        let peer = self.current_link().map(|link| link.gateway).or(self.uplink.target)?;
        let counters = Arc::clone(&self.uplink.datagrams);
        (self.intake.current != Path::Mesh).then_some(Target { peer, peer_stream: 0, counters })
    }

    /// Reports on the stream to the gateway as if it were a peer stream.
    pub(crate) fn uplink_report(&self) -> Option<PeerStreamReport> {
        let Peer { id, address } = self.gateway_target()?.peer;
        let Stats { dropped, sent, sent_bytes, reconnects, received, missed } = self.uplink.stats;
        Some(PeerStreamReport {
            peer: id?,
            address,
            is_up: self.current_link().is_some(),
            queued: self.uplink.queue.len() as u64,
            queued_bytes: self.uplink.queue.iter().map(|(_, call)| call.cost()).sum(),
            dropped,
            sent,
            sent_bytes,
            withheld: 0,
            prunes_held: 0,
            prunes_made: 0,
            grafts: 0,
            reconnects,
            received,
            missed,
            unreliable: UnreliableReport::of(&self.uplink.datagrams, &self.uplink.tracker),
        })
    }
}
