//! Per-connection state: options, queued commands, watches, subscriptions and the reply buffer.
//!
//! `driver.rs` handles I/O and ordering. Invariant: `out` holds only complete replies and pushes.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_cluster::Client;
use quorate_data::command::{Reply, Watched};
use quorate_data::resp::{Encoder, Version};
use quorate_net::pubsub::{Delivery, Error as ListenError, Kind, Subscriber};
use tokio::time::Instant;

use super::binding::Binder;
use super::commands::PortCommand;
use super::login::Login;
use super::output::{LARGE_REPLY_BYTES, Output};
use super::registry::ClientHandle;
use super::server::Shared;
use super::subscriptions::Subscriptions;
use super::time_slice::TimeSlice;
use super::tracking::Tracking;
use super::transaction::Transaction;
use crate::node;
use crate::node::traffic::monitor::Monitor;
use crate::server::migration::Proxy;

/// Output size above which further messages stay in the subscriber queue. Leaves room for a typical
/// message below `IDLE_BUFFER_MAX`, so that the buffer is reused between writes.
const PUSH_BUFFER_MAX: usize = 48 * 1024;

pub(super) struct Connection {
    pub(super) shared: Arc<Shared>,
    pub(super) handle: Arc<ClientHandle>,
    /// Replies and pushes on their way to the client.
    pub(super) out: Output,
    pub(super) budget: TimeSlice,
    pub(super) version: Version,
    pub(super) database: u8,
    pub(super) is_authenticated: bool,
    pub(super) login: Login,
    /// The limit `cluster.key_max`, as of when the buffered requests began to run.
    pub(super) key_max: usize,
    pub(super) reply_mode: ReplyMode,
    /// Whether to close the connection once `out` is flushed.
    pub(super) is_closing: bool,
    /// Whether the client has sent `CONFIG GET`, which changes its reply to `SENTINEL MASTERS`.
    pub(super) has_read_config: bool,
    /// Selects the RDB file that SYNC sends.
    pub(super) sync_options: super::commands::SyncOptions,
    pub(super) transaction: Option<Transaction>,
    pub(super) watched: Vec<Watched>,
    pub(super) binder: Binder,
    /// The proxy to Redis, if the node has a bridge.
    pub(super) proxy: Option<Box<Proxy>>,
    pub(super) pubsub: Subscriptions,
    /// Set by MONITOR.
    pub(super) monitor: Option<Monitor>,
    /// Set by CLIENT TRACKING ON.
    pub(super) tracking: Option<Box<Tracking>>,
    /// Whether EXEC's array is being written, which defers pushes. Cleared by the driver.
    pub(super) is_in_exec: bool,
    /// The command being answered, for INFO statistics.
    pub(super) command: &'static str,
    /// Pushes that wait for the end of EXEC's array.
    deferred: BytesMut,
    /// Scratch buffer, kept to reuse its allocation.
    deliveries: Vec<Delivery>,
}

/// The `CLIENT REPLY` setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReplyMode {
    #[default]
    On,
    SkipNext,
    Off,
}

impl Connection {
    pub(super) fn new(shared: Arc<Shared>, handle: Arc<ClientHandle>, client: Client) -> Self {
        let binder = Binder::new(shared.patterns.clone(), client);
        let (login, is_authenticated) = Login::new(&shared);
        let key_max = shared.backend.key_max();
        let output_max = shared.config.output_max.as_u64();
        let proxy = shared.bridge.as_ref().map(|bridge| Box::new(bridge.proxy(output_max)));
        Self {
            shared,
            handle,
            out: Output::default(),
            budget: TimeSlice::default(),
            version: Version::Resp2,
            database: 0,
            is_authenticated,
            login,
            key_max,
            reply_mode: ReplyMode::On,
            is_closing: false,
            has_read_config: false,
            sync_options: super::commands::SyncOptions::default(),
            transaction: None,
            watched: Vec::new(),
            binder,
            proxy,
            pubsub: Subscriptions::default(),
            monitor: None,
            tracking: None,
            is_in_exec: false,
            command: "",
            deferred: BytesMut::new(),
            deliveries: Vec::new(),
        }
    }

    pub(super) const fn reply(&mut self) -> Encoder<'_> {
        self.out.encoder(self.version)
    }

    /// Writes a node reply of `size` bytes. `before` is the size of the enclosing reply so far;
    /// returns the new total. Writes an error instead if the total would exceed `resp.output_max`.
    ///
    /// That also holds for a reply inside `EXEC`. Redis closes the connection instead, which tells
    /// the client nothing.
    pub(super) async fn add_reply(&mut self, reply: Reply, size: usize, before: usize) -> usize {
        let total = before.saturating_add(size);
        if self.exceeds_limit(total) {
            self.refuse_reply(total);
            self.discard(reply, size).await;
            return before;
        }
        if let Reply::Error(error) = &reply {
            self.shared.count_error(self.command, &error.to_string());
        }
        self.out.add(reply, size, self.version);
        total
    }

    /// Runs a port command, limiting its output like [`Connection::add_reply`]. EXEC enforces the
    /// limit itself, and subscription confirmations are exempt.
    pub(super) async fn run(&mut self, row: &PortCommand, words: &[Bytes], before: usize) -> usize {
        self.refresh_user();
        // `EXEC` must always end its transaction, so it checks permissions itself.
        if row.name != "exec"
            && let Some(text) = self.recheck_acl(words, self.is_in_exec)
        {
            Box::pin(self.confirm_subscriptions()).await;
            self.error(&text);
            return before;
        }
        let mark = self.out.mark();
        let start = self.out.len();
        let outer = std::mem::replace(&mut self.command, row.name);
        let began = Instant::now();
        row.run(self, words).await;
        self.shared.traffic.counts.update(row.name, |it| it.add_time(began.elapsed()));
        self.command = outer;
        let total = before.saturating_add(self.out.len().saturating_sub(start));
        if !self.exceeds_limit(total) || row.name == "exec" || row.name.ends_with("subscribe") {
            return total;
        }
        let excess = self.out.split_off(mark);
        self.refuse_reply(total);
        excess.discard(&mut self.budget).await;
        before
    }

    /// Drops an unsent reply, yielding periodically if it is large.
    pub(super) async fn discard(&mut self, reply: Reply, size: usize) {
        if size >= LARGE_REPLY_BYTES {
            let mut out = Output::default();
            out.add(reply, size, self.version);
            out.discard(&mut self.budget).await;
        }
    }

    pub(super) fn exceeds_limit(&self, size: usize) -> bool {
        size as u64 > self.shared.config.output_max.as_u64()
    }

    /// Reports an oversized reply. The command has still run, which matters for writes.
    fn refuse_reply(&mut self, size: usize) {
        let limit = self.shared.config.output_max.as_u64();
        self.error(&format!(
            "ERR reply of {size} bytes exceeds resp.output_max of {limit}; the command was executed"
        ));
    }

    pub(super) fn ok(&mut self) {
        self.reply().ok();
    }

    /// Writes an error; `text` begins with its code word.
    pub(super) fn error(&mut self, text: &str) {
        self.shared.count_error(self.command, text);
        self.reply().error(text);
    }

    pub(super) fn ok_or_error(&mut self, result: Result<(), String>) {
        match result {
            Ok(()) => self.ok(),
            Err(text) => self.error(&text),
        }
    }

    pub(super) fn node_error(&mut self, error: &node::Error) {
        self.error(&error.to_string());
    }

    /// Returns `true` in RESP2 subscriber mode, which allows only a few commands.
    pub(super) fn is_subscriber_only(&self) -> bool {
        self.version == Version::Resp2 && self.pubsub.is_active()
    }

    /// Returns `true` if the next command's reply must be suppressed.
    pub(super) fn begin_command(&mut self) -> bool {
        match self.reply_mode {
            ReplyMode::On => false,
            ReplyMode::SkipNext => {
                self.reply_mode = ReplyMode::On;
                true
            }
            ReplyMode::Off => true,
        }
    }

    /// Writes a message as a push, or keeps it until EXEC's array is complete.
    pub(super) fn push(&mut self, delivery: &Delivery) {
        let mut to = if self.is_in_exec {
            Encoder::new(&mut self.deferred, self.version)
        } else {
            self.out.encoder(self.version)
        };
        self.pubsub.write(delivery, &mut to);
    }

    /// Releases the pushes that were deferred during EXEC.
    pub(super) fn end_exec(&mut self) {
        self.is_in_exec = false;
        let deferred = std::mem::take(&mut self.deferred);
        self.out.add_bytes(deferred);
    }

    /// Writes `first`, then further MONITOR lines while there is space.
    pub(super) fn push_lines(&mut self, first: &str) {
        self.reply().status(first);
        while self.may_push()
            && let Some(line) = self.monitor.as_ref().and_then(Monitor::try_next)
        {
            self.reply().status(&line);
        }
    }

    /// Returns `true` if the output has room for messages. Otherwise they stay in the subscriber
    /// queue, where its limits and overflow policy apply.
    pub(super) fn may_push(&self) -> bool {
        self.out.len() < PUSH_BUFFER_MAX
    }

    /// Writes queued messages while there is space.
    pub(super) fn push_pending(&mut self) -> Result<(), ListenError> {
        self.refresh_user();
        // A message must not come before the confirmation of its subscription.
        if self.login.is_revoked || !self.pubsub.unconfirmed.is_empty() {
            return Ok(());
        }
        let mut deliveries = std::mem::take(&mut self.deliveries);
        while let Some(subscriber) = &self.pubsub.subscriber
            && self.may_push()
        {
            let space = PUSH_BUFFER_MAX.saturating_sub(self.out.len());
            if subscriber.try_receive_many(&mut deliveries, space as u64)? == 0 {
                break;
            }
            if self.out.is_empty() && deliveries.len() > 1 {
                self.out.reserve(PUSH_BUFFER_MAX);
            }
            deliveries.drain(..).for_each(|delivery| self.push(&delivery));
        }
        self.deliveries = deliveries;
        Ok(())
    }

    /// Writes all currently queued messages, but no later arrivals, so the queue's limit bounds the
    /// output. Does not wait for causal delivery.
    pub(super) async fn push_all(&mut self) -> Result<(), ListenError> {
        let Some(subscriber) = &self.pubsub.subscriber else { return Ok(()) };
        subscriber.set_causal(false);
        let mut left = self.pubsub.report().queued;
        while left > 0
            && let Some(subscriber) = &self.pubsub.subscriber
            && let Some(delivery) = subscriber.try_receive()?
        {
            left = left.saturating_sub(u64::from(matches!(delivery, Delivery::Message(_))));
            self.push(&delivery);
            self.budget.spend(1).await;
        }
        self.pubsub.set_options(self.pubsub.options);
        Ok(())
    }

    /// Ends all subscriptions for RESET or QUIT. Writes the messages that were published before,
    /// and returns once `PUBLISH` no longer counts this client.
    pub(super) async fn end_subscriptions(&mut self) -> Result<(), ListenError> {
        if self.pubsub.is_active() {
            self.pubsub.sync_with_gateway().await;
            self.unsubscribe_all().await;
            self.pubsub.sync_with_gateway().await;
        }
        self.push_all().await
    }

    /// Unsubscribes in slices, so that dropping many subscriptions does not stall other clients.
    pub(super) async fn unsubscribe_all(&mut self) {
        let Some(subscriber) = &self.pubsub.subscriber else { return };
        for kind in [Kind::Channel, Kind::Pattern, Kind::Sharded] {
            let names = subscriber.subscriptions(kind);
            for name in &names {
                // No confirmation is sent.
                let _was_subscribed = subscriber.unsubscribe(kind, name);
                self.budget.spend(1).await;
            }
            self.budget.discard(names).await;
        }
    }

    /// Restores the state of a new connection, but keeps pending output.
    pub(super) fn reset(&mut self) {
        self.version = Version::Resp2;
        self.database = 0;
        (self.login, self.is_authenticated) = Login::new(&self.shared);
        self.handle.update(|info| info.user = self.login.name.clone());
        self.reply_mode = ReplyMode::On;
        self.has_read_config = false;
        self.transaction = None;
        self.watched.clear();
        self.binder.bind_to = None;
        self.pubsub = Subscriptions::default();
        self.monitor = None;
        self.tracking = None;
        self.handle.update(|info| info.name.clear());
    }

    /// Publishes the connection's state for CLIENT LIST.
    pub(super) fn update_info(&self) {
        let queued = self.transaction.as_ref().map(Transaction::len);
        let channels = self.pubsub.channels;
        let patterns = self.pubsub.patterns;
        self.handle.update(|info| {
            info.database = self.database;
            info.version = self.version;
            info.channels = channels;
            info.patterns = patterns;
            info.sharded = self.pubsub.sharded;
            info.meter = self.pubsub.subscriber.as_ref().map(Subscriber::meter);
            info.queued = queued;
            info.redirect = self.tracking.as_ref().map(|it| it.options.redirect.unwrap_or(0));
        });
    }
}
