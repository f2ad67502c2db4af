//! A gateway's record of its light nodes' responders, and of the requests that it has sent to them.
//!
//! Invariant: each relayed request ends once, with the light node's answer or with its stream.

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;

use super::frame::{self, Refusal};
use super::inbox::Origin;
use super::pending::{Event, ResponderSite};
use super::responders::{Choice, Limits, ResponderId, Responders};
use crate::pubsub::config::{GATEWAY_FACTOR, NAME_MAX_CAP};
use crate::pubsub::hub::State;
use crate::pubsub::subscribers::deliver::detach;
use crate::pubsub::subscribers::table::SubscriberId;
use crate::pubsub::{Config, Error};

#[derive(Debug)]
pub(in crate::pubsub) struct Relay {
    /// One responder for each channel and light node.
    pub(super) responders: Responders,
    /// Maximum number of channels of one light node.
    channels_max: usize,
    by_downlink: OrdMap<SubscriberId, OrdMap<Bytes, ResponderId>>,
    downlinks: OrdMap<ResponderId, SubscriberId>,
    /// The unanswered requests, by light node and id.
    sent: OrdMap<(SubscriberId, u64), (ResponderId, Origin)>,
    sent_max: usize,
}

impl Relay {
    pub(super) fn new(config: &Config) -> Self {
        // The light node enforces the limits of each responder.
        let requests = config.requests_max as u64;
        let responders = config.subscriptions_max.saturating_mul(GATEWAY_FACTOR);
        let limits = Limits { name: NAME_MAX_CAP, responders, requests, ..Limits::of(config) };
        Self {
            responders: Responders::new(limits),
            channels_max: config.subscriptions_max,
            by_downlink: Default::default(),
            downlinks: Default::default(),
            sent: Default::default(),
            sent_max: config.requests_max.saturating_mul(GATEWAY_FACTOR),
        }
    }

    /// Records whether a light node has a responder for `channel`.
    pub(in crate::pubsub) fn set(
        &mut self,
        downlink: SubscriberId,
        channel: Bytes,
        is_open: bool,
    ) -> Result<(), Error> {
        let channels = self.by_downlink.entry(downlink).or_default();
        if let Some(responder) = channels.remove(&channel) {
            self.responders.close(responder);
            self.downlinks.remove(&responder);
        }
        if is_open {
            if channels.len() >= self.channels_max {
                return Err(Error::TableFull { count: channels.len(), limit: self.channels_max });
            }
            let responder = self.responders.open(&channel)?;
            channels.insert(channel, responder);
            self.downlinks.insert(responder, downlink);
        }
        Ok(())
    }

    pub(in crate::pubsub) fn close_all(&mut self, downlink: SubscriberId) {
        for responder in self.by_downlink.remove(&downlink).unwrap_or_default().into_values() {
            self.responders.close(responder);
            self.downlinks.remove(&responder);
        }
    }

    pub(in crate::pubsub) fn is_waiting_for(&self, downlink: SubscriberId) -> bool {
        self.oldest(downlink).is_some()
    }

    fn oldest(&self, downlink: SubscriberId) -> Option<u64> {
        self.sent.range((downlink, 0)..=(downlink, u64::MAX)).next().map(|((_, id), _)| *id)
    }
}

impl State {
    /// Sends a request to a light node with a responder. Returns a refusal if none can take it.
    pub(super) fn relay(
        &mut self,
        channel: &[u8],
        payload: &[u8],
        origin: Origin,
    ) -> Option<Refusal> {
        let id = self.next_number();
        let relay = &mut self.requests.relay;
        if relay.sent.len() >= relay.sent_max && relay.responders.has(channel) {
            let waiting = relay.sent.len() as u64;
            let limit = relay.sent_max as u64;
            return Some(Refusal::Busy { waiting, limit, is_bytes: false });
        }
        let responder = match relay.responders.choose(channel, 0) {
            Choice::Chosen(responder) => responder,
            Choice::Busy { waiting, limit, .. } => {
                return Some(Refusal::Busy { waiting, limit, is_bytes: false });
            }
            Choice::NoResponder => return Some(Refusal::NoResponder),
        };
        let downlink = relay.downlinks.get(&responder);
        let Some((downlink, link)) = downlink.and_then(|id| self.downlinks.links.get_key_value(id))
        else {
            return Some(Refusal::NoResponder);
        };
        if link.outbox.push_frame(frame::request(link.attachment.number, id, channel, payload)) {
            relay.sent.insert((*downlink, id), (responder, origin));
            return None;
        }
        relay.responders.release(responder, 0);
        let waiting = link.outbox.stats().bytes;
        let limit = link.outbox.limit();
        Some(Refusal::Busy { waiting, limit, is_bytes: true })
    }

    /// Passes a light node's answer to the sender of the request.
    pub(in crate::pubsub) fn end_relayed(
        &mut self,
        downlink: SubscriberId,
        id: u64,
        answer: Result<Bytes, Refusal>,
    ) {
        let relay = &mut self.requests.relay;
        let Some((responder, origin)) = relay.sent.remove(&(downlink, id)) else { return };
        relay.responders.release(responder, 0);
        match (origin, answer) {
            (Origin::Local { id }, Ok(payload)) => {
                let payload = detach(&payload);
                self.update_requests(Event::Replied { site: ResponderSite::Local, id, payload });
            }
            (Origin::Peer { outbox, id }, Ok(payload)) => super::reply(&outbox, id, &payload),
            (origin, Err(refusal)) => self.reject(origin, refusal),
        }
    }

    /// Removes the responders of a light node, and fails the requests that it has not answered.
    pub(in crate::pubsub) fn fail_relayed(&mut self, downlink: SubscriberId, node: NodeId) {
        self.requests.relay.close_all(downlink);
        while let Some(id) = self.requests.relay.oldest(downlink) {
            self.end_relayed(downlink, id, Err(Refusal::Gone { node }));
        }
    }
}
