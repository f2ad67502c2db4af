//! Lets a connection go on publishing while other nodes count the receivers of its messages.
//!
//! The reply to `PUBLISH` takes a round trip. If the connection did not read meanwhile, its next
//! messages would be late by that time. Invariant: only further messages go ahead. Every other
//! command runs after a flush, which first writes the replies that are due here.

use std::collections::VecDeque;

use super::batch::{CommandBatch, ReceiverCounts, ReplySlot};
use super::driver::{CloseReason, Driver};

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
        if !self.batch.is_empty() {
            let CommandBatch { drafts, slots, bytes, .. } = std::mem::take(&mut self.batch);
            self.connection.handle.closing.set_writing(true);
            let counts = self.publish_all(drafts).await;
            self.uncounted.0.push_back(Published { slots, counts, bytes });
        }
        let bytes = self.uncounted.0.iter().map(|it| it.bytes).fold(0, usize::saturating_add);
        let Some(oldest) = self.uncounted.0.front_mut() else { return Ok(()) };
        let result = tokio::select! {
            biased;
            () = self.connection.handle.killed() => Err(CloseReason::Killed),
            () = oldest.counts.ready() => {
                self.answer_oldest().await;
                return self.write().await;
            }
            ready = self.wire.ready(bytes < UNCOUNTED_BYTES_MAX, false) => match ready {
                Ok(_) => self.read_in_turn().await,
                Err(reason) => Err(reason),
            },
        };
        if result.is_err() {
            // A client that has closed only its sending side still reads its replies.
            self.answer_published().await;
            self.write().await?;
        }
        result
    }

    /// Waits for all counts, and adds their replies to the output.
    pub(super) async fn answer_published(&mut self) {
        while !self.uncounted.is_empty() {
            self.answer_oldest().await;
        }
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
