//! A model of the peer streams around the real tables of three nodes.
//!
//! A stream keeps its order, may lose its tail, and either side may notice a break first. Each
//! expected delivery is an obligation until the message arrives or its loss is reported.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_data::command::glob;

use super::model::{
    Answer, Coverage, Frame, ModelPeerStream, Node, Obligation, Status, Stream, id, increment,
    index_of, node,
};
use super::{NAMES, NODES, SUBSCRIPTIONS, Step};
use crate::pubsub::interest::*;
use crate::pubsub::peers::arrivals::{Gap, StreamId};
use crate::pubsub::peers::wire::Hello;

pub(crate) struct World<'a> {
    limits: Limits,
    coverage: &'a Coverage,
    nodes: Vec<Node>,
    peer_streams: BTreeMap<(usize, usize), ModelPeerStream>,
    streams: Vec<Stream>,
    /// Keyed by node, subscriber and index into `SUBSCRIPTIONS`.
    pub(crate) statuses: BTreeMap<(usize, SubscriberId, usize), Status>,
    pub(crate) obligations: BTreeSet<Obligation>,
    serial: u64,
    pub(crate) loss_reports: u64,
}

impl<'a> World<'a> {
    pub(crate) fn new(limits: Limits, coverage: &'a Coverage) -> Self {
        let nodes = (0..NODES).map(|_| node(limits, 1)).collect();
        let (peer_streams, streams, statuses, obligations) = Default::default();
        let serial = 0;
        let loss_reports = 0;
        let mut world = Self {
            limits,
            coverage,
            nodes,
            peer_streams,
            streams,
            statuses,
            obligations,
            serial,
            loss_reports,
        };
        for (from, to) in Self::pairs() {
            world.link(from, to);
            world.open(from, to);
            world.exchange(from, to);
        }
        world
    }

    fn pairs() -> impl Iterator<Item = (usize, usize)> {
        let pairs = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
        pairs.filter(|(from, to)| from != to)
    }

    fn next_number(&mut self, node: usize) -> u64 {
        self.nodes[node].last_number += 1;
        self.nodes[node].last_number
    }

    pub(crate) fn play(&mut self, step: Step) {
        match step {
            Step::Subscribe(node, slot, name) => self.subscribe(node, slot, name),
            Step::Unsubscribe(node, slot, name) => self.unsubscribe(node, slot, name),
            Step::Drop(node, slot) => self.drop_subscriber(node, slot),
            Step::GiveUp(node) => self.give_up(node),
            Step::Publish(node, name) => self.publish(node, name, true),
            Step::Overflow(node, name) => self.publish(node, name, false),
            Step::Flush(from, to) => self.flush(from, to),
            Step::Deliver(from, to, count) => self.deliver(from, to, count),
            Step::Answer(from, to, count) => self.answer(from, to, count),
            Step::Exchange(from, to) => self.exchange(from, to),
            Step::Cut(from, to, keep) => self.cut(from, to, keep),
            Step::PublisherNotices(from, to) => self.publisher_notices(from, to),
            Step::ListenerNotices(from, to) => self.listener_notices(from, to),
            Step::Open(from, to) => self.open(from, to),
            Step::GraftTimeout(from, to) => self.graft_timeout(from, to),
            Step::Unlink(from, to) => self.unlink(from, to),
            Step::Link(from, to) => self.link(from, to),
            Step::Stop(node) => self.stop(node),
            Step::Restart(node) => self.restart(node),
        }
    }

    // --- Application calls.

    fn subscribe(&mut self, node: usize, slot: usize, name: usize) {
        if self.nodes[node].is_stopped {
            return;
        }
        let subscriber = self.nodes[node].subscribers[slot];
        let (kind, text) = SUBSCRIPTIONS[name];
        self.nodes[node].table.subscribe(subscriber, kind, text, ()).unwrap();
        let event = Event::Subscribed { subscriber, kind, name: text };
        let ticket = self.handle(node, event);
        let status = ticket.map_or(Status::Resolved, Status::Pending);
        self.statuses.insert((node, subscriber, name), status);
    }

    fn unsubscribe(&mut self, node: usize, slot: usize, name: usize) {
        let subscriber = self.nodes[node].subscribers[slot];
        let (kind, text) = SUBSCRIPTIONS[name];
        if self.nodes[node].table.unsubscribe(subscriber, kind, text) {
            self.statuses.remove(&(node, subscriber, name));
            self.obligations
                .retain(|entry| (entry.listener, entry.subscriber) != (node, subscriber));
        }
    }

    fn drop_subscriber(&mut self, node: usize, slot: usize) {
        let fresh = self.nodes[node].table.add(());
        let subscriber = std::mem::replace(&mut self.nodes[node].subscribers[slot], fresh);
        self.nodes[node].table.remove(subscriber);
        self.statuses.retain(|(at, owner, _), _| (*at, *owner) != (node, subscriber));
        self.obligations.retain(|entry| (entry.listener, entry.subscriber) != (node, subscriber));
        self.handle(node, Event::Dropped(subscriber));
    }

    fn give_up(&mut self, node: usize) {
        let mut entries = self.statuses.iter_mut().filter(|((at, ..), _)| *at == node);
        let pending = entries.find_map(|(_, status)| match *status {
            Status::Pending(ticket) => Some((status, ticket)),
            Status::Resolved | Status::Cancelled => None,
        });
        if let Some((status, ticket)) = pending {
            *status = Status::Cancelled;
            self.handle(node, Event::Cancelled(ticket));
        }
    }

    fn publish(&mut self, node: usize, name: usize, has_space: bool) {
        if self.nodes[node].is_stopped {
            return;
        }
        self.serial += 1;
        let (serial, (kind, channel)) = (self.serial, NAMES[name]);
        self.expect_delivery(node, kind, channel);
        let pruners = self.nodes[node].interest.pruners(kind, channel).to_vec();
        for ((_, to), peer_stream) in
            self.peer_streams.iter_mut().filter(|((from, _), _)| *from == node)
        {
            if pruners.contains(&id(*to)) {
                continue;
            }
            let number = peer_stream.next;
            peer_stream.next += 1;
            if has_space {
                peer_stream.queue.push_back(Frame::Message { number, serial, name });
            }
        }
    }

    /// Adds an obligation for each subscriber that must receive the current message.
    fn expect_delivery(&mut self, publisher: usize, kind: Kind, channel: &[u8]) {
        for ((listener, subscriber, name), status) in &self.statuses {
            // Delivery is promised only once the nodes are linked and the publisher's hello has
            // arrived.
            let is_linked = self.peer_streams.contains_key(&(publisher, *listener))
                && self.peer_streams.contains_key(&(*listener, publisher))
                && self.nodes[*listener].arrivals.get(id(publisher)).is_some()
                && self.nodes[*listener].generations.get(&publisher)
                    == Some(&self.nodes[publisher].generation);
            let (subscribed, text) = SUBSCRIPTIONS[*name];
            let is_match = match subscribed {
                Kind::Pattern => kind == Kind::Channel && glob::matches(text, channel),
                Kind::Channel | Kind::Sharded => subscribed == kind && text == channel,
            };
            if is_match && is_linked && *status == Status::Resolved {
                let listener = *listener;
                let subscriber = *subscriber;
                let serial = self.serial;
                self.obligations.insert(Obligation { listener, subscriber, publisher, serial });
                increment(&self.coverage.obligations);
            }
        }
    }

    // --- Actions of the interest tables.

    fn handle(&mut self, node: usize, event: Event<'_>) -> Option<Ticket> {
        let mut wait_ticket = None;
        for action in self.nodes[node].interest.handle(event) {
            match action {
                Action::Acknowledge { peer, id } => {
                    let peer_stream = self.peer_streams.get_mut(&(node, index_of(peer))).unwrap();
                    peer_stream
                        .queue
                        .push_back(Frame::Grafted { attempt: peer_stream.attempt, id });
                }
                Action::Prune { publisher, name } => {
                    increment(&self.coverage.prunes);
                    self.send_back(node, publisher, Answer::Prune(name));
                }
                Action::Graft { publisher, id, names } => {
                    self.send_back(node, publisher, Answer::Graft(id, names));
                }
                Action::Wait(ticket) => {
                    increment(&self.coverage.waits);
                    wait_ticket = Some(ticket);
                }
                Action::Resolved(ticket) => {
                    let pending = self.statuses.iter_mut().filter(|((at, ..), _)| *at == node);
                    pending
                        .filter(|(_, status)| **status == Status::Pending(ticket))
                        .for_each(|(_, status)| *status = Status::Resolved);
                }
                Action::ReportLoss { subscriber, publisher } => {
                    self.report_loss(node, subscriber, publisher)
                }
                Action::Refuse { id, .. } => panic!("graft {id} is not known"),
            }
        }
        wait_ticket
    }

    fn send_back(&mut self, listener: usize, publisher: NodeId, answer: Answer) {
        let stream = self.nodes[listener].return_paths[&index_of(publisher)];
        let stream = &mut self.streams[stream];
        if !stream.is_cut {
            stream.back.push_back(answer);
        }
    }

    fn report_loss(&mut self, listener: usize, subscriber: SubscriberId, publisher: NodeId) {
        let publisher = index_of(publisher);
        self.loss_reports += 1;
        increment(&self.coverage.loss_reports);
        self.obligations.retain(|entry| {
            (entry.listener, entry.subscriber, entry.publisher) != (listener, subscriber, publisher)
        });
    }

    fn report_gap(&mut self, listener: usize, publisher: usize, gap: Option<Gap>) {
        if gap.is_some() {
            for subscriber in self.nodes[listener].subscribers.clone() {
                self.report_loss(listener, subscriber, id(publisher));
            }
        }
    }

    // --- Peer streams and their QUIC streams.

    fn link(&mut self, from: usize, to: usize) {
        if self.nodes[from].is_stopped || self.peer_streams.contains_key(&(from, to)) {
            return;
        }
        let number = self.next_number(from);
        let attempt = 0;
        let next = 0;
        let announced = 0;
        let queue = VecDeque::new();
        let stream = None;
        self.peer_streams.insert(
            (from, to),
            ModelPeerStream { number, attempt, next, announced, queue, stream },
        );
    }

    fn unlink(&mut self, from: usize, to: usize) {
        let Some(peer_stream) = self.peer_streams.remove(&(from, to)) else { return };
        if let Some(stream) = peer_stream.stream {
            self.streams[stream].is_cut = true;
        }
        self.handle(from, Event::PeerReset(id(to)));
        self.forget(from, to);
    }

    fn forget(&mut self, listener: usize, publisher: usize) {
        let gap = self.nodes[listener].arrivals.forget(id(publisher));
        self.report_gap(listener, publisher, gap);
        self.handle(listener, Event::Forgotten(id(publisher)));
    }

    fn open(&mut self, from: usize, to: usize) {
        let is_running = !self.nodes[to].is_stopped;
        let attempt = self.next_number(from);
        let generation = self.nodes[from].generation;
        let Some(peer_stream) = self.peer_streams.get_mut(&(from, to)) else { return };
        if !is_running || peer_stream.stream.is_some() {
            return;
        }
        peer_stream.attempt = attempt;
        let first = peer_stream.queue.iter().find_map(|frame| match frame {
            Frame::Message { number, .. } => Some(*number),
            Frame::Grafted { .. } | Frame::Run(_) | Frame::End => None,
        });
        peer_stream.announced = first.unwrap_or(peer_stream.next);
        let hello = Hello {
            generation,
            attempt,
            peer_stream: peer_stream.number,
            next: peer_stream.announced,
        };
        peer_stream.stream = Some(self.streams.len());
        self.streams.push(Stream {
            pair: (from, to),
            hello: Some(hello),
            forward: VecDeque::new(),
            back: VecDeque::new(),
            is_cut: false,
            stream_id: None,
        });
        self.handle(from, Event::PeerReset(id(to)));
    }

    fn flush(&mut self, from: usize, to: usize) {
        let Some(peer_stream) = self.peer_streams.get_mut(&(from, to)) else { return };
        let Some(stream) = peer_stream.stream else { return };
        let stream = &mut self.streams[stream];
        let mut frames = std::mem::take(&mut peer_stream.queue);
        let last = frames.iter().rev().find_map(|frame| match frame {
            Frame::Message { number, .. } => Some(number + 1),
            Frame::Grafted { .. } | Frame::Run(_) | Frame::End => None,
        });
        if last.unwrap_or(peer_stream.announced) < peer_stream.next {
            frames.push_back(Frame::Run(peer_stream.next));
        }
        peer_stream.announced = peer_stream.next;
        if !stream.is_cut {
            stream.forward.append(&mut frames);
        }
    }

    /// Delivers up to `count` frames, oldest stream first.
    fn deliver(&mut self, from: usize, to: usize, count: usize) {
        for _ in 0..count {
            let is_due = |stream: &Stream| {
                let has_more = stream.hello.is_some() || !stream.forward.is_empty();
                stream.pair == (from, to) && has_more
            };
            let Some(stream) = self.streams.iter().position(is_due) else { return };
            self.deliver_next(stream);
        }
    }

    fn deliver_next(&mut self, number: usize) {
        let stream = &mut self.streams[number];
        let (from, to) = stream.pair;
        if let Some(hello) = stream.hello.take() {
            let Ok((stream_id, gap)) = self.nodes[to].arrivals.open(id(from), hello) else {
                return;
            };
            stream.stream_id = Some(stream_id);
            self.nodes[to].return_paths.insert(from, number);
            self.nodes[to].generations.insert(from, hello.generation);
            self.report_gap(to, from, gap);
            self.handle(to, Event::Opened(id(from)));
            return;
        }
        let Some(frame) = stream.forward.pop_front() else { return };
        let Some(stream_id) = stream.stream_id else { return };
        if self.nodes[to].arrivals.check(id(from), stream_id).is_err() {
            return;
        }
        match frame {
            Frame::Run(first) => self.run(from, to, stream_id, first),
            Frame::Message { number, serial, name } => {
                self.run(from, to, stream_id, number);
                self.nodes[to].arrivals.count_message(id(from), stream_id).unwrap();
                self.arrive(from, to, serial, name);
            }
            Frame::Grafted { attempt, id: graft } if attempt == stream_id.attempt() => {
                increment(&self.coverage.acknowledged);
                self.handle(to, Event::Acknowledged { publisher: id(from), id: graft });
            }
            Frame::Grafted { .. } => increment(&self.coverage.stale),
            Frame::End => self.close(number, true),
        }
    }

    fn run(&mut self, from: usize, to: usize, stream_id: StreamId, first: u64) {
        let gap = self.nodes[to].arrivals.start_run(id(from), stream_id, first).unwrap();
        self.report_gap(to, from, gap);
    }

    fn arrive(&mut self, publisher: usize, listener: usize, serial: u64, name: usize) {
        let (kind, channel) = NAMES[name];
        let mut reached = BTreeSet::new();
        self.nodes[listener].table.matching(kind, channel, |matched| {
            reached.insert(matched.subscriber);
        });
        for &subscriber in &reached {
            self.obligations.remove(&Obligation { listener, subscriber, publisher, serial });
        }
        if reached.is_empty() {
            let before = self.nodes[listener].interest.stats(id(publisher));
            self.handle(listener, Event::Unwanted { publisher: id(publisher), kind, channel });
            if self.nodes[listener].interest.stats(id(publisher)).grafts > before.grafts {
                increment(&self.coverage.evictions);
            }
        }
    }

    fn answer(&mut self, from: usize, to: usize, count: usize) {
        for _ in 0..count {
            let Some(stream) =
                self.peer_streams.get(&(from, to)).and_then(|peer_stream| peer_stream.stream)
            else {
                return;
            };
            match self.streams[stream].back.pop_front() {
                None => return,
                Some(Answer::Prune(name)) => {
                    self.handle(from, Event::Pruned { peer: id(to), names: vec![name] });
                }
                Some(Answer::Graft(graft, names)) => {
                    let names = &names;
                    self.handle(from, Event::GraftRequested { peer: id(to), id: graft, names });
                }
            }
        }
    }

    fn exchange(&mut self, from: usize, to: usize) {
        for _ in 0..3 {
            self.flush(from, to);
            self.deliver(from, to, usize::MAX);
            self.answer(from, to, usize::MAX);
        }
    }

    fn cut(&mut self, from: usize, to: usize, keep: usize) {
        let Some(stream) =
            self.peer_streams.get(&(from, to)).and_then(|peer_stream| peer_stream.stream)
        else {
            return;
        };
        let stream = &mut self.streams[stream];
        stream.is_cut = true;
        stream.forward.truncate(keep);
        stream.back.truncate(keep);
    }

    fn publisher_notices(&mut self, from: usize, to: usize) {
        let Some(peer_stream) = self.peer_streams.get_mut(&(from, to)) else { return };
        if peer_stream.stream.is_some_and(|stream| self.streams[stream].is_cut) {
            peer_stream.stream = None;
            self.handle(from, Event::PeerReset(id(to)));
        }
    }

    fn listener_notices(&mut self, from: usize, to: usize) {
        if let Some(stream) = self.nodes[to].return_paths.get(&from).copied()
            && self.streams[stream].is_cut
        {
            self.close(stream, false);
        }
    }

    fn graft_timeout(&mut self, from: usize, to: usize) {
        if self.nodes[to].interest.oldest_graft(id(from)).is_some()
            && let Some(stream) = self.nodes[to].return_paths.get(&from).copied()
        {
            self.streams[stream].is_cut = true;
            self.streams[stream].back.truncate(1);
            self.close(stream, false);
        }
    }

    fn close(&mut self, stream: usize, is_clean: bool) {
        let stream = &mut self.streams[stream];
        let (from, to) = stream.pair;
        stream.forward.clear();
        let Some(stream_id) = stream.stream_id.take() else { return };
        if self.nodes[to].arrivals.check(id(from), stream_id).is_err() {
            return;
        }
        if self.nodes[to].interest.oldest_graft(id(from)).is_some() {
            increment(&self.coverage.aborted_grafts);
        }
        self.nodes[to].return_paths.remove(&from);
        self.handle(to, Event::Closed { publisher: id(from), is_clean });
        self.nodes[to].arrivals.close(id(from), stream_id, is_clean);
        if !self.peer_streams.contains_key(&(to, from)) {
            self.forget(to, from);
        }
    }

    /// Stops a node cleanly, flushing and finishing its peer streams.
    fn stop(&mut self, node: usize) {
        self.nodes[node].is_stopped = true;
        for to in (0..NODES).filter(|to| *to != node) {
            self.flush(node, to);
            let Some(peer_stream) = self.peer_streams.remove(&(node, to)) else { continue };
            if let Some(stream) = peer_stream.stream
                && !self.streams[stream].is_cut
            {
                self.streams[stream].forward.push_back(Frame::End);
            }
        }
        self.end_listening(node);
    }

    fn end_listening(&mut self, node: usize) {
        self.obligations.retain(|entry| entry.listener != node);
        self.statuses.retain(|(at, ..), _| *at != node);
        for stream in self.streams.iter_mut().filter(|stream| stream.pair.1 == node) {
            (stream.is_cut, stream.stream_id, stream.hello) = (true, None, None);
            stream.forward.clear();
        }
        self.nodes[node].return_paths.clear();
    }

    /// Restarts a node with the same id and empty state.
    fn restart(&mut self, restarted: usize) {
        self.end_listening(restarted);
        let generation = self.nodes[restarted].generation + 1;
        self.nodes[restarted] = node(self.limits, generation);
        self.peer_streams.retain(|(from, _), _| *from != restarted);
        let outgoing = self.streams.iter_mut().filter(|stream| stream.pair.0 == restarted);
        // Cleanly finished streams are still delivered.
        outgoing
            .filter(|stream| !matches!(stream.forward.back(), Some(Frame::End)))
            .for_each(|stream| stream.is_cut = true);
        (0..NODES).filter(|to| *to != restarted).for_each(|to| self.link(restarted, to));
    }

    // --- Final checks.

    /// Repairs all faults and delivers all pending frames.
    pub(crate) fn settle(&mut self) {
        for node in 0..NODES {
            if self.nodes[node].is_stopped {
                self.restart(node);
            }
        }
        for _ in 0..4 {
            for (from, to) in Self::pairs() {
                self.link(from, to);
                self.deliver(from, to, usize::MAX);
                self.listener_notices(from, to);
                self.publisher_notices(from, to);
                self.open(from, to);
                self.exchange(from, to);
            }
        }
    }

    pub(crate) fn check_bounds(&self) {
        for node in &self.nodes {
            node.interest.remote.check(self.limits);
            node.interest.local.check(self.limits);
        }
    }

    /// Returns `true` if no node has a pending graft or loss report.
    pub(crate) fn is_idle(&self) -> bool {
        self.nodes.iter().all(|node| node.interest.local.is_idle())
    }

    /// Asserts that each withheld channel is recorded by the listener and has no subscriber there.
    pub(crate) fn check_prunes(&self) {
        for (from, to) in Self::pairs() {
            for (kind, channel) in NAMES {
                if self.nodes[from].interest.pruners(kind, channel).contains(&id(to)) {
                    assert!(self.nodes[to].interest.local.has(id(from), kind, channel));
                    self.nodes[to].table.matching(kind, channel, |_| panic!("it is wanted"));
                }
            }
        }
    }
}
