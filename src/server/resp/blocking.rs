//! Blocking commands: waiting for a list element, a stream entry, a reply or the end of a pause.
//!
//! A wait ends on timeout, CLIENT UNBLOCK or disconnect. `pop_delivery.rs` checks that the client
//! received its element. Invariant: while a client is blocked, none of its later commands runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use quorate_cluster::Receipt;
use quorate_data::command::{Command, Error, ListCommand, Operation, Reply, users};
use quorate_net::pubsub::RequestError;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::admit::Route;
use super::driver::{CloseReason, Driver};
use super::transaction::Transaction;
use crate::node::{self, Interrupt};
use crate::server::migration::{RawCommand, RoutePermit};

enum WaitOutcome {
    Node(Result<(Reply, Option<Receipt>), node::Error>),
    /// The raw reply from the bridged Redis.
    Redis(BytesMut),
}

fn refused(text: String) -> WaitOutcome {
    WaitOutcome::Node(Ok((Error::Text(text.into()).into(), None)))
}

impl WaitOutcome {
    fn is_outdated(&self) -> bool {
        matches!(self, Self::Node(Ok((reply, _))) if users::is_outdated(reply))
    }

    fn is_unblocked(&self) -> bool {
        match self {
            Self::Node(Ok((Reply::Error(error), _))) => error.to_string().starts_with("UNBLOCKED"),
            Self::Node(_) => false,
            Self::Redis(reply) => reply.starts_with(b"-UNBLOCKED"),
        }
    }
}

impl Driver {
    /// Blocks until the command is served, times out or is unblocked, then writes the reply.
    pub(super) async fn block(
        &mut self,
        operation: Operation,
        words: Vec<Bytes>,
        verbatim: Option<RawCommand>,
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        self.flush().await?;
        self.confirm_pop()?;
        self.write().await?;
        // A wait interrupted by a bridge switchover restarts on the new side.
        let outcome = loop {
            let permit = self.connection.permit().await;
            if let Some(text) = self.connection.recheck_acl(&words, false) {
                break refused(text);
            }
            self.connection.login.blocked_command = Some(words.clone());
            let version = self.connection.login.version();
            let is_recalled = Arc::new(AtomicBool::new(false));
            let wake_rx = self.connection.handle.begin_wait();
            let for_redis =
                verbatim.as_ref().filter(|_| permit.as_ref().is_some_and(RoutePermit::is_redis));
            // Redis enforces the timeout itself.
            let unblock =
                interrupt(operation.command.timeout().filter(|_| for_redis.is_none()), wake_rx);
            let interrupt = or_recalled(unblock, permit.as_ref(), Arc::clone(&is_recalled));
            let outcome = self.wait(operation.clone(), for_redis, interrupt).await?;
            self.connection.handle.end_wait();
            self.connection.login.blocked_command = None;
            self.refresh_user();
            // On refusal, dropping the receipt puts the popped elements back.
            if let Some(text) = self.connection.recheck_acl(&words, false) {
                break refused(text);
            }
            if outcome.is_outdated() && version != self.connection.login.version() {
                continue;
            }
            if !(is_recalled.load(Ordering::Relaxed) && outcome.is_unblocked()) {
                break outcome;
            }
        };
        match outcome {
            WaitOutcome::Node(Ok((reply, Some(receipt)))) => {
                self.deliver_pop(reply, receipt, is_silent).await?
            }
            WaitOutcome::Node(reply) => {
                self.write_reply(reply.map(|(reply, _)| reply), is_silent).await;
            }
            WaitOutcome::Redis(_) if is_silent => {}
            WaitOutcome::Redis(reply) => {
                self.connection.out.add_bytes(reply);
                self.drain().await?;
            }
        }
        self.check_open()
    }

    async fn wait(
        &mut self,
        operation: Operation,
        for_redis: Option<&RawCommand>,
        interrupt: BoxFuture<'static, Interrupt>,
    ) -> Result<WaitOutcome, CloseReason> {
        if let Some(command) = for_redis
            && let Some(mut proxy) = self.connection.proxy.take()
        {
            let reply = self.pump_until(Box::pin(proxy.wait(command, interrupt))).await;
            self.connection.proxy = Some(proxy);
            return reply.map(WaitOutcome::Redis);
        }
        let backend = Arc::clone(&self.connection.shared.backend);
        let caller = self.connection.login.caller();
        let is_final = operation.command.is_write()
            && !matches!(&operation.command, Command::List(ListCommand::Blocking(it)) if it.is_pop());
        let began = Instant::now();
        let mut wait = backend.wait_for(caller, operation, interrupt);
        let result = self.pump_until(Box::pin(&mut wait)).await;
        if !(is_final && self.is_interrupted(&result)) {
            return result.map(WaitOutcome::Node);
        }
        // The port closes. A pop is put back, but a move or a group's read stays, so its client
        // must learn of it. Only a young one can still be a write on its way to the log.
        let handle = &self.connection.handle;
        handle.closing.set_writing(began.elapsed() < backend.request_timeout());
        handle.unblock(Interrupt::Timeout);
        let outcome = wait.await;
        if matches!(outcome, Ok((Reply::Nil | Reply::NilArray, _))) {
            return Err(CloseReason::Killed);
        }
        Ok(WaitOutcome::Node(outcome))
    }

    pub(super) async fn pump_until<T>(
        &mut self,
        mut wait: BoxFuture<'_, T>,
    ) -> Result<T, CloseReason> {
        loop {
            tokio::select! {
                biased;
                reply = &mut wait => return Ok(reply),
                // A disconnect drops `wait`, which cancels it.
                result = self.pump(true) => result?,
            }
        }
    }

    /// QUORATE.REQUEST channel payload timeout-ms
    ///
    /// Replies with the responder's payload, or an error with the code `NORESPONDERS`, `GONE`,
    /// `DECLINED`, `TIMEOUT`, `BUSY` or `ERR`. A timeout of 0 waits forever.
    pub(super) async fn send_request(
        &mut self,
        words: &[Bytes],
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        self.flush().await?;
        self.await_sync().await?;
        let [_, channel, payload, time, ..] = words else { return Ok(()) };
        let Some(time) = std::str::from_utf8(time).ok().and_then(|time| time.parse().ok()) else {
            let text = "ERR timeout is not an integer or out of range".to_owned();
            self.write_outcome(Err(text), is_silent).await;
            return Ok(());
        };
        let time = if time == 0 { Duration::MAX } else { Duration::from_millis(time) };
        self.write().await?;
        let wake_rx = self.connection.handle.begin_wait();
        let backend = Arc::clone(&self.connection.shared.backend);
        let mut request = backend.request(channel.clone(), payload.clone(), time);
        let mut unblocked = Box::pin(interrupt(None, wake_rx));
        let reply = loop {
            tokio::select! {
                biased;
                reply = &mut request => break reply.map(Reply::Bulk).map_err(|e| request_error_text(&e)),
                reason = &mut unblocked => break match reason {
                    Interrupt::Timeout => Ok(Reply::Nil),
                    Interrupt::Error => {
                        Err("UNBLOCKED client unblocked via CLIENT UNBLOCK".to_owned())
                    }
                },
                // A disconnect drops the request.
                result = self.pump(true) => result?,
            }
        };
        self.connection.handle.end_wait();
        self.write_outcome(reply, is_silent).await;
        Ok(())
    }

    async fn write_outcome(&mut self, outcome: Result<Reply, String>, is_silent: bool) {
        match outcome {
            Ok(reply) => {
                self.write_reply(Ok(reply), is_silent).await;
            }
            Err(text) if !is_silent => self.connection.error(&text),
            Err(_) => {}
        }
    }

    /// Waits while CLIENT PAUSE blocks the command. Earlier commands are flushed first.
    pub(super) async fn await_pause(&mut self, route: Route) -> Result<(), CloseReason> {
        let writes = match route {
            Route::Keyspace(spec) => {
                spec.has("write") || matches!(spec.name, "eval" | "evalsha" | "fcall")
            }
            Route::Port(row) => match row.name {
                // Otherwise no client could end the pause.
                "client|pause" | "client|unpause" => return Ok(()),
                "exec" => self.connection.transaction.as_ref().is_some_and(Transaction::writes),
                name => matches!(name, "publish" | "spublish"),
            },
        };
        let shared = Arc::clone(&self.connection.shared);
        while shared.pause.deadline(writes).is_some() {
            self.flush().await?;
            // Subscribe before checking again, so that an UNPAUSE in between is not missed.
            let mut changes = shared.pause.subscribe();
            let Some(until) = shared.pause.deadline(writes) else { break };
            tokio::select! {
                biased;
                // The sender lives as long as the port.
                _changed = changes.changed() => {}
                () = sleep_until(until) => {}
                result = self.pump(true) => result?,
            }
        }
        Ok(())
    }
}

fn request_error_text(error: &RequestError) -> String {
    let code = match error {
        RequestError::NoResponders => "NORESPONDERS",
        RequestError::Gone { .. } => "GONE",
        RequestError::Declined => "DECLINED",
        RequestError::Timeout { .. } => "TIMEOUT",
        RequestError::Busy { .. } => "BUSY",
        RequestError::TooMany { .. }
        | RequestError::LinkFull { .. }
        | RequestError::TooLarge { .. }
        | RequestError::NameTooLong { .. }
        | RequestError::ReplyTooLarge { .. }
        | RequestError::Closed { .. } => "ERR",
    };
    format!("{code} {error}")
}

pub(super) async fn interrupt(
    timeout: Option<Duration>,
    wake_rx: oneshot::Receiver<Interrupt>,
) -> Interrupt {
    tokio::select! {
        () = quorate_base::time::after(timeout) => Interrupt::Timeout,
        Ok(reason) = wake_rx => reason,
        else => std::future::pending().await,
    }
}

/// Extends `unblock` to also fire, and set `is_recalled`, when the bridge pauses clients to switch
/// between Redis and the cluster.
pub(super) fn or_recalled(
    unblock: impl Future<Output = Interrupt> + Send + 'static,
    permit: Option<&RoutePermit>,
    is_recalled: Arc<AtomicBool>,
) -> BoxFuture<'static, Interrupt> {
    let Some(recalled) = permit.map(RoutePermit::recalled) else { return Box::pin(unblock) };
    Box::pin(async move {
        tokio::select! {
            reason = unblock => reason,
            () = recalled => {
                is_recalled.store(true, Ordering::Relaxed);
                Interrupt::Error
            }
        }
    })
}
