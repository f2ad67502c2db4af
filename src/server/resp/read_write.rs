//! Moves replies and pushes to a connection's socket, and requests from it.
//!
//! Enforces the idle and write timeouts. Invariant: every wait here detects a closed connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use quorate_base::time::until;
use quorate_net::pubsub::Delivery;
use tokio::io::Ready;
use tokio::time::{Instant, sleep_until};

use super::driver::{CloseReason, Driver, OUTPUT_HIGH_WATER};
use super::time_slice::TimeSlice;
use super::tracking::invalidated;
use crate::node::traffic::monitor::Monitor;

/// Input limit for a blocked client. Above it reading stops, so a disconnect is noticed late.
const BLOCKED_INPUT_MAX: usize = 1024 * 1024;

/// What ends the wait of a connection that runs no command.
enum Event {
    Socket(Ready),
    UsersChanged,
    Invalidated,
    Message(Delivery),
    /// A line of `MONITOR`.
    Line(Arc<str>),
    Due(Deadline),
}

#[derive(Clone, Copy)]
enum Deadline {
    /// A popped element counts as delivered.
    Confirm,
    /// Buffers that have grown are freed.
    Shrink,
    Idle,
    Stall,
}

impl Driver {
    /// Writes a bounded amount of output without waiting for the socket.
    pub(super) async fn write(&mut self) -> Result<(), CloseReason> {
        let count = self.wire.write(&mut self.connection.out)?;
        self.connection.shared.stats.count_write(count);
        self.connection.budget.spend_bytes(count).await;
        Ok(())
    }

    /// Writes until the output is empty.
    pub(super) async fn drain(&mut self) -> Result<(), CloseReason> {
        self.write_until(|it| it.connection.out.is_empty()).await
    }

    /// Holds up the next request while the output is large. That ends early if the requests that
    /// wait have become larger still; see `backlog.rs`.
    pub(super) async fn apply_back_pressure(&mut self) -> Result<(), CloseReason> {
        if self.connection.out.len() <= OUTPUT_HIGH_WATER.max(self.backlog.bytes()) {
            return Ok(());
        }
        self.write_until(|it| it.connection.out.len() <= it.backlog.bytes()).await
    }

    async fn write_until(&mut self, is_done: fn(&Self) -> bool) -> Result<(), CloseReason> {
        loop {
            self.write().await?;
            if is_done(self) {
                return Ok(());
            }
            let timeout = self.connection.shared.config.timeout_write;
            let must_read = tokio::select! {
                biased;
                () = self.connection.handle.killed() => return Err(CloseReason::Killed),
                ready = self.wire.ready(false, true) => ready.map(|_| false)?,
                error = self.connection.pubsub.overflowed() => return Err(error.into()),
                () = until(self.stall_deadline()) => return Err(CloseReason::Stalled(timeout)),
                ready = self.must_read_ahead() => ready.map(|()| true)?,
            };
            if must_read {
                self.read_ahead().await?;
            }
        }
    }

    /// Passes on the `result` of a wait for the socket, unless the wait has ended because the port
    /// closes. `closing.rs` then sends the rest.
    pub(super) fn unless_interrupted(
        &self,
        result: Result<(), CloseReason>,
    ) -> Result<(), CloseReason> {
        if self.is_interrupted(&result) { Ok(()) } else { result }
    }

    /// Waits for and handles one event: socket readiness, a push, a timeout or a disconnect.
    ///
    /// Cancel safety: safe.
    pub(super) async fn pump(&mut self, is_blocked: bool) -> Result<(), CloseReason> {
        if self.connection.login.is_revoked {
            return Err(CloseReason::Revoked);
        }
        let connection = &self.connection;
        let has_space = !is_blocked || self.wire.buffered_len() < BLOCKED_INPUT_MAX;
        let reads = connection.out.len() <= OUTPUT_HIGH_WATER && has_space;
        let writes = !connection.out.is_empty();
        let deadline = self.next_deadline(is_blocked);
        let has_pushes = connection.pubsub.subscriber.is_some() || connection.monitor.is_some();
        // Most connections only wait for their next request, and are spared the larger wait.
        let event = if has_pushes || deadline.is_some() {
            let may_push = connection.may_push();
            tokio::select! {
                biased;
                event = self.common_event(reads, writes) => event?,
                error = connection.pubsub.overflowed(), if !may_push => return Err(error.into()),
                delivery = connection.pubsub.receive(), if may_push => Event::Message(delivery?),
                line = next_line(connection.monitor.as_ref()), if may_push => Event::Line(line),
                due = reached(deadline) => Event::Due(due),
            }
        } else {
            self.common_event(reads, writes).await?
        };
        let config = &self.connection.shared.config;
        match event {
            Event::Socket(ready) => {
                if writes && ready.is_writable() {
                    self.write().await?;
                }
                if reads && ready.is_readable() {
                    self.read_in_turn().await?;
                }
            }
            Event::UsersChanged => {
                self.users.mark_unchanged();
                self.refresh_user();
            }
            Event::Invalidated => {
                self.push_invalidations()?;
                self.write().await?;
                self.connection.redirect_invalidations();
            }
            Event::Message(delivery) => {
                self.connection.push(&delivery);
                self.push_pending()?;
                self.write().await?;
            }
            Event::Line(line) => {
                self.connection.push_lines(&line);
                self.write().await?;
            }
            Event::Due(Deadline::Confirm) => self.confirm_pop()?,
            Event::Due(Deadline::Shrink) => self.wire.shrink(&mut self.connection.out),
            Event::Due(Deadline::Idle) => return Err(CloseReason::Idle(config.timeout_idle)),
            Event::Due(Deadline::Stall) => return Err(CloseReason::Stalled(config.timeout_write)),
        }
        Ok(())
    }

    /// Waits for one of the events that any connection can get.
    async fn common_event(&self, reads: bool, writes: bool) -> Result<Event, CloseReason> {
        let connection = &self.connection;
        let may_invalidate = connection.out.len() < OUTPUT_HIGH_WATER;
        let users_changed = poll_fn(|_| match self.users.has_changed() {
            Ok(true) => Poll::Ready(()),
            Ok(false) | Err(_) => Poll::Pending,
        });
        tokio::select! {
            biased;
            () = connection.handle.killed() => Err(CloseReason::Killed),
            ready = self.wire.ready(reads, writes) => ready.map(Event::Socket),
            () = users_changed => Ok(Event::UsersChanged),
            () = invalidated(connection.tracking.as_deref(), &connection.handle.invalidations), if may_invalidate => {
                Ok(Event::Invalidated)
            }
        }
    }

    fn next_deadline(&self, is_blocked: bool) -> Option<(Instant, Deadline)> {
        let connection = &self.connection;
        let is_listening = connection.pubsub.is_active();
        let idle = connection.shared.config.timeout_idle;
        let may_idle = idle.is_zero() || is_blocked || is_listening || connection.monitor.is_some();
        let deadlines = [
            (self.confirm_deadline(), Deadline::Confirm),
            (self.wire.shrink_at, Deadline::Shrink),
            (if may_idle { None } else { self.wire.last_read.checked_add(idle) }, Deadline::Idle),
            (if is_listening { None } else { self.stall_deadline() }, Deadline::Stall),
        ];
        deadlines.into_iter().filter_map(|(at, kind)| Some((at?, kind))).min_by_key(|(at, _)| *at)
    }

    /// Reads once, after the connections whose input arrived earlier have run theirs.
    ///
    /// Cancel safety: safe.
    pub(super) async fn read_in_turn(&mut self) -> Result<(), CloseReason> {
        if !self.connection.shared.is_parallel {
            self.wire.ticket_holder.wait().await;
        }
        // Start a fresh time slice. If the old one ran out before the first command, this task
        // would yield, and later requests of other connections would overtake that command.
        if self.wire.ticket_holder.was_suspended() {
            self.connection.budget = TimeSlice::default();
        }
        let count = self.wire.read()?;
        self.connection.shared.stats.count_read(count);
        let last_seen = self.wire.last_read;
        let last_command = self.last_command;
        self.connection.handle.update(|info| {
            info.last_seen = last_seen;
            info.last_command = last_command;
        });
        self.connection.budget.spend_bytes(count).await;
        Ok(())
    }

    /// Waits until the subscriptions are confirmed, or more input has been read. Returns `true` in
    /// the second case.
    ///
    /// A confirmation can take a round trip to other nodes. If the connection did not read
    /// meanwhile, its next `SUBSCRIBE` would miss what other connections publish in that time.
    pub(super) async fn read_while_subscribing(&mut self) -> Result<bool, CloseReason> {
        let has_input = tokio::select! {
            biased;
            () = self.connection.confirm_subscriptions() => false,
            ready = self.wire.ready(true, false) => ready.map(|_| true)?,
        };
        if has_input {
            self.write().await?;
            self.read_in_turn().await?;
        }
        Ok(has_input)
    }
}

async fn next_line(monitor: Option<&Monitor>) -> Arc<str> {
    match monitor {
        Some(monitor) => monitor.next().await,
        None => std::future::pending().await,
    }
}

async fn reached(deadline: Option<(Instant, Deadline)>) -> Deadline {
    let Some((at, kind)) = deadline else { return std::future::pending().await };
    sleep_until(at).await;
    kind
}
