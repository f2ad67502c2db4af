//! Publishes messages to local subscribers and to the peer streams, and counts their receivers.
//!
//! Consecutive messages to one channel are handled together, as a *run*. Invariant: a caller's
//! messages keep their order, whether or not it awaits the counts.
//!
//! The messages of a run, such as those that a Redis pipeline sends to one channel, share their
//! memory, one acquisition of the lock and one wait for their counts. A Redis connection goes on
//! publishing during that wait, up to 64 KiB (`server/resp/publishing.rs`).

use std::cell::LazyCell;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::NodeId;

use super::hub::{Hub, State};
use super::light::intake::Path;
use super::light::stamp::Stamp;
use super::light::wire::Run;
use super::peers::wire::{self, Control, Publication};
use super::queries::count::Counts;
use super::queries::gather::Aggregate;
use super::queries::tally::Tally;
use super::subscribers::deliver::{MessageRef, detach_run};
use super::{Draft, Error, Kind};

/// Maximum number of runs awaiting counts. Beyond it, publishers get only the local count.
pub(super) const COUNTS_MAX: usize = 65_536;

/// Maximum length of a run: consecutive messages to one channel, published under one lock.
const RUN_MAX: usize = 256;
/// Maximum total payload size of a run with more than one message.
const RUN_BYTES_MAX: usize = 64 * 1024;

impl State {
    /// Queues a run for the light nodes that want it, and for every peer that has not opted out of
    /// its channel. A reply goes only to its caller. If `id` is nonzero, the returned tally lists
    /// the peers that will report counts.
    fn forward(
        &mut self,
        (kind, channel): (Kind, &[u8]),
        id: u64,
        run: &[MessageRef<'_>],
        stamp: Option<Stamp>,
        reply: Option<&Bytes>,
    ) -> Aggregate<Tally> {
        self.has_forwarded = true;
        let frames = LazyCell::new(|| {
            let messages = run.iter().enumerate().map(|(at, post)| {
                (stamp.map(|first| first.nth(at)), post.position, &post.payload[..])
            });
            wire::messages(kind, id, channel, messages)
        });
        let mut sums = vec![0; run.len()];
        let publisher = stamp.and_then(Stamp::publisher);
        self.downlinks.send(kind, channel, publisher, || frames.to_vec(), &mut sums);
        let receiver = sums.iter().any(|sum| *sum > 0).then_some(self.node);
        let reply_to = reply.map(|reply| {
            if self.fleet.has_light_nodes() && self.listeners(kind, channel) > 0 {
                self.replies.expect(reply, self.node);
            }
            let channel = Bytes::copy_from_slice(channel);
            let reply = reply.clone();
            wire::control(&Control::ReplyTo { channel, reply })
        });
        let Self { node, fleet, interest, peer_streams, logged_position, replies, .. } = self;
        let caller = if kind == Kind::Sharded { None } else { replies.take(channel) };
        let caller = caller
            .filter(|peer| run.len() == 1 && (peer == node || peer_streams.contains_key(peer)));
        // A call without a receiver fails at once, so it must not run later.
        if caller.is_none() && reply.is_none() && !self.absent.is_empty() {
            self.absent.push_messages(&frames);
        }
        // `pruners` is a sorted subset of `peer_streams`, so one pass merges the two.
        let mut pruners = interest.pruners(kind, channel);
        let mut pending = Vec::new();
        let mut is_complete = fleet.is_complete();
        for (peer, peer_stream) in peer_streams {
            if let [first, rest @ ..] = pruners
                && first == peer
            {
                pruners = rest;
                peer_stream.withheld += run.len() as u64;
                continue;
            }
            if caller.is_some_and(|caller| caller != *peer) {
                peer_stream.withheld += 1;
                continue;
            }
            if let Some(reply_to) = &reply_to {
                peer_stream.send_reply_to(reply_to);
            }
            peer_stream.fence_after(*logged_position);
            let queued = peer_stream.outbox.push_messages(&frames);
            let expected = if id != 0 && peer_stream.is_responsive() { queued } else { 0 };
            if expected > 0 {
                pending.push((*peer, 0..expected));
            }
            is_complete &= expected == run.len();
        }
        Aggregate { sum: Tally { sums, pending, receiver }, is_complete }
    }

    /// Returns the id under which peers report the counts of a run, or 0 for no counts.
    fn count_id(&mut self, want_count: bool) -> u64 {
        if want_count && self.counts.len() < COUNTS_MAX { self.counts.next_id() } else { 0 }
    }
}

impl Hub {
    pub(super) fn publish(
        self: &Arc<Self>,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
        want_count: bool,
    ) -> Result<Counts, Error> {
        self.check(channel, &payload)?;
        let post = MessageRef { channel, payload: &payload, position: 0 };
        self.publish_run(kind, channel, &mut [post], want_count, None)
    }

    /// Publishes a message whose receiver answers on `reply`, to which only this node listens.
    pub(super) fn publish_call(
        self: &Arc<Self>,
        channel: &[u8],
        payload: Bytes,
        reply: Bytes,
    ) -> Result<Counts, Error> {
        self.check(channel, &payload)?;
        // Do not announce the reply channel if it is too long for a name, or for one frame with the
        // message. The reply then goes to all peers.
        let size = (channel.len() + payload.len() + reply.len()) as u64;
        let is_valid = self.check(&reply, b"").is_ok() && size <= self.config.message_max.as_u64();
        let post = MessageRef { channel, payload: &payload, position: 0 };
        self.publish_run(Kind::Channel, channel, &mut [post], true, is_valid.then_some(reply))
    }

    /// Publishes messages in order. Returns counts per run and an error per rejected message.
    pub(super) fn publish_all(
        self: &Arc<Self>,
        drafts: &[Draft],
        want_count: bool,
    ) -> Vec<Result<Counts, Error>> {
        let mut counts = Vec::new();
        let mut run = Vec::with_capacity(drafts.len().min(RUN_MAX));
        let mut drafts = drafts.iter().peekable();
        while let Some(Draft { kind, channel, payload }) = drafts.next() {
            if let Err(error) = self.check(channel, payload) {
                counts.push(Err(error));
                continue;
            }
            let mut bytes = payload.len();
            let mut fits = |next: &&Draft| {
                bytes = bytes.saturating_add(next.payload.len());
                bytes <= RUN_BYTES_MAX
                    && (next.kind, &next.channel) == (*kind, channel)
                    && self.check(channel, &next.payload).is_ok()
            };
            run.clear();
            run.push(MessageRef { channel, payload, position: 0 });
            while run.len() < RUN_MAX
                && let Some(Draft { payload, .. }) = drafts.next_if(&mut fits)
            {
                run.push(MessageRef { channel, payload, position: 0 });
            }
            match self.publish_run(*kind, channel, &mut run, want_count, None) {
                Ok(run) => counts.push(Ok(run)),
                Err(error) => counts.extend(run.iter().map(|_| Err(error.clone()))),
            }
        }
        counts
    }

    /// Stamps a run of messages with the current log position and publishes it.
    fn publish_run(
        self: &Arc<Self>,
        kind: Kind,
        channel: &[u8],
        run: &mut [MessageRef<'_>],
        want_count: bool,
        reply: Option<Bytes>,
    ) -> Result<Counts, Error> {
        let mut state = self.state();
        if state.is_stopped {
            return Err(Error::Closed);
        }
        // Read under the lock, so that positions only grow along a peer stream.
        let position = self.positions.written();
        run.iter_mut().for_each(|post| post.position = position);
        let number = state.traffic.published + 1;
        let resumed_at = state.uplink.resumed_at();
        state.traffic.published += run.len() as u64;
        if !state.intake.is_direct() {
            let mut sums = vec![0; run.len()];
            state.deliver_run(kind, run, &mut sums);
            let (channel, payloads) = detach_run(channel, run);
            let run =
                Run { kind, channel, payloads, position, number, resumed_at, want_count, reply };
            return Ok(Counts::relayed(sums, self.publish_up(&mut state, run)));
        }
        let publisher = state.node;
        let generation = state.generation;
        let stamp = Stamp::Direct { publisher, generation, number, resumed_at };
        let id = state.count_id(want_count);
        let mut tally = state.forward((kind, channel), id, run, Some(stamp), reply.as_ref());
        state.deliver_run(kind, run, &mut tally.sum.sums);
        Ok(Counts::begin(self, &mut state, id, tally))
    }

    /// Publishes a light node's run to all other nodes. Returns its counts if they are wanted.
    pub(super) fn relay_run(
        self: &Arc<Self>,
        state: &mut State,
        publisher: NodeId,
        generation: u64,
        run: &Run,
    ) -> Option<Counts> {
        let Run { kind, ref channel, position, number, resumed_at, want_count, .. } = *run;
        let is_valid = |payload: &Bytes| self.check(channel, payload).is_ok();
        if run.payloads.len() > RUN_MAX || !run.payloads.iter().all(is_valid) {
            tracing::warn!(%publisher, "dropped messages that exceed message_max or name_max here");
            state.broadcast_loss(publisher, Some(run.payloads.len() as u64));
            return want_count.then(|| Counts::relayed(Vec::new(), None));
        }
        let first = Stamp::Direct { publisher, generation, number, resumed_at };
        let message = |(at, payload): (usize, &Bytes)| {
            let stamp = Some(first.nth(at));
            let channel = channel.clone();
            let payload = payload.clone();
            Publication { stamp, kind, count_id: 0, position, channel, payload }
        };
        let messages: Vec<_> = run.payloads.iter().enumerate().map(message).collect();
        let posts: Vec<_> = messages.iter().map(Publication::as_message).collect();
        let reply = run.reply.as_ref().filter(|reply| self.check(reply, b"").is_ok());
        let id = state.count_id(want_count);
        let mut tally = state.forward((kind, channel), id, &posts, Some(first), reply);
        state.accept_run(Path::Mesh, &messages, &mut tally.sum.sums);
        tally.sum.receiver = tally.sum.sums.iter().any(|sum| *sum > 0).then_some(state.node);
        want_count.then(|| Counts::begin(self, state, id, tally))
    }

    pub(super) fn check(&self, channel: &[u8], payload: &[u8]) -> Result<(), Error> {
        let size = channel.len() as u64;
        let limit = self.config.name_limit();
        if size > limit {
            return Err(Error::NameTooLong { size, limit });
        }
        let size = size.saturating_add(payload.len() as u64);
        let limit = self.config.message_max.as_u64();
        if size > limit { Err(Error::MessageTooLarge { size, limit }) } else { Ok(()) }
    }
}
