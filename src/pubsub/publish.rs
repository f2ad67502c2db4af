//! Publishes messages to local subscribers and to the peer streams, and counts their receivers.
//!
//! Invariant: a caller's messages keep their order, whether or not it awaits the counts.

use std::sync::Arc;

use bytes::Bytes;

use super::hub::{Hub, State};
use super::peers::wire::{self, Control};
use super::queries::count::Counts;
use super::queries::gather::Aggregate;
use super::queries::tally::Tally;
use super::subscribers::deliver::MessageRef;
use super::{Draft, Error, Kind};

/// Maximum number of runs awaiting counts. Beyond it, publishers get only the local count.
const COUNTS_MAX: usize = 65_536;

/// Maximum length of a run: consecutive messages to one channel, published under one lock.
const RUN_MAX: usize = 256;
/// Maximum total payload size of a run with more than one message.
const RUN_BYTES_MAX: usize = 64 * 1024;

impl State {
    /// Queues a run for every peer that has not pruned its channel. A reply goes only to its
    /// caller. If `id` is nonzero, the returned tally lists the peers that will report counts.
    fn forward(
        &mut self,
        kind: Kind,
        channel: &[u8],
        id: u64,
        run: &[MessageRef<'_>],
        reply_to: Option<&Bytes>,
    ) -> Aggregate<Tally> {
        let Self { interest, peer_streams, traffic, logged_position, replies, .. } = self;
        traffic.published += run.len() as u64;
        let caller = if kind == Kind::Sharded { None } else { replies.take(channel) };
        let caller = caller.filter(|peer| run.len() == 1 && peer_streams.contains_key(peer));
        // `pruners` is a sorted subset of `peer_streams`, so one pass merges the two.
        let mut pruners = interest.pruners(kind, channel);
        let (mut frames, mut pending, mut is_complete) = (None, Vec::new(), true);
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
            if let Some(reply_to) = reply_to {
                peer_stream.send_reply_to(reply_to);
            }
            let messages = run.iter().map(|post| (post.position, &post.payload[..]));
            let frames = frames.get_or_insert_with(|| wire::messages(kind, id, channel, messages));
            peer_stream.fence_after(*logged_position);
            let queued = peer_stream.outbox.push_messages(frames);
            let expected = if id != 0 && peer_stream.is_responsive() { queued } else { 0 };
            if expected > 0 {
                pending.push((*peer, 0..expected));
            }
            is_complete &= expected == run.len();
        }
        Aggregate { sum: Tally { sums: vec![0; run.len()], pending, receiver: None }, is_complete }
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
        // Skip the hint if the reply channel's name is too long to publish to.
        let is_valid = self.check(&reply, b"").is_ok();
        let control = Control::ReplyTo { channel: Bytes::copy_from_slice(channel), reply };
        let reply_to = is_valid.then(|| wire::control(&control));
        let post = MessageRef { channel, payload: &payload, position: 0 };
        self.publish_run(Kind::Channel, channel, &mut [post], true, reply_to.as_ref())
    }

    /// Publishes messages in order. Returns counts per run and an error per rejected message.
    pub(super) fn publish_all(
        self: &Arc<Self>,
        drafts: &[Draft],
        want_count: bool,
    ) -> Vec<Result<Counts, Error>> {
        let (mut counts, mut run) = (Vec::new(), Vec::with_capacity(drafts.len().min(RUN_MAX)));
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
        reply_to: Option<&Bytes>,
    ) -> Result<Counts, Error> {
        let mut state = self.state();
        if state.is_stopped {
            return Err(Error::Closed);
        }
        // Read under the lock, so that positions only grow along a peer stream.
        let position = self.positions.written();
        run.iter_mut().for_each(|post| post.position = position);
        let want_count = want_count && state.counts.len() < COUNTS_MAX;
        let id = if want_count { state.counts.next_id() } else { 0 };
        let mut tally = state.forward(kind, channel, id, run, reply_to);
        state.deliver_run(kind, run, &mut tally.sum.sums);
        Ok(Counts::begin(self, &mut state, id, tally))
    }

    pub(super) fn check(&self, channel: &[u8], payload: &[u8]) -> Result<(), Error> {
        let (size, limit) = (channel.len() as u64, self.config.name_limit());
        if size > limit {
            return Err(Error::NameTooLong { size, limit });
        }
        let size = size.saturating_add(payload.len() as u64);
        let limit = self.config.message_max.as_u64();
        if size > limit { Err(Error::MessageTooLarge { size, limit }) } else { Ok(()) }
    }
}
