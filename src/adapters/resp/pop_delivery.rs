//! Decides whether a client has received the element of its blocking pop.
//!
//! It has if the whole reply was written, and no TCP reset came back before its next request or
//! within a short time. The system sends a reset for a client that is gone, or that ends without
//! reading everything. Invariant: each connection has at most one such reply in flight.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::driver::{CloseReason, Driver};
use super::reply;
use super::wire::Wire;
use crate::command::Reply;
use crate::consensus::Receipt;

/// How long a reset is waited for: longer than the way to a client and back.
const RESET_TIMEOUT: Duration = Duration::from_millis(100);

/// Elements that were sent to a client.
#[derive(Debug)]
pub(super) struct PendingPop {
    receipt: Receipt,
    written_at: Instant,
}

impl PendingPop {
    /// When the client has them if it says nothing.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.written_at.checked_add(RESET_TIMEOUT)
    }

    /// Confirms them at the end of the connection, unless the client has not read all that it was sent.
    async fn settle(self, reason: &CloseReason, wire: &Wire) {
        if matches!(reason, CloseReason::Reset | CloseReason::Stalled(_) | CloseReason::Io(_))
            || wire.is_reset()
        {
            return;
        }
        if matches!(reason, CloseReason::Disconnected) {
            // It went before or after it read the reply; a reset tells.
            if let Some(deadline) = self.deadline() {
                sleep_until(deadline).await;
            }
            if wire.is_reset() {
                return;
            }
        }
        self.receipt.confirm();
    }
}

impl Driver {
    /// Sends a client the elements that it has popped. If it does not take them, they go back.
    pub(super) async fn deliver_pop(
        &mut self,
        reply: Reply,
        receipt: Receipt,
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        let connection = &mut self.connection;
        let size = reply::size(&reply, &mut connection.budget).await;
        if is_silent {
            connection.discard(reply, size).await;
            receipt.confirm();
            return Ok(());
        }
        if connection.exceeds_limit(size) {
            let limit = connection.shared.config.output_max.as_u64();
            connection.error(&format!(
                "ERR reply of {size} bytes exceeds resp.output_max of {limit}; its elements are in their list again"
            ));
            connection.discard(reply, size).await;
            return Ok(());
        }
        connection.add_reply(reply, size, 0).await;
        self.drain().await?;
        self.pending_pop = Some(PendingPop { receipt, written_at: Instant::now() });
        Ok(())
    }

    /// Confirms what the client was sent, once it asks for something that it had not sent before.
    pub(super) fn confirm_by_request(&mut self) -> Result<(), CloseReason> {
        let last_read = self.wire.last_read;
        let is_later =
            self.pending_pop.as_ref().is_some_and(|pending_pop| pending_pop.written_at < last_read);
        if is_later { self.confirm_pop() } else { Ok(()) }
    }

    /// Confirms what the client was sent, unless a reset has come back.
    pub(super) fn confirm_pop(&mut self) -> Result<(), CloseReason> {
        let Some(PendingPop { receipt, .. }) = self.pending_pop.take() else {
            return Ok(());
        };
        if self.wire.is_reset() {
            return Err(CloseReason::Reset);
        }
        receipt.confirm();
        Ok(())
    }

    /// Ends all that the connection had, and settles what its client was sent; gives the socket back.
    pub(super) async fn finish(self, reason: &CloseReason) -> Wire {
        let Self { wire, connection, pending_pop, .. } = self;
        drop(connection);
        if let Some(pending_pop) = pending_pop {
            pending_pop.settle(reason, &wire).await;
        }
        wire
    }
}
