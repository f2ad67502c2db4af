//! Decides whether a client has received the element of its blocking pop.
//!
//! It has if the whole reply was written, and no TCP reset came back before its next request or
//! within a short time. The system sends a reset for a client that is gone, or that ends without
//! reading everything. Invariant: each connection has at most one such reply in flight.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::drive::{Driver, End};
use super::reply;
use super::wire::Wire;
use crate::command::Reply;
use crate::consensus::Receipt;

/// How long a reset is waited for: longer than the way to a client and back.
const RESET_MAX: Duration = Duration::from_millis(100);

/// Elements that were sent to a client.
#[derive(Debug)]
pub(super) struct Handed {
    receipt: Receipt,
    written: Instant,
}

impl Handed {
    /// When the client has them if it says nothing.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.written.checked_add(RESET_MAX)
    }

    /// Confirms them at the end of the connection, unless the client has not read all that it was sent.
    async fn settle(self, end: &End, wire: &Wire) {
        if matches!(end, End::Reset | End::Stalled(_) | End::Io(_)) || wire.is_reset() {
            return;
        }
        if matches!(end, End::Disconnected) {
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
    pub(super) async fn hand(
        &mut self,
        reply: Reply,
        receipt: Receipt,
        is_silent: bool,
    ) -> Result<(), End> {
        let connection = &mut self.connection;
        let size = reply::size(&reply, &mut connection.turn).await;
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
        connection.answer(reply, size, 0).await;
        self.drain().await?;
        self.handed = Some(Handed { receipt, written: Instant::now() });
        Ok(())
    }

    /// Confirms what the client was sent, once it asks for something that it had not sent before.
    pub(super) fn confirm_by_request(&mut self) -> Result<(), End> {
        let last_read = self.wire.last_read;
        let is_later = self.handed.as_ref().is_some_and(|handed| handed.written < last_read);
        if is_later { self.confirm() } else { Ok(()) }
    }

    /// Confirms what the client was sent, unless a reset has come back.
    pub(super) fn confirm(&mut self) -> Result<(), End> {
        let Some(Handed { receipt, .. }) = self.handed.take() else {
            return Ok(());
        };
        if self.wire.is_reset() {
            return Err(End::Reset);
        }
        receipt.confirm();
        Ok(())
    }

    /// Ends all that the connection had, and settles what its client was sent; gives the socket back.
    pub(super) async fn part(self, end: &End) -> Wire {
        let Self { wire, connection, handed, .. } = self;
        drop(connection);
        if let Some(handed) = handed {
            handed.settle(end, &wire).await;
        }
        wire
    }
}
