//! Decides whether a client has received the element of its blocking pop.
//!
//! Delivery is confirmed if the whole reply was written and no TCP reset arrived before the next
//! request or a short timeout. The peer's kernel sends a reset if the client is gone or closes with
//! unread data. Invariant: each connection has at most one such reply in flight.

use std::time::Duration;

use quorate_cluster::Receipt;
use quorate_data::command::Reply;
use tokio::time::{Instant, sleep_until};

use super::driver::{CloseReason, Driver};
use super::reply;
use super::socket::Address;
use super::wire::Wire;

/// How long to wait for a TCP reset. Must exceed the round-trip time to a client.
const RESET_TIMEOUT: Duration = Duration::from_millis(100);

/// Popped elements that were sent to a client but are not yet confirmed.
#[derive(Debug)]
pub(super) struct PendingPop {
    receipt: Receipt,
    written_at: Instant,
}

impl PendingPop {
    /// Returns when delivery is assumed if the client stays silent.
    fn deadline(&self) -> Option<Instant> {
        self.written_at.checked_add(RESET_TIMEOUT)
    }

    /// Confirms delivery on close, unless the client left data unread.
    async fn settle(self, reason: &CloseReason, wire: &Wire) {
        if matches!(reason, CloseReason::Reset | CloseReason::Stalled(_) | CloseReason::Io(_))
            || wire.is_reset()
        {
            return;
        }
        if matches!(reason, CloseReason::Disconnected) {
            // A reset reveals that the client closed before reading the reply.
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
    /// Sends popped elements to the client. Undelivered elements are put back.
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
        let result = self.drain().await;
        self.unless_interrupted(result)?;
        self.pending_pop = Some(PendingPop { receipt, written_at: Instant::now() });
        Ok(())
    }

    /// Returns when the pending pop counts as delivered. An operator's socket leads to a relay, which
    /// learns of the operator's end only seconds later, so there the silence proves nothing.
    pub(super) fn confirm_deadline(&self) -> Option<Instant> {
        let is_direct = !matches!(self.connection.handle.address, Address::Operator);
        self.pending_pop.as_ref().filter(|_| is_direct)?.deadline()
    }

    /// Confirms the pending pop if the client has sent data since the reply was written.
    pub(super) fn confirm_by_request(&mut self) -> Result<(), CloseReason> {
        let last_read = self.wire.last_read;
        let is_later =
            self.pending_pop.as_ref().is_some_and(|pending_pop| pending_pop.written_at < last_read);
        if is_later { self.confirm_pop() } else { Ok(()) }
    }

    /// Confirms the pending pop unless a reset has arrived.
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

    /// Drops the connection state, settles any pending pop, and returns the socket.
    pub(super) async fn finish(self, reason: &CloseReason) -> Wire {
        let Self { wire, connection, pending_pop, .. } = self;
        drop(connection);
        if let Some(pending_pop) = pending_pop {
            pending_pop.settle(reason, &wire).await;
        }
        wire
    }
}
