//! Requests of several simulated nodes, in random interleavings, over links that lose data in
//! flight.
//!
//! Checks that every request ends exactly once, that at most one responder gets it, and that none
//! does if its error says so. "No responders" must never be the result while a responder existed
//! throughout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;

use super::frame::Refusal;
use super::pending::{self, Action, Event, PendingRequests, ResponderSite};
use super::responders::{self, Choice, ResponderId, Responders};
use super::*;

const NODES: usize = 3;
const CHANNELS: [&[u8]; 2] = [b"jobs", b"rooms"];

fn id(node: usize) -> NodeId {
    NodeId::from_random(node as u64 + 1)
}

fn index(peer: NodeId) -> usize {
    (0..NODES).find(|node| id(*node) == peer).expect("a node of this test")
}

/// A model frame, in either direction of a peer stream.
#[derive(Clone, Debug)]
enum Frame {
    Seek { id: u64, channel: Bytes },
    SeekReply { id: u64, has_responder: bool },
    Request { attempt: u64, id: u64, channel: Bytes },
    Reply { id: u64 },
    Refused { id: u64, refusal: Refusal },
}

/// The peer stream of one node to another.
#[derive(Debug, Default)]
struct Link {
    is_linked: bool,
    /// The id of the open stream, if any.
    attempt: Option<u64>,
    /// Queued frames, which survive a reconnect.
    outbox: VecDeque<Frame>,
    return_path: VecDeque<Frame>,
}

/// A request as its responder holds it.
#[derive(Clone, Debug)]
struct OpenRequest {
    requester: usize,
    id: u64,
    attempt: u64,
    is_taken: bool,
}

#[derive(Debug)]
struct Node {
    pending: PendingRequests,
    responders: Responders,
    /// The requests of each responder, in order.
    queues: BTreeMap<ResponderId, VecDeque<OpenRequest>>,
    names: BTreeMap<ResponderId, Bytes>,
}

#[derive(Debug)]
struct World {
    nodes: Vec<Node>,
    links: BTreeMap<(usize, usize), Link>,
    last_id: u64,
    /// Requester, channel, and the nodes that have had a responder ever since the request.
    open: BTreeMap<u64, (usize, Bytes, BTreeSet<usize>)>,
    ended: BTreeMap<u64, Result<Bytes, RequestError>>,
    given_up: BTreeSet<u64>,
    deliveries: BTreeMap<u64, usize>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Ask { node: usize, channel: usize },
    GiveUp { which: usize },
    Open { node: usize, channel: usize },
    Close { node: usize, which: usize },
    Take { node: usize, which: usize },
    Answer { node: usize, which: usize, declines: bool },
    Deliver { from: usize, to: usize, is_back: bool },
    Up { from: usize, to: usize },
    Down { from: usize, to: usize },
    Unlink { from: usize, to: usize },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let node = 0..NODES;
    let channel = 0..CHANNELS.len();
    let which = 0..4_usize;
    let pair = (0..NODES, 0..NODES);
    let step = prop_oneof![
        6 => (node.clone(), channel.clone()).prop_map(|(node, channel)| Step::Ask { node, channel }),
        1 => (0..8_usize).prop_map(|which| Step::GiveUp { which }),
        3 => (node.clone(), channel).prop_map(|(node, channel)| Step::Open { node, channel }),
        2 => (node.clone(), which.clone()).prop_map(|(node, which)| Step::Close { node, which }),
        5 => (node.clone(), which.clone()).prop_map(|(node, which)| Step::Take { node, which }),
        5 => (node, which, any::<bool>())
            .prop_map(|(node, which, declines)| Step::Answer { node, which, declines }),
        24 => (pair.clone(), any::<bool>())
            .prop_map(|((from, to), is_back)| Step::Deliver { from, to, is_back }),
        3 => pair.clone().prop_map(|(from, to)| Step::Up { from, to }),
        1 => pair.clone().prop_map(|(from, to)| Step::Down { from, to }),
        1 => pair.prop_map(|(from, to)| Step::Unlink { from, to }),
    ];
    prop::collection::vec(step, 0..300)
}

impl World {
    fn new() -> Self {
        let node = |_| Node {
            pending: PendingRequests::new(pending::Limits { requests: 20, bytes: 1_000_000 }),
            responders: Responders::new(responders::Limits {
                name: 100,
                responders: 4,
                requests: 3,
                bytes: 1_000_000,
            }),
            queues: BTreeMap::new(),
            names: BTreeMap::new(),
        };
        let nodes = (0..NODES).map(node).collect();
        let (links, open, ended, given_up, deliveries) = Default::default();
        let mut world = Self { nodes, links, last_id: 0, open, ended, given_up, deliveries };
        for (from, to) in pairs() {
            world.play(Step::Up { from, to }).unwrap();
        }
        world
    }

    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        self.links.entry((from, to)).or_default()
    }

    /// Feeds an event to a node and executes all resulting actions.
    fn handle(&mut self, node: usize, event: Event) -> TestCaseResult {
        let mut actions = VecDeque::from(self.nodes[node].pending.handle(event));
        while let Some(action) = actions.pop_front() {
            let next = match action {
                Action::Dispatch { id, channel, .. } => {
                    let request = OpenRequest { requester: node, id, attempt: 0, is_taken: false };
                    let refusal = self.dispatch(node, &channel, request);
                    refusal.map(|refusal| Event::Refused {
                        site: ResponderSite::Local,
                        id,
                        refusal,
                    })
                }
                Action::Seek { peer, id, channel } => {
                    self.link(node, index(peer)).outbox.push_back(Frame::Seek { id, channel });
                    None
                }
                Action::Send { peer, attempt, id, channel, .. } => {
                    let link = self.link(node, index(peer));
                    prop_assert_eq!(link.attempt, Some(attempt), "sent on a stream that is open");
                    if link.outbox.len() < 6 {
                        link.outbox.push_back(Frame::Request { attempt, id, channel });
                        None
                    } else {
                        Some(Event::LinkFull { peer, id, waiting: 6, limit: 6 })
                    }
                }
                Action::End { id, result } => {
                    self.end(node, id, result)?;
                    None
                }
            };
            if let Some(event) = next {
                actions.extend(self.nodes[node].pending.handle(event));
            }
        }
        Ok(())
    }

    fn end(&mut self, node: usize, id: u64, result: Result<Bytes, RequestError>) -> TestCaseResult {
        let (requester, channel, available) = self.open.remove(&id).expect("a request ends once");
        prop_assert_eq!(requester, node);
        if result == Err(RequestError::NoResponders) {
            prop_assert!(
                available.is_empty(),
                "{:?} had a responder all the time: {:?}",
                channel,
                available
            );
        }
        if result.is_ok() {
            prop_assert_eq!(self.deliveries.get(&id), Some(&1));
        }
        self.ended.insert(id, result);
        Ok(())
    }

    fn dispatch(&mut self, node: usize, channel: &Bytes, request: OpenRequest) -> Option<Refusal> {
        let Node { responders, queues, .. } = &mut self.nodes[node];
        match responders.choose(channel, 1) {
            Choice::Chosen(responder) => {
                queues.get_mut(&responder).unwrap().push_back(request);
                None
            }
            Choice::Busy { waiting, limit, .. } => {
                Some(Refusal::Busy { waiting, limit, is_bytes: false })
            }
            Choice::NoResponder => Some(Refusal::NoResponder),
        }
    }

    /// Sends the result to the requester if the request's stream is still open.
    fn answer(
        &mut self,
        node: usize,
        request: &OpenRequest,
        answer: Result<(), Refusal>,
    ) -> TestCaseResult {
        let id = request.id;
        if request.requester == node {
            let site = ResponderSite::Local;
            let event = match answer {
                Ok(()) => Event::Replied { site, id, payload: Bytes::new() },
                Err(refusal) => Event::Refused { site, id, refusal },
            };
            return self.handle(node, event);
        }
        let link = self.link(request.requester, node);
        if link.attempt == Some(request.attempt) {
            link.return_path.push_back(match answer {
                Ok(()) => Frame::Reply { id },
                Err(refusal) => Frame::Refused { id, refusal },
            });
        }
        Ok(())
    }

    /// Removes from each open request the nodes that no longer have a reachable responder.
    fn update_available(&mut self) {
        for (requester, channel, available) in self.open.values_mut() {
            available.retain(|node| {
                let is_linked = node == requester
                    || self.links.get(&(*requester, *node)).is_some_and(|l| l.is_linked);
                is_linked && self.nodes[*node].responders.has(channel)
            });
        }
    }

    fn play(&mut self, step: Step) -> TestCaseResult {
        match step {
            Step::Ask { node, channel } => self.ask(node, Bytes::from_static(CHANNELS[channel]))?,
            Step::GiveUp { which } => {
                let Some((&id, (requester, ..))) = self.open.iter().nth(which) else {
                    return Ok(());
                };
                let requester = *requester;
                self.open.remove(&id);
                self.given_up.insert(id);
                self.handle(requester, Event::Cancelled { id })?;
            }
            Step::Open { node, channel } => {
                let Node { responders, queues, names, .. } = &mut self.nodes[node];
                if let Ok(id) = responders.open(CHANNELS[channel]) {
                    queues.insert(id, VecDeque::new());
                    names.insert(id, Bytes::from_static(CHANNELS[channel]));
                }
            }
            Step::Close { node, which } => self.close(node, which)?,
            Step::Take { node, which } => {
                let Some(queue) = self.nodes[node].queues.values_mut().nth(which) else {
                    return Ok(());
                };
                if let Some(request) = queue.iter_mut().find(|request| !request.is_taken) {
                    request.is_taken = true;
                    *self.deliveries.entry(request.id).or_default() += 1;
                }
            }
            Step::Answer { node, which, declines } => {
                let Node { queues, responders, .. } = &mut self.nodes[node];
                let Some((id, queue)) = queues.iter_mut().nth(which) else { return Ok(()) };
                let Some(at) = queue.iter().position(|request| request.is_taken) else {
                    return Ok(());
                };
                let request = queue.remove(at).unwrap();
                responders.release(*id, 1);
                let answer = if declines { Err(Refusal::Declined) } else { Ok(()) };
                self.answer(node, &request, answer)?;
            }
            Step::Deliver { from, to, is_back } => self.deliver(from, to, is_back)?,
            Step::Up { from, to } => self.up(from, to)?,
            Step::Down { from, to } => {
                let link = self.link(from, to);
                if link.attempt.take().is_some() {
                    link.return_path.clear();
                    // Frames already written to the stream are lost.
                    let lost = link.outbox.len() / 2;
                    link.outbox.drain(..lost);
                    self.handle(from, Event::Down(id(to)))?;
                }
            }
            Step::Unlink { from, to } => {
                if from != to {
                    *self.link(from, to) = Link::default();
                    self.update_available();
                    self.handle(from, Event::Unlinked(id(to)))?;
                }
            }
        }
        self.update_available();
        Ok(())
    }

    fn ask(&mut self, node: usize, channel: Bytes) -> TestCaseResult {
        if self.nodes[node].pending.check_limits(1).is_some() {
            prop_assert_eq!(self.nodes[node].pending.len(), 20);
            return Ok(());
        }
        self.last_id += 1;
        let id = self.last_id;
        self.open.insert(id, (node, channel.clone(), (0..NODES).collect()));
        self.update_available();
        self.handle(node, Event::Asked { id, channel, payload: Bytes::new() })
    }

    fn close(&mut self, node: usize, which: usize) -> TestCaseResult {
        let Node { responders, queues, names, .. } = &mut self.nodes[node];
        let Some(responder) = queues.keys().nth(which).copied() else { return Ok(()) };
        let queue = queues.remove(&responder).unwrap();
        let name = names.remove(&responder).unwrap();
        responders.close(responder);
        self.update_available();
        for request in queue {
            if request.is_taken {
                self.answer(node, &request, Err(Refusal::Declined))?;
            } else if let Some(refusal) = self.dispatch(node, &name, request.clone()) {
                self.answer(node, &request, Err(refusal))?;
            }
        }
        Ok(())
    }

    fn up(&mut self, from: usize, to: usize) -> TestCaseResult {
        if from == to || self.link(from, to).attempt.is_some() {
            return Ok(());
        }
        self.last_id += 1;
        let attempt = self.last_id;
        let link = self.link(from, to);
        let is_new = !link.is_linked;
        link.is_linked = true;
        link.attempt = Some(attempt);
        if is_new {
            self.handle(from, Event::Linked(id(to)))?;
        }
        self.handle(from, Event::Up { peer: id(to), attempt })
    }

    fn deliver(&mut self, from: usize, to: usize, is_back: bool) -> TestCaseResult {
        let link = self.link(from, to);
        let Some(stream) = link.attempt else { return Ok(()) };
        let frame = if is_back { link.return_path.pop_front() } else { link.outbox.pop_front() };
        let peer = id(to);
        let site = ResponderSite::Peer(id(to));
        match frame {
            None => Ok(()),
            Some(Frame::Seek { id, channel }) => {
                let has_responder = self.nodes[to].responders.has(&channel);
                self.link(from, to).return_path.push_back(Frame::SeekReply { id, has_responder });
                Ok(())
            }
            Some(Frame::Request { attempt, id, channel }) if attempt == stream => {
                let request = OpenRequest { requester: from, id, attempt, is_taken: false };
                let refusal = self.dispatch(to, &channel, request);
                let back = &mut self.link(from, to).return_path;
                back.extend(refusal.map(|refusal| Frame::Refused { id, refusal }));
                Ok(())
            }
            Some(Frame::Request { .. }) => Ok(()),
            Some(Frame::SeekReply { id, has_responder }) => {
                self.handle(from, Event::SeekReply { peer, id, has_responder })
            }
            Some(Frame::Reply { id }) => {
                self.handle(from, Event::Replied { site, id, payload: Bytes::new() })
            }
            Some(Frame::Refused { id, refusal }) => {
                self.handle(from, Event::Refused { site, id, refusal })
            }
        }
    }

    /// Runs to quiescence with all links up, then checks the invariants.
    fn settle(mut self) -> TestCaseResult {
        for _ in 0..200 {
            for (from, to) in pairs() {
                self.play(Step::Up { from, to })?;
                self.play(Step::Deliver { from, to, is_back: false })?;
                self.play(Step::Deliver { from, to, is_back: true })?;
            }
            for (node, which) in (0..NODES).flat_map(|node| (0..4).map(move |which| (node, which)))
            {
                self.play(Step::Take { node, which })?;
                self.play(Step::Answer { node, which, declines: false })?;
            }
        }
        prop_assert!(self.open.is_empty(), "{:?} never ended", self.open);
        for node in &self.nodes {
            prop_assert_eq!(node.pending.len(), 0);
        }
        for (request, count) in &self.deliveries {
            prop_assert_eq!(*count, 1, "request {} was taken twice", request);
            if let Some(Err(error)) = self.ended.get(request) {
                prop_assert!(!error.effect_is_none(), "request {} was taken: {}", request, error);
            }
        }
        Ok(())
    }
}

fn pairs() -> impl Iterator<Item = (usize, usize)> {
    let all = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn every_request_ends_once_and_reaches_at_most_one_responder(steps in steps()) {
        let mut world = World::new();
        for step in steps {
            world.play(step)?;
        }
        world.settle()?;
    }
}

#[test]
fn unexpected_answers_are_ignored() {
    let mut pending = PendingRequests::new(pending::Limits { requests: 1, bytes: 1 });
    let peer = id(1);
    let site = ResponderSite::Peer(id(1));
    for id in 0..3 {
        assert_eq!(pending.handle(Event::SeekReply { peer, id, has_responder: true }), []);
        assert_eq!(pending.handle(Event::Replied { site, id, payload: Bytes::new() }), []);
        let refusal = Refusal::Declined;
        assert_eq!(pending.handle(Event::Refused { site, id, refusal }), []);
    }
    pending.handle(Event::Linked(peer));
    pending.handle(Event::Linked(id(2)));
    pending.handle(Event::Up { peer, attempt: 1 });
    let channel = Bytes::from_static(b"jobs");
    let payload = Bytes::new();
    pending.handle(Event::Asked { id: 1, channel: channel.clone(), payload });
    let refusal = Refusal::NoResponder;
    let seek = Action::Seek { peer, id: 1, channel };
    assert_eq!(
        pending.handle(Event::Refused { site: ResponderSite::Local, id: 1, refusal }),
        [seek]
    );
    // Ignore a refusal before the request is sent, and a reply from a peer that was not asked.
    assert_eq!(pending.handle(Event::Refused { site, id: 1, refusal }), []);
    let from_stranger = Event::SeekReply { peer: id(0), id: 1, has_responder: true };
    assert_eq!(pending.handle(from_stranger), []);
    let sent = pending.handle(Event::SeekReply { peer, id: 1, has_responder: true });
    assert!(matches!(sent[..], [Action::Send { attempt: 1, id: 1, .. }]), "{sent:?}");
    let site = ResponderSite::Peer(id(2));
    assert_eq!(pending.handle(Event::Replied { site, id: 1, payload: Bytes::new() }), []);
    assert_eq!(pending.was_sent(1), Some(true));
}
