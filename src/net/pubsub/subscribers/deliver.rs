//! Puts arriving messages into the queues of this node's subscribers.
//!
//! All queues share one buffer for each *run* of consecutive messages to one channel, with its
//! channel and payloads. Invariant: a queue gets a run's messages in order, and its owner is woken
//! once.
//!
//! One message can therefore keep its whole run in memory. A subscriber whose policy drops messages
//! gets its own copies of the small ones, and a Rust program that keeps a payload for long should
//! copy it.

use bytes::Bytes;

use super::queue::PushOutcome;
use super::table::SubscriberId;
use crate::pubsub::hub::{Listener, State};
use crate::pubsub::interest::Event;
use crate::pubsub::{Kind, Message, Policy};

/// Smaller payloads are copied, so that they do not pin a much larger receive buffer.
const COPY_MAX: usize = 16 * 1024;

#[derive(Clone, Copy, Debug)]
pub(crate) struct MessageRef<'a> {
    pub(crate) channel: &'a [u8],
    pub(crate) payload: &'a Bytes,
    /// The log position of the last write of its publisher's node.
    pub(crate) position: u64,
}

/// Copies the channel and the small payloads of a run into one allocation.
pub(crate) fn detach_run(channel: &[u8], run: &[MessageRef<'_>]) -> (Bytes, Vec<Bytes>) {
    let payloads = || run.iter().map(|post| post.payload);
    let small = || payloads().filter(|payload| payload.len() < COPY_MAX);
    let mut buffer = Vec::with_capacity(channel.len() + small().map(Bytes::len).sum::<usize>());
    buffer.extend_from_slice(channel);
    small().for_each(|payload| buffer.extend_from_slice(payload));
    let mut buffer = Bytes::from(buffer);
    let channel = buffer.split_to(channel.len());
    let split =
        |it: &Bytes| if it.len() < COPY_MAX { buffer.split_to(it.len()) } else { it.clone() };
    (channel, payloads().map(split).collect())
}

/// Returns a payload that does not keep a much larger buffer alive.
pub(crate) fn detach(payload: &Bytes) -> Bytes {
    if payload.len() < COPY_MAX { Bytes::copy_from_slice(payload) } else { payload.clone() }
}

impl State {
    /// Delivers a message locally and returns the number of subscriptions reached.
    pub(crate) fn deliver(&mut self, kind: Kind, post: MessageRef<'_>) -> u64 {
        let mut reached = [0];
        self.deliver_run(kind, &[post], &mut reached);
        let [reached] = reached;
        reached
    }

    /// Delivers a run in order and adds each message's subscription count to `reached`.
    pub(crate) fn deliver_run(&mut self, kind: Kind, run: &[MessageRef<'_>], reached: &mut [u64]) {
        let Some(MessageRef { channel, .. }) = run.first() else { return };
        let mut owned = None;
        let mut overflowed: Vec<SubscriberId> = Vec::new();
        let mut delivered = 0;
        self.table.matching(kind, channel, |matched| {
            let Listener { queue, policy } = matched.listener;
            let (channel, payloads) = &*owned.get_or_insert_with(|| detach_run(channel, run));
            // A queue that may drop part of the run gets copies, so the rest cannot pin the buffer.
            let is_shared = *policy == Policy::Disconnect || run.len() == 1;
            let share = |bytes: &Bytes| if is_shared { bytes.clone() } else { detach(bytes) };
            let pattern = (matched.kind == Kind::Pattern).then(|| matched.name.clone());
            let messages = run.iter().zip(payloads).map(|(post, payload)| Message {
                kind: matched.kind,
                pattern: pattern.clone(),
                channel: share(channel),
                payload: share(payload),
                position: post.position,
                is_ahead: false,
                replaced: 0,
            });
            let mut reached = reached.iter_mut();
            queue.push_all(*policy, messages, |outcome| {
                let count = reached.next();
                match outcome {
                    PushOutcome::Queued => {
                        delivered += 1;
                        count.into_iter().for_each(|count| *count += 1);
                    }
                    PushOutcome::Overflowed => overflowed.push(matched.subscriber),
                    PushOutcome::Dropped | PushOutcome::Ended => {}
                }
            });
        });
        self.traffic.delivered += delivered;
        for subscriber in overflowed {
            self.remove_subscriber(subscriber);
        }
    }

    pub(in crate::pubsub) fn remove_subscriber(
        &mut self,
        subscriber: SubscriberId,
    ) -> Option<Listener> {
        let kinds = [Kind::Channel, Kind::Pattern, Kind::Sharded];
        let names = kinds.map(|kind| (kind, self.table.subscriptions(subscriber, kind)));
        let listener = self.table.remove(subscriber);
        self.update_interest(Event::Dropped(subscriber));
        for (kind, names) in names {
            names.iter().for_each(|name| self.on_subscriptions_changed(kind, name));
        }
        listener
    }
}
