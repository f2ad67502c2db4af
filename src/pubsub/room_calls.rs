//! Sends a call to a Colyseus room only to the room's owner, while nobody else listens to rooms.
//!
//! A room listens on `$<room id>`, and the replicated state says which node has listed it. Any
//! other subscription that may match a room's channel is an *outside subscription*. It implies a
//! subscription to the channel [`ALL_CALLS`], on which nothing is published. A replica without one
//! prunes that channel, and a publisher routes a call only if all its peers have done so. So the
//! grafts of `interest` make sure that an outside subscription misses no call. Earlier releases
//! never send this prune, and keep getting every call.
//!
//! A room's own subscription waits for no peer, so a publisher may still know of an earlier owner
//! or gateway. A routed call that certainly reached nobody is therefore published again, to all.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::hub::{Hub, State};
use super::interest::Name;
use super::publish::Addressing;
use super::queries::count::Counts;
use super::subscribers::announce::may_match;
use super::subscribers::deliver::MessageRef;
use super::subscribers::table::SubscriberId;
use super::{Kind, Positions};
use crate::ids::NodeId;
use crate::ordered::OrdMap;

pub(super) const ROOM_PREFIX: &[u8] = b"$";
/// Colyseus' one channel with that prefix that belongs to no room.
const LOBBY: &[u8] = b"$lobby";
/// Stands for the calls to all rooms in prunes and grafts. Sharded, so that no pattern matches it.
pub(super) const ALL_CALLS: (Kind, &[u8]) = (Kind::Sharded, b"$\0\xff");
/// How long a replica asks for all calls after an outside subscription to a channel. Older versions
/// of Colyseus subscribe before they list a room, and should not wait for a graft each time.
pub(super) const PRUNE_PAUSE: Duration = Duration::from_secs(600);

/// The outside subscriptions of this node and of its light nodes.
#[derive(Debug)]
pub(super) struct RoomCalls {
    positions: Arc<dyn Positions>,
    /// Includes ended subscriptions until they are next looked at. The value is `false` if this
    /// node had no copy of the state, so that the subscription may turn out to be a room's own.
    pub(super) outside: OrdMap<Name, bool>,
    pub(super) paused_until: Option<Instant>,
}

impl RoomCalls {
    pub(super) fn new(positions: Arc<dyn Positions>) -> Self {
        Self { positions, outside: OrdMap::new(), paused_until: None }
    }

    fn owner(&self, channel: &[u8]) -> Option<NodeId> {
        let room_id = channel.strip_prefix(ROOM_PREFIX).filter(|_| channel != LOBBY)?;
        self.positions.room_owner(room_id)
    }
}

/// A call that went to one replica only, kept until that one has counted its receivers.
#[derive(Debug)]
pub(super) struct RoutedCall {
    hub: Arc<Hub>,
    channel: Bytes,
    payload: Bytes,
    position: u64,
    reply: Option<Bytes>,
}

impl RoutedCall {
    /// Returns `None` unless `run` is a routed call.
    pub(super) fn new(hub: &Arc<Hub>, run: &[MessageRef<'_>], to: &Addressing) -> Option<Self> {
        let call = to.replica.and(run.first())?;
        Some(Self {
            hub: Arc::clone(hub),
            channel: Bytes::copy_from_slice(call.channel),
            payload: call.payload.clone(),
            position: call.position,
            reply: to.reply.clone(),
        })
    }

    /// Publishes the call to all nodes, as a new message. Returns `None` if this node has stopped.
    pub(super) fn broadcast(self) -> Option<Counts> {
        let Self { hub, channel, payload, position, reply } = self;
        let call = MessageRef { channel: &channel, payload: &payload, position };
        let to = Addressing { reply, replica: None };
        hub.publish_run(&mut hub.state(), (Kind::Channel, &channel), &mut [call], true, to).ok()
    }
}

impl State {
    /// Examines a subscription that was just added. Records it and returns `true` if it is an
    /// outside one.
    pub(super) fn record_if_outside(&mut self, id: SubscriberId, kind: Kind, name: &[u8]) -> bool {
        if name == LOBBY || !may_match(kind, name, ROOM_PREFIX) {
            return false;
        }
        let node = self.downlinks.links.get(&id).map_or(self.node, |link| link.node);
        let is_sole = kind == Kind::Channel && self.listeners(kind, name) == 1;
        if is_sole && self.room_calls.owner(name) == Some(node) {
            return false;
        }
        let is_certain = !is_sole || self.intake.is_direct();
        if is_certain && kind == Kind::Channel {
            self.room_calls.paused_until = Some(Instant::now() + PRUNE_PAUSE);
        }
        let mut outside = std::mem::take(&mut self.room_calls.outside);
        if outside.len() > 2 * (self.table.count + self.downlinks.table.count) {
            outside.retain(|name, _| self.is_subscribed(name));
        }
        *outside.entry((kind, Bytes::copy_from_slice(name))).or_default() |= is_certain;
        self.room_calls.outside = outside;
        true
    }

    fn is_subscribed(&self, (kind, name): &Name) -> bool {
        if *kind == Kind::Pattern {
            self.table.patterns.listeners(name) + self.downlinks.table.patterns.listeners(name) > 0
        } else {
            self.listeners(*kind, name) > 0
        }
    }

    /// Returns `true` if this replica must not prune [`ALL_CALLS`].
    pub(super) fn wants_all_calls(&mut self) -> bool {
        while let Some((name, is_certain)) = self.room_calls.outside.first_key_value() {
            let is_outside = *is_certain || self.room_calls.owner(&name.1) != Some(self.node);
            if is_outside && self.is_subscribed(name) {
                return true;
            }
            self.room_calls.outside.pop_first();
        }
        self.room_calls.paused_until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns the only replica that needs a call of `caller`, or `None` if all must get it.
    ///
    /// One outside subscription anywhere ends all routing. It would count as a receiver, and so
    /// hide that a call has missed its room.
    pub(super) fn route_call(&mut self, channel: &[u8], caller: NodeId) -> Option<NodeId> {
        let pruners = self.interest.pruners(ALL_CALLS.0, ALL_CALLS.1).len();
        let can_count = self.has_room_for_counts() && self.fleet.is_complete();
        if pruners < self.peer_streams.len().max(1) || !can_count || self.wants_all_calls() {
            return None;
        }
        let owner = self.room_calls.owner(channel).filter(|owner| *owner != caller)?;
        let replica = self.fleet.replica_for(owner)?;
        let listeners = self.listeners(Kind::Channel, channel);
        let is_plausible = if replica == self.node {
            let mut light = self.downlinks.matching(Kind::Channel, channel);
            listeners == 1 && light.next().map_or(self.node, |(link, _)| link.node) == owner
        } else {
            listeners == 0 && self.peer_streams.get(&replica)?.is_responsive()
        };
        is_plausible.then_some(replica)
    }
}
