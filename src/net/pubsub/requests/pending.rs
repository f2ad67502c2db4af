//! State machine that routes and completes this node's pending requests, without I/O.
//!
//! ```text
//! Asked ──► Local ──none──────► (route) ──► Sent ──reply, refusal, link lost──► End
//!                    │                       │ ▲
//!                    └──► Seeking ◄──none────┘ │
//!                           │  └──found────────┘         no peer has one: End
//!                           └──► …
//! ```
//!
//! Every request ends exactly once. It goes to one node at a time, and to the next only after the
//! last has reported no responder. It fails with "no responders" only once every node has said so.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;

use super::error::{RequestError, Unit};
use super::frame::Refusal;
use super::routes::Routes;
use crate::pubsub::Config;

/// Per-request overhead counted against the byte limit.
const OVERHEAD: u64 = 256;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) requests: u64,
    pub(super) bytes: u64,
}

impl Limits {
    pub(super) fn of(config: &Config) -> Self {
        Self { requests: config.requests_max as u64, bytes: config.requests_bytes_max.as_u64() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::pubsub) enum ResponderSite {
    Local,
    Peer(NodeId),
}

/// An input to [`PendingRequests`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::pubsub) enum Event {
    /// A local caller has made a request.
    Asked {
        id: u64,
        channel: Bytes,
        payload: Bytes,
    },
    Cancelled {
        id: u64,
    },
    /// A peer reports whether it has a responder for a request's channel.
    SeekReply {
        peer: NodeId,
        id: u64,
        has_responder: bool,
    },
    Replied {
        site: ResponderSite,
        id: u64,
        payload: Bytes,
    },
    Refused {
        site: ResponderSite,
        id: u64,
        refusal: Refusal,
    },
    /// A request could not be queued for the peer.
    LinkFull {
        peer: NodeId,
        id: u64,
        waiting: u64,
        limit: u64,
    },
    /// This peer is linked, but its peer stream is not up yet.
    Linked(NodeId),
    /// The peer stream is up; `attempt` names its QUIC stream.
    Up {
        peer: NodeId,
        attempt: u64,
    },
    /// The stream has ended, and its outstanding replies are lost.
    Down(NodeId),
    /// The peer is no longer a member.
    Unlinked(NodeId),
    Stopped,
}

/// An output of [`PendingRequests`], for the caller to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Hand the request to a responder of this node, or refuse it.
    Dispatch {
        id: u64,
        channel: Bytes,
        payload: Bytes,
    },
    /// Ask a peer whether it has a responder.
    Seek {
        peer: NodeId,
        id: u64,
        channel: Bytes,
    },
    /// Send the request to a peer.
    Send {
        peer: NodeId,
        attempt: u64,
        id: u64,
        channel: Bytes,
        payload: Bytes,
    },
    End {
        id: u64,
        result: Result<Bytes, RequestError>,
    },
}

#[derive(Debug)]
pub(super) struct PendingRequests {
    limits: Limits,
    requests: OrdMap<u64, Request>,
    /// The total cost of `requests`.
    bytes: u64,
    /// The linked peers, each with the id of its open stream, if any.
    peers: OrdMap<NodeId, Option<u64>>,
    routes: Routes,
}

#[derive(Debug)]
struct Request {
    channel: Bytes,
    payload: Bytes,
    stage: Stage,
    /// Peers that had no responder when the request reached them. None of them gets it again.
    refused: BTreeSet<NodeId>,
}

impl Request {
    const fn cost(&self) -> u64 {
        OVERHEAD + self.channel.len() as u64 + self.payload.len() as u64
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// The request was dispatched to this site.
    Sent(ResponderSite),
    /// The request is held until one of these peers reports a responder. Never empty.
    Seeking(BTreeSet<NodeId>),
}

impl PendingRequests {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            requests: Default::default(),
            bytes: 0,
            peers: Default::default(),
            routes: Default::default(),
        }
    }

    /// Returns an error if a new request of `size` bytes would exceed a limit.
    pub(super) fn check_limits(&self, size: u64) -> Option<RequestError> {
        let waiting = self.requests.len() as u64;
        let limit = self.limits.requests;
        if waiting >= limit {
            return Some(RequestError::TooMany { waiting, limit, unit: Unit::Requests });
        }
        let waiting = self.bytes;
        let limit = self.limits.bytes;
        // A lone request is limited only by `message_max`.
        let is_over = waiting > 0 && waiting.saturating_add(size) > limit;
        is_over.then_some(RequestError::TooMany { waiting, limit, unit: Unit::Bytes })
    }

    /// Returns whether a responder may have received the request, or `None` if it has ended.
    pub(super) fn was_sent(&self, id: u64) -> Option<bool> {
        self.requests.get(&id).map(|request| matches!(request.stage, Stage::Sent(_)))
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Applies an event and returns the actions to execute, in order.
    pub(super) fn handle(&mut self, event: Event) -> Vec<Action> {
        match event {
            Event::Asked { id, channel, payload } => self.start(id, channel, payload),
            Event::Cancelled { id } => {
                self.remove(id);
                Vec::new()
            }
            Event::SeekReply { peer, id, has_responder } => {
                self.on_seek_reply(peer, id, has_responder)
            }
            Event::Replied { site, id, payload } => self.end(site, id, Ok(payload)),
            Event::Refused { site, id, refusal } => self.on_refused(site, id, refusal),
            Event::LinkFull { peer, id, waiting, limit } => {
                let error = RequestError::LinkFull { node: peer, waiting, limit };
                self.end(ResponderSite::Peer(peer), id, Err(error))
            }
            Event::Linked(peer) => {
                self.peers.entry(peer).or_insert(None);
                Vec::new()
            }
            Event::Up { peer, attempt } => self.on_connected(peer, attempt),
            Event::Down(peer) => {
                self.peers.entry(peer).and_modify(|attempt| *attempt = None);
                self.on_disconnected(peer)
            }
            Event::Unlinked(peer) => self.on_unlinked(peer),
            Event::Stopped => self.stop(),
        }
    }

    fn start(&mut self, id: u64, channel: Bytes, payload: Bytes) -> Vec<Action> {
        let stage = Stage::Sent(ResponderSite::Local);
        let dispatch = Action::Dispatch { id, channel: channel.clone(), payload: payload.clone() };
        let request = Request { channel, payload, stage, refused: BTreeSet::new() };
        self.bytes = self.bytes.saturating_add(request.cost());
        self.requests.insert(id, request);
        vec![dispatch]
    }

    fn remove(&mut self, id: u64) -> Option<Request> {
        let request = self.requests.remove(&id)?;
        self.bytes = self.bytes.saturating_sub(request.cost());
        Some(request)
    }

    /// Completes a request if it was sent to `site`. Any other result is stale and ignored.
    fn end(
        &mut self,
        site: ResponderSite,
        id: u64,
        result: Result<Bytes, RequestError>,
    ) -> Vec<Action> {
        let is_at_site = |request: &Request| request.stage == Stage::Sent(site);
        if !self.requests.get(&id).is_some_and(is_at_site) {
            return Vec::new();
        }
        self.remove(id);
        vec![Action::End { id, result }]
    }

    fn on_refused(&mut self, site: ResponderSite, id: u64, refusal: Refusal) -> Vec<Action> {
        let Some(request) = self.requests.get_mut(&id) else { return Vec::new() };
        if request.stage != Stage::Sent(site) {
            return Vec::new();
        }
        if let ResponderSite::Peer(peer) = site
            && matches!(refusal, Refusal::NoResponder | Refusal::Busy { .. })
        {
            // Also drop the route to a busy peer, so that the next request may find another.
            self.routes.invalidate(&request.channel, peer);
        }
        let error = match refusal {
            Refusal::NoResponder => {
                if let ResponderSite::Peer(peer) = site {
                    request.refused.insert(peer);
                }
                return self.reroute(id);
            }
            Refusal::Busy { waiting, limit, is_bytes } => {
                let unit = if is_bytes { Unit::Bytes } else { Unit::Requests };
                RequestError::Busy { waiting, limit, unit }
            }
            Refusal::Gone { node } => RequestError::Gone { node },
            Refusal::Declined => RequestError::Declined,
            Refusal::TooLarge { size, limit } => RequestError::ReplyTooLarge { size, limit },
        };
        self.end(site, id, Err(error))
    }

    /// Routes a request onward after its last site had no responder.
    fn reroute(&mut self, id: u64) -> Vec<Action> {
        let Some(request) = self.requests.get(&id) else { return Vec::new() };
        let cached = self.routes.get(&request.channel);
        let cached = cached.filter(|peer| !request.refused.contains(peer));
        let remaining = || self.peers.keys().filter(|peer| !request.refused.contains(peer));
        // With only one candidate, skip the lookup and send the request directly.
        let sole_peer = || remaining().next().copied().filter(|_| remaining().nth(1).is_none());
        if let Some(peer) = cached.or_else(sole_peer)
            && let Some(Some(attempt)) = self.peers.get(&peer)
        {
            if cached.is_none() {
                self.routes.insert(&request.channel, peer);
            }
            return self.send(peer, *attempt, id);
        }
        let remaining: BTreeSet<NodeId> = remaining().copied().collect();
        if remaining.is_empty() {
            self.remove(id);
            return vec![Action::End { id, result: Err(RequestError::NoResponders) }];
        }
        let channel = request.channel.clone();
        let is_up = |peer: &&NodeId| self.peers.get(*peer).is_some_and(Option::is_some);
        let seek = |peer: &NodeId| Action::Seek { peer: *peer, id, channel: channel.clone() };
        let actions = remaining.iter().filter(is_up).map(seek).collect();
        if let Some(request) = self.requests.get_mut(&id) {
            request.stage = Stage::Seeking(remaining);
        }
        actions
    }

    fn send(&mut self, peer: NodeId, attempt: u64, id: u64) -> Vec<Action> {
        let Some(request) = self.requests.get_mut(&id) else { return Vec::new() };
        request.stage = Stage::Sent(ResponderSite::Peer(peer));
        let channel = request.channel.clone();
        let payload = request.payload.clone();
        vec![Action::Send { peer, attempt, id, channel, payload }]
    }

    fn on_seek_reply(&mut self, peer: NodeId, id: u64, has_responder: bool) -> Vec<Action> {
        let Some(request) = self.requests.get_mut(&id) else { return Vec::new() };
        let Stage::Seeking(remaining) = &mut request.stage else {
            return Vec::new();
        };
        if !remaining.contains(&peer) {
            return Vec::new();
        }
        if has_responder && let Some(Some(attempt)) = self.peers.get(&peer) {
            self.routes.insert(&request.channel, peer);
            return self.send(peer, *attempt, id);
        }
        remaining.remove(&peer);
        self.fail_if_exhausted(id)
    }

    fn fail_if_exhausted(&mut self, id: u64) -> Vec<Action> {
        let is_exhausted = |request: &Request| matches!(&request.stage, Stage::Seeking(remaining) if remaining.is_empty());
        if !self.requests.get(&id).is_some_and(is_exhausted) {
            return Vec::new();
        }
        self.remove(id);
        vec![Action::End { id, result: Err(RequestError::NoResponders) }]
    }

    fn on_connected(&mut self, peer: NodeId, attempt: u64) -> Vec<Action> {
        self.peers.insert(peer, Some(attempt));
        let seek = |(id, request): (&u64, &Request)| {
            let Stage::Seeking(remaining) = &request.stage else { return None };
            let channel = request.channel.clone();
            remaining.contains(&peer).then_some(Action::Seek { peer, id: *id, channel })
        };
        self.requests.iter().filter_map(seek).collect()
    }

    fn on_disconnected(&mut self, peer: NodeId) -> Vec<Action> {
        self.routes.forget(peer);
        let stage = Stage::Sent(ResponderSite::Peer(peer));
        let is_lost = |(_, request): &(&u64, &Request)| request.stage == stage;
        let lost: Vec<u64> = self.requests.iter().filter(is_lost).map(|(id, _)| *id).collect();
        let end =
            |id| self.end(ResponderSite::Peer(peer), id, Err(RequestError::Gone { node: peer }));
        lost.into_iter().flat_map(end).collect()
    }

    fn on_unlinked(&mut self, peer: NodeId) -> Vec<Action> {
        self.peers.remove(&peer);
        let mut actions = self.on_disconnected(peer);
        let ids: Vec<u64> = self.requests.keys().copied().collect();
        for id in ids {
            if let Some(Request { stage: Stage::Seeking(remaining), .. }) =
                self.requests.get_mut(&id)
                && remaining.remove(&peer)
            {
                actions.extend(self.fail_if_exhausted(id));
            }
        }
        actions
    }

    fn stop(&mut self) -> Vec<Action> {
        self.bytes = 0;
        let end = |(id, request): (u64, Request)| {
            let was_sent = matches!(request.stage, Stage::Sent(_));
            Action::End { id, result: Err(RequestError::Closed { was_sent }) }
        };
        std::mem::take(&mut self.requests).into_iter().map(end).collect()
    }
}
