//! A gateway's state for its light nodes: their subscriptions, and a bounded outbox for each.
//!
//! The state for one light node is a *downlink*. It outlives a broken stream, so that a stalled
//! node still counts as a subscriber. It ends when the node has moved to another gateway, has
//! stopped, or has lost its session.
//!
//! Each direction of a light node's stream queues at most `outbox_max`, and counts what it drops. A
//! gateway also limits all its light nodes together:
//!
//! | total | limit | beyond the limit |
//! |---|---|---|
//! | queued bytes, where a message for several nodes counts once | 4 × `outbox_max` | A queue that holds 1/32 of `outbox_max` takes no more, so slow nodes lose messages first. Losses are counted. |
//! | the same | 8 × `outbox_max` | Each queue takes 4 KiB, and 64 KiB more for control frames. |
//! | subscriptions, and separately responders | 8 × `subscriptions_max` | The node that adds one loses its stream, and retries until there is room. Its subscribers are told of a loss. |
//! | unanswered requests to light nodes | 8 × `requests_max` | Requests fail as busy. |
//! | unanswered calls from light nodes | 524,288 | The gateway pauses reading. |

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use tokio::sync::{Semaphore, oneshot};

use super::intake::Path;
use super::wire::{self, Attachment, Down, Loss, Topic};
use crate::pubsub::config::GATEWAY_FACTOR;
use crate::pubsub::datagram::{SendCounters, Target};
use crate::pubsub::hub::State;
use crate::pubsub::interest::Event;
use crate::pubsub::peers::budget::Budget;
use crate::pubsub::peers::outbox::Outbox;
use crate::pubsub::peers::wire::{Control, control};
use crate::pubsub::subscribers::table::{Limits, SubscriberId, Table};
use crate::pubsub::{Config, Kind};
use crate::transport::{Peer, Remote};

/// Maximum number of unanswered calls of all light nodes. Beyond it, reading pauses.
const ALL_CALLS_MAX: usize = 512 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The light node is subscribing here, but has not switched to this gateway yet.
    Opening,
    Active,
    /// The light node has moved to another gateway or become a replica. The stream stays for the
    /// calls that are under way.
    Drained,
    /// The light node is dead or has no session. One that leaves may still send its last messages.
    Gone,
}

#[derive(Debug)]
pub(crate) struct Downlink {
    pub(crate) node: NodeId,
    peer: Peer,
    pub(crate) attachment: Attachment,
    pub(crate) outbox: Arc<Outbox>,
    pub(super) stage: Stage,
    /// The id of the last call that was passed on.
    pub(super) last_call: u64,
    /// Present while a stream is open. Dropping it ends the stream.
    stream: Option<oneshot::Sender<()>>,
    /// Identifies the sequence of datagrams.
    number: u64,
    datagrams: Arc<SendCounters>,
}

#[derive(Debug)]
pub(crate) struct Downlinks {
    /// Each downlink is one subscriber. The value is its node's number of subscriptions to a name.
    pub(crate) table: Table<u64>,
    pub(crate) links: OrdMap<SubscriberId, Downlink>,
    /// Bounds the total size of the outboxes.
    pub(crate) budget: Arc<Budget>,
    /// Each unanswered call of any light node holds a permit.
    pub(super) calls: Arc<Semaphore>,
    pub(super) is_serving: bool,
    /// Whether a wait for the light nodes to move away has timed out since the last one attached.
    /// If so, this gateway does not wait for them again.
    pub(super) is_stuck: bool,
    /// The last log entry of which a message or a notification was delivered.
    pub(crate) announced_index: u64,
    /// The last log entry of which a message was delivered.
    pub(crate) message_index: u64,
}

impl Downlinks {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            table: Table::with_distinct_ids(Limits::of_light_nodes(config)),
            links: OrdMap::new(),
            budget: Budget::new(config.outbox_max.as_u64().saturating_mul(GATEWAY_FACTOR as u64)),
            calls: Arc::new(Semaphore::new(ALL_CALLS_MAX)),
            is_serving: false,
            is_stuck: false,
            announced_index: 0,
            message_index: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    pub(super) fn has_active(&self) -> bool {
        self.links.values().any(|link| link.stage != Stage::Drained)
    }

    pub(super) fn serves(&self, node: NodeId) -> bool {
        self.links.values().any(|link| link.node == node && link.stage != Stage::Drained)
    }

    pub(super) fn has(&self, node: NodeId) -> bool {
        self.links.values().any(|link| link.node == node)
    }

    /// Returns the number of direct subscribers of `channel` on the light nodes.
    pub(crate) fn listeners(&self, kind: Kind, channel: &[u8]) -> u64 {
        let counts = self.table.get(kind, channel).into_iter().flat_map(OrdMap::values);
        counts.fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Returns each downlink that wants `channel`, with its number of matching subscriptions.
    pub(crate) fn matching(
        &self,
        kind: Kind,
        channel: &[u8],
    ) -> impl Iterator<Item = (&Downlink, u64)> + use<'_> {
        let mut counts = OrdMap::<SubscriberId, u64>::new();
        if self.table.count > 0 {
            self.table.matching(kind, channel, |matched| {
                let count = counts.entry(matched.subscriber).or_default();
                *count = count.saturating_add(*matched.listener);
            });
        }
        counts.into_iter().filter_map(|(id, count)| Some((self.links.get(&id)?, count)))
    }

    /// Queues consecutive messages to `channel` for the light nodes that want it, and adds their
    /// subscriptions to `reached`.
    pub(crate) fn send(
        &self,
        kind: Kind,
        channel: &[u8],
        publisher: Option<NodeId>,
        frames: impl FnOnce() -> Vec<Bytes>,
        reached: &mut [u64],
    ) {
        let frames = std::cell::LazyCell::new(frames);
        let charge = std::cell::LazyCell::new(|| {
            Arc::new(self.budget.charge(frames.iter().map(|it| it.len() as u64).sum()))
        });
        for (link, count) in self.matching(kind, channel) {
            if Some(link.node) != publisher {
                // If the outbox is full, the light node is told of the loss. Its subscribers still
                // count as receivers.
                link.outbox.push_shared(&frames, Some(&*charge));
                reached.iter_mut().for_each(|sum| *sum = sum.saturating_add(count));
            }
        }
    }

    pub(crate) fn datagram_targets(&self, kind: Kind, channel: &[u8], from: NodeId) -> Vec<Target> {
        let links = self.matching(kind, channel).map(|(link, _)| link);
        let target = |link: &Downlink| Target {
            peer: link.peer,
            peer_stream: link.number,
            counters: Arc::clone(&link.datagrams),
        };
        links.filter(|link| link.node != from).map(target).collect()
    }

    /// Reports a loss to each light node that it may concern.
    pub(crate) fn report(&self, loss: &Loss, count: Option<u64>) {
        for id in self.links.keys() {
            if self.table.has_any(*id, |kind, name| loss.affects(kind, name)) {
                self.report_to(*id, loss.clone(), count);
            }
        }
    }

    pub(crate) fn report_to(&self, id: SubscriberId, loss: Loss, count: Option<u64>) {
        if let Some(link) = self.links.get(&id) {
            link.outbox.push_messages(&[wire::encode(&Down::Lost { loss, count })]);
        }
    }

    fn ids(&self, predicate: impl Fn(&Downlink) -> bool) -> Vec<SubscriberId> {
        self.links.iter().filter(|(_, link)| predicate(link)).map(|(id, _)| *id).collect()
    }
}

/// Queues an answer, even beyond the outbox's limit. If the extra space for that is used up too,
/// the light node's wait times out.
pub(super) fn push(outbox: &Outbox, frame: &Down) {
    let _full = outbox.push_urgent_frame(wire::encode(frame));
}

impl State {
    /// Returns `true` if light nodes use this gateway, and can be expected to find another one.
    pub(crate) fn awaits_light_nodes(&self) -> bool {
        let Downlinks { links, is_stuck, .. } = &self.downlinks;
        !is_stuck && !self.peer_streams.is_empty() && links.values().any(|it| it.stream.is_some())
    }

    /// Creates or resumes a downlink. Returns its id, its outbox and the first frame to send.
    pub(super) fn open_downlink(
        &mut self,
        remote: &Remote,
        (attachment, resumes): (Attachment, Option<Attachment>),
        stream: oneshot::Sender<()>,
    ) -> (SubscriberId, Arc<Outbox>, Down) {
        let node = remote.id;
        let stream = Some(stream);
        self.downlinks.is_stuck = false;
        let resumed = self.downlinks.links.iter_mut().find(|(_, link)| {
            (link.node, Some(link.attachment), link.stage) == (node, resumes, Stage::Active)
        });
        if let Some((&id, link)) = resumed {
            (link.attachment, link.stream) = (attachment, stream);
            let outbox = Arc::clone(&link.outbox);
            self.fail_relayed(id, node);
            let next = outbox.start_stream();
            return (id, outbox, Down::Welcome { is_resumed: true, next });
        }
        let outbox = Arc::new(Outbox::with_budget(self.uplink.limit, &self.downlinks.budget));
        let link = Downlink {
            node,
            peer: remote.peer(),
            attachment,
            outbox: Arc::clone(&outbox),
            stage: Stage::Opening,
            last_call: 0,
            stream,
            number: self.next_number(),
            datagrams: Arc::default(),
        };
        let id = self.downlinks.table.add(0);
        self.downlinks.links.insert(id, link);
        (id, outbox, Down::Welcome { is_resumed: false, next: 0 })
    }

    /// Returns the subscriptions of a downlink.
    pub(super) fn downlink_topics(&self, id: SubscriberId) -> impl Iterator<Item = Topic> {
        [Kind::Channel, Kind::Pattern, Kind::Sharded].into_iter().flat_map(move |kind| {
            let names = self.downlinks.table.subscriptions(id, kind);
            names.into_iter().map(move |name| Topic::Messages(kind, name))
        })
    }

    /// Handles the end of a downlink's stream.
    pub(super) fn close_downlink(&mut self, id: SubscriberId, at: Attachment, is_clean: bool) {
        let link = self.downlinks.links.get_mut(&id);
        let Some(link) = link.filter(|link| link.attachment == at) else { return };
        let node = link.node;
        let stage = link.stage;
        let is_member = self.fleet.roster.members.contains(&node);
        if !is_clean && stage == Stage::Active && is_member && link.outbox.is_open() {
            link.stream = None;
            self.announce_detached(node, at);
            self.fail_relayed(id, node);
            return self.notify_change();
        }
        self.remove_downlink(id);
        if !is_clean && matches!(stage, Stage::Active | Stage::Gone) {
            self.broadcast_loss(node, None);
        } else if stage == Stage::Active {
            self.on_light_node_stopped(node);
        }
    }

    /// Removes the subscriptions and responders of a downlink.
    pub(super) fn mute_downlink(&mut self, id: SubscriberId, stage: Stage) {
        self.downlinks.links.entry(id).and_modify(|link| link.stage = stage);
        self.downlinks.table.remove(id);
        self.update_interest(Event::Dropped(id));
        self.requests.relay.close_all(id);
    }

    fn remove_downlink(&mut self, id: SubscriberId) {
        self.mute_downlink(id, Stage::Gone);
        if let Some(link) = self.downlinks.links.remove(&id) {
            link.outbox.discard();
            self.fail_relayed(id, link.node);
        }
        self.notify_change();
    }

    /// Removes the matching downlinks. Returns `true` if there were any.
    pub(super) fn remove_downlinks(&mut self, predicate: impl Fn(&Downlink) -> bool) -> bool {
        let ids = self.downlinks.ids(predicate);
        ids.iter().for_each(|id| self.remove_downlink(*id));
        !ids.is_empty()
    }

    /// Handles the death of a light node, or the end of its session.
    pub(crate) fn on_light_node_gone(&mut self, node: NodeId) {
        if self.remove_downlinks(|link| link.node == node && link.stream.is_none()) {
            self.broadcast_loss(node, None);
        }
        for id in self.downlinks.ids(|link| link.node == node) {
            let Some(link) = self.downlinks.links.get(&id) else { continue };
            // Sending something makes the stream to a dead process fail.
            push(&link.outbox, &Down::Ack(0));
            if link.stage != Stage::Drained {
                self.mute_downlink(id, Stage::Gone);
            }
            self.fail_relayed(id, node);
        }
    }

    /// Makes a light node that has a new session attach again.
    pub(super) fn on_light_node_back(&mut self, node: NodeId) {
        if self.remove_downlinks(|link| link.node == node && link.stage == Stage::Gone) {
            self.broadcast_loss(node, None);
        }
    }

    pub(super) fn on_light_node_moved(&mut self, node: NodeId, to: Attachment) {
        // The light node has restarted, so its unacknowledged messages will not be sent again.
        if self.remove_downlinks(|it| it.node == node && it.attachment.generation < to.generation) {
            self.broadcast_loss(node, None);
        }
        self.remove_downlinks(|link| {
            link.node == node && link.attachment < to && link.stage != Stage::Drained
        });
    }

    /// Notifies all subscribers in the fleet that messages of a light node are lost.
    pub(crate) fn broadcast_loss(&mut self, publisher: NodeId, count: Option<u64>) {
        let frame = [control(&Control::Lost { publisher, count })];
        for stream in self.peer_streams.values() {
            stream.outbox.push_messages(&frame);
        }
        self.absent.push_messages(&frame);
        self.has_forwarded = true;
        self.report_loss(Path::Mesh, &Loss::Link(publisher), count);
    }
}
