//! Lets a connection go on publishing while other nodes count the receivers of its messages.
//!
//! The reply to `PUBLISH` takes a round trip. If the connection did not read meanwhile, its next
//! messages would be late by that time. Invariant: only further messages go ahead. Every other
//! command is admitted after the replies that are due here have been written.

use std::collections::VecDeque;

use bytes::Bytes;

use super::batch::{CommandBatch, ReceiverCounts, ReplySlot};
use super::driver::{CloseReason, Driver};
use super::time_slice::TimeSlice;

/// Reading pauses while this many bytes await their counts, so a slow node slows the publisher.
const UNCOUNTED_BYTES_MAX: usize = 64 * 1024;

/// The batches of messages that have been published and not yet answered, oldest first.
#[derive(Default)]
pub(super) struct Uncounted(VecDeque<Published>);

struct Published {
    slots: Vec<ReplySlot>,
    counts: ReceiverCounts,
    bytes: usize,
}

impl Uncounted {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `true` if a request must wait for these counts.
    pub(super) fn holds_up(&self, words: &[Bytes]) -> bool {
        let is_named = |name| words.first().is_some_and(|it| it.eq_ignore_ascii_case(name));
        !(self.is_empty() || is_named(&b"publish"[..]) || is_named(&b"spublish"[..]))
    }
}

impl Driver {
    /// Returns `true` if all replies that are due are receiver counts, and no push waits for them.
    pub(super) fn is_publishing(&self) -> bool {
        let connection = &self.connection;
        !(self.batch.is_empty() && self.uncounted.is_empty())
            && self.batch.drafts.len() == self.batch.slots.len()
            && connection.out.is_empty()
            && connection.pubsub.subscriber.is_none()
            && connection.tracking.is_none()
            && self.check_open().is_ok()
    }

    /// Publishes the batch, and waits until the oldest batch is answered or more input is read.
    pub(super) async fn read_while_publishing(&mut self) -> Result<(), CloseReason> {
        self.publish_batch().await;
        let bytes = self.uncounted.0.iter().map(|it| it.bytes).fold(0, usize::saturating_add);
        let Some(oldest) = self.uncounted.0.front_mut() else { return Ok(()) };
        let result = tokio::select! {
            biased;
            () = self.connection.handle.killed() => Err(CloseReason::Killed),
            () = oldest.counts.ready() => {
                self.answer_oldest().await;
                if self.check_open().is_ok() { self.write().await } else { Ok(()) }
            }
            ready = self.wire.ready(bytes < UNCOUNTED_BYTES_MAX, false) => match ready {
                Ok(_) => self.read_in_turn().await.and_then(|()| self.push_pending()),
                Err(reason) => Err(reason),
            },
        };
        if result.is_err() {
            // A client that has closed only its sending side still reads its replies.
            Box::pin(self.finish_publishing()).await?;
        }
        result
    }

    /// Waits for all counts, and writes their replies. Fails if the client was killed meanwhile.
    pub(super) async fn finish_publishing(&mut self) -> Result<(), CloseReason> {
        self.publish_batch().await;
        while !self.uncounted.is_empty() {
            self.answer_oldest().await;
        }
        // If the port closes, `closing.rs` sends the replies.
        self.check_open()?;
        self.push_pending()?;
        self.write().await?;
        if self.connection.handle.is_killed() { Err(CloseReason::Killed) } else { Ok(()) }
    }

    /// Publishes the first messages of a long pipeline, and lets them leave. Their receivers then
    /// work while this connection reads the rest.
    pub(super) async fn publish_ahead(&mut self) {
        self.publish_batch().await;
        tokio::task::yield_now().await;
        self.connection.budget = TimeSlice::default();
    }

    async fn publish_batch(&mut self) {
        if self.batch.is_empty() || self.check_open().is_err() {
            return;
        }
        let CommandBatch { drafts, slots, bytes, .. } = self.batch.take();
        debug_assert_eq!(drafts.len(), slots.len(), "the batch holds only messages");
        self.connection.handle.closing.set_writing(true);
        let counts = self.publish_all(drafts).await;
        self.uncounted.0.push_back(Published { slots, counts, bytes });
    }

    async fn answer_oldest(&mut self) {
        let Some(Published { slots, mut counts, .. }) = self.uncounted.0.pop_front() else {
            return;
        };
        let latest = self.connection.command;
        for slot in slots {
            self.connection.command = slot.command;
            self.write_receiver_count(counts.next().await, slot.is_silent);
        }
        self.connection.command = latest;
        self.connection.handle.closing.set_writing(!self.uncounted.is_empty());
    }
}
