//! The loop of one connection: read, decode, run in order, reply, wait.
//!
//! Invariants: replies are in request order; a push comes between replies, after those of earlier
//! requests; back pressure bounds each client's output.
//!
//! ```text
//! bytes → requests → [keyspace commands: one batch] → node → replies → bytes
//!                    [port commands: alone, after the batch before them]
//! subscriber → pushes ────────────────────────────────────────↑
//! ```

use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::task;
use quorate_cluster::KnownUsers;
use quorate_data::command::key::key_before_payload;
use quorate_data::command::table::Spec;
use quorate_data::command::{Command, Error, Operation, Reply, Request};
use quorate_data::resp::ProtocolError;
use quorate_net::pubsub::{Draft, Error as ListenError, Kind};
use tokio::sync::watch;
use tokio::time::Instant;

use super::admit::Route;
use super::backlog::Backlog;
use super::batch::{BulkReadLimit, CommandBatch, ReceiverCounts, ReplySlot, ReplySource};
use super::commands::{Handler, PortCommand};
use super::connection::{Connection, ReplyMode};
use super::pop_delivery::PendingPop;
use super::publishing::Uncounted;
use super::recheck::RawRequest;
use super::transaction::QueuedCommand;
use super::wire::Wire;
use super::{reply, restore};
use crate::node;
use crate::node::traffic::slow_log::CommandExcerpt;
use crate::server::migration::RawCommand;

/// Pending output above which the client's requests wait.
pub(super) const OUTPUT_HIGH_WATER: usize = 1024 * 1024;

/// Number of request words charged to the time slice as one unit of work.
const WORDS_PER_UNIT: usize = 8;

/// Requests with at least this many words are parsed on a blocking thread.
const OFFLOAD_WORDS_MIN: usize = 8 * 1024;

/// Target number of subscriber deliveries per chunk of published messages.
const DELIVERIES_PER_CHUNK: usize = 16 * 1024;

/// A pipeline publishes once it has so many messages, which take about one time slice to read.
const PUBLISH_AHEAD_LEN: usize = 256;

/// Maximum number of socket reads while subscriptions await their confirmation, or messages their
/// counts. Bounded, because the connection attends to nothing else meanwhile.
const READS_AHEAD_MAX: usize = 64;

#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("the client went away")]
    Disconnected,
    #[error("the client went away without having read everything")]
    Reset,
    #[error("the client quit")]
    Quit,
    #[error("ended by CLIENT KILL or by the server's end")]
    Killed,
    #[error("its user was removed, or may no longer get what it listened to")]
    Revoked,
    #[error("it caches, and waited for a command while the node had lost the leader")]
    LeaderLost,
    #[error("silent for longer than resp.timeout_idle of {0:?}")]
    Idle(Duration),
    #[error("read no reply for longer than resp.timeout_write of {0:?}")]
    Stalled(Duration),
    #[error("sent more than resp.backlog_max without reading a reply")]
    PipelineExceeded,
    #[error("{0}: see resp.output_pubsub_hard_max and resp.output_pubsub_soft_max")]
    Backlog(ListenError),
    #[error(transparent)]
    Listen(ListenError),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Io(io::Error),
}

impl From<ListenError> for CloseReason {
    fn from(error: ListenError) -> Self {
        let is_overflow = matches!(error, ListenError::Overflow { .. });
        if is_overflow { Self::Backlog(error) } else { Self::Listen(error) }
    }
}

/// Drives the I/O and command execution of one connection.
pub(super) struct Driver {
    pub(super) wire: Wire,
    pub(super) backlog: Backlog,
    pub(super) connection: Connection,
    pub(super) batch: CommandBatch,
    pub(super) uncounted: Uncounted,
    bulk_limit: BulkReadLimit,
    pub(super) last_command: &'static str,
    /// Set once the node has synced with its cluster, so that `await_sync` waits only once.
    is_in_sync: bool,
    /// Receiver count of the last published message; initially an estimate.
    fan_out: usize,
    /// The first command of the batch, for SLOWLOG.
    pub(super) first_command: CommandExcerpt,
    /// The last blocking pop, until its delivery is confirmed.
    pub(super) pending_pop: Option<PendingPop>,
    /// Tells whether the users have changed. [`wake_on_changes`] does the waiting.
    pub(super) users: watch::Receiver<KnownUsers>,
}

impl Driver {
    pub(super) fn new(mut wire: Wire, connection: Connection) -> Self {
        wire.set_authenticated(connection.is_authenticated);
        let mut users = connection.shared.backend.users();
        // The users may have changed since `connection` read them.
        users.mark_changed();
        Self {
            wire,
            backlog: Backlog::default(),
            users,
            connection,
            batch: CommandBatch::default(),
            uncounted: Uncounted::default(),
            bulk_limit: BulkReadLimit::default(),
            last_command: "NULL",
            is_in_sync: false,
            fan_out: 256,
            first_command: CommandExcerpt::default(),
            pending_pop: None,
        }
    }

    /// Serves the client until the connection ends. Returns the socket still open, so that the
    /// client sees it close only after all cleanup is done.
    pub(super) async fn run(mut self) -> (CloseReason, Wire) {
        let handle = std::sync::Arc::clone(&self.connection.handle);
        let reason = tokio::select! {
            biased;
            // First, so that the driver sees each change that this has consumed.
            never = task::when_woken(wake_on_changes(self.users.clone())) => match never {},
            Err(reason) = self.serve() => reason,
            () = task::when_woken(handle.closing.overdue()) => CloseReason::Killed,
        };
        let reason = self.answer_last(reason).await;
        self.connection.unsubscribe_all().await;
        let out = std::mem::take(&mut self.connection.out);
        out.discard(&mut self.connection.budget).await;
        let wire = self.finish(&reason).await;
        (reason, wire)
    }

    async fn serve(&mut self) -> Result<!, CloseReason> {
        loop {
            match self.connection.tracking.as_ref().map(|it| it.inbox()) {
                Some(inbox) => Box::pin(self.process_tracked(inbox)).await?,
                None => self.process().await?,
            }
            self.write().await?;
            self.connection.redirect_invalidations();
            // A subscriber's output has limits of its own.
            if !self.connection.pubsub.is_active() {
                self.apply_back_pressure().await?;
            }
            if self.backlog.is_empty() {
                self.pump(false).await?;
            }
        }
    }

    /// Runs all buffered requests. Pending messages are written first, because a client may treat
    /// any reply as proof that it has every message published before its request.
    pub(super) async fn process(&mut self) -> Result<(), CloseReason> {
        self.push_pending()?;
        self.connection.key_max = self.connection.shared.backend.key_max();
        let mut reads_ahead = 0;
        loop {
            match self.next_request() {
                Ok(Some(words)) => {
                    self.connection.budget.spend(words.len().div_ceil(WORDS_PER_UNIT)).await;
                    self.dispatch(words).await?;
                    if self.connection.tracking.as_ref().is_some_and(|it| it.has_untracked()) {
                        Box::pin(self.invalidate_untracked()).await?;
                    }
                }
                Ok(None) if self.is_refusing() => return Box::pin(self.refuse_rest()).await,
                Ok(None) if reads_ahead < READS_AHEAD_MAX && self.is_subscribing() => {
                    reads_ahead += 1;
                    if !Box::pin(self.read_while_subscribing()).await? {
                        return self.push_pending();
                    }
                }
                Ok(None) if reads_ahead < READS_AHEAD_MAX && self.is_publishing() => {
                    reads_ahead += 1;
                    self.read_while_publishing().await?;
                }
                Ok(None) => return self.flush().await,
                Err(error) => return self.refuse(error).await,
            }
            if self.connection.is_closing {
                return self.close(CloseReason::Quit).await;
            }
        }
    }

    /// Returns `true` if the only replies that are due are confirmations of subscriptions.
    fn is_subscribing(&self) -> bool {
        let count = self.connection.pubsub.unconfirmed.len();
        (1..self.connection.shared.config.pipeline_requests_max).contains(&count)
            && self.batch.is_empty()
    }

    async fn refuse(&mut self, error: ProtocolError) -> Result<(), CloseReason> {
        self.flush().await?;
        if error.is_silent() {
            return Err(error.into());
        }
        self.connection.command = "";
        self.connection.error(&error.to_string());
        if !self.backlog.is_empty() {
            Box::pin(self.end_pipeline()).await?;
        }
        self.close(error.into()).await
    }

    async fn close(&mut self, reason: CloseReason) -> Result<(), CloseReason> {
        self.flush().await?;
        self.drain().await?;
        Err(reason)
    }

    async fn dispatch(&mut self, words: Vec<Bytes>) -> Result<(), CloseReason> {
        self.confirm_by_request()?;
        if self.uncounted.holds_up(&words) {
            Box::pin(self.finish_publishing()).await?;
        }
        self.refresh_user();
        if self.must_await_users(&words) {
            Box::pin(self.await_users(&words)).await?;
        }
        if self.connection.login.is_revoked {
            return Ok(());
        }
        let connection = &mut self.connection;
        let is_silent = connection.begin_command();
        let route = match connection.admit(&words) {
            Ok(route) => route,
            Err(text) => {
                self.count_rejected(&words);
                self.connection.budget.discard(words).await;
                return self.queue_reply(ReplySource::Error(text), is_silent).await;
            }
        };
        let version = self.connection.login.version();
        self.count_call(route.name());
        if self.connection.shared.pause.deadline(true).is_some() {
            Box::pin(self.await_pause(route)).await?;
        }
        self.feed_monitors(&words);
        if self.connection.tracking.is_some() {
            Box::pin(self.record_reads(route, &words)).await?;
        }
        let connection = &mut self.connection;
        let is_queued = connection.should_queue(route);
        if connection.proxy.is_some()
            && !is_queued
            && Box::pin(self.forward(route.name(), &words, is_silent)).await?
        {
            return Ok(());
        }
        let bytes = words.iter().map(Bytes::len).fold(0, usize::saturating_add);
        match route {
            Route::Keyspace(spec) => {
                self.dispatch_keyspace(spec, RawRequest { words, version }, bytes, is_silent).await
            }
            Route::Port(row) if is_queued => {
                self.connection.keep_if_queued(RawRequest { words: words.clone(), version });
                self.queue(QueuedCommand::Port(row, words), bytes, is_silent).await
            }
            Route::Port(PortCommand { run: Handler::Publish(kind), .. }) => {
                self.publish(*kind, words, is_silent).await
            }
            Route::Port(PortCommand { run: Handler::Request, .. }) => {
                self.send_request(&words, is_silent).await
            }
            Route::Port(PortCommand { name: "wait", .. }) => {
                Box::pin(self.await_copies(&words, is_silent)).await
            }
            Route::Port(row) if self.connection.expects_rdb(row) => {
                Box::pin(self.send_file()).await
            }
            Route::Port(row) => {
                self.run_in_port(row, &words, is_silent).await?;
                self.connection.budget.discard(words).await;
                Ok(())
            }
        }
    }

    async fn dispatch_keyspace(
        &mut self,
        spec: &'static Spec,
        RawRequest { words, version }: RawRequest,
        bytes: usize,
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        let is_queued = self.connection.should_queue(Route::Keyspace(spec));
        if self.batch.requests.is_empty() && !is_queued {
            self.first_command = CommandExcerpt::of(&words);
        }
        let verbatim = self.connection.verbatim(&words);
        let key = key_before_payload(&words);
        let (parsed, words) = parse_owned(spec, words).await;
        let admitted = self.connection.keep_if_queued(RawRequest { words, version });
        if let (Some(key), Err(error)) = (key, &parsed) {
            return self
                .refuse_restore(key, error.clone(), (admitted, verbatim), bytes, is_silent)
                .await;
        }
        if is_queued {
            let queued = parsed
                .map_or_else(QueuedCommand::Refused, |it| QueuedCommand::Command(it, verbatim));
            return self.queue(queued, bytes, is_silent).await;
        }
        self.add_to_batch(spec.name, parsed, (admitted, verbatim), bytes, is_silent).await
    }

    async fn queue(
        &mut self,
        queued: QueuedCommand,
        bytes: usize,
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        let queued = self.connection.queue(queued, bytes);
        self.queue_reply(
            queued.map_or_else(ReplySource::Error, |()| ReplySource::Queued),
            is_silent,
        )
        .await
    }

    async fn refuse_restore(
        &mut self,
        key: Bytes,
        error: Error,
        (admitted, verbatim): (RawRequest, Option<RawCommand>),
        bytes: usize,
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        if self.connection.transaction.is_some() {
            return self
                .queue(QueuedCommand::Restore(key, error, verbatim), bytes, is_silent)
                .await;
        }
        let probe = Operation::new(self.connection.database, restore::probe(key));
        self.batch.verbatim.extend(verbatim);
        self.batch.admitted.push(admitted);
        self.batch.push_restore(probe, error, bytes, is_silent);
        self.flush_if_full().await
    }

    async fn add_to_batch(
        &mut self,
        name: &str,
        parsed: Result<Command, Error>,
        (admitted, verbatim): (RawRequest, Option<RawCommand>),
        bytes: usize,
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        let database = self.connection.database;
        let parsed = parsed.and_then(|command| self.connection.binder.operation(database, command));
        let operation = match parsed {
            Ok(operation) => operation,
            Err(error) => {
                return self.queue_reply(ReplySource::Error(error.to_string()), is_silent).await;
            }
        };
        // A script's messages take a different path and must not overtake earlier ones.
        if !self.batch.drafts.is_empty() && matches!(operation.command, Command::Script(_)) {
            self.flush().await?;
        }
        if operation.command.is_blocking() {
            return Box::pin(self.block(operation, admitted.words, verbatim, is_silent)).await;
        }
        self.batch.verbatim.extend(verbatim);
        self.batch.reserve_requests();
        self.batch.admitted.push(admitted);
        self.batch.push_operation(name, operation, bytes, is_silent);
        self.flush_if_full().await
    }

    async fn queue_reply(
        &mut self,
        source: ReplySource,
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        if !self.uncounted.is_empty() {
            Box::pin(self.finish_publishing()).await?;
        }
        self.batch.push(source, is_silent);
        self.flush_if_full().await
    }

    /// Waits until messages flow to and from every node, so that a subscription misses none.
    pub(super) async fn await_sync(&mut self) -> Result<(), CloseReason> {
        if !self.is_in_sync {
            self.flush().await?;
            self.connection.shared.backend.ready().await;
            self.is_in_sync = true;
        }
        Ok(())
    }

    async fn publish(
        &mut self,
        kind: Kind,
        mut words: Vec<Bytes>,
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        // A subscriber that gets the message must see what was written before it.
        if !self.batch.requests.is_empty() {
            self.flush().await?;
        }
        self.await_sync().await?;
        if self.connection.shared.is_parallel && self.batch.drafts.is_empty() {
            self.wire.ticket_holder.wait().await;
        }
        let [_, channel, payload, ..] = &mut words[..] else { return Ok(()) };
        let draft =
            Draft { kind, channel: std::mem::take(channel), payload: std::mem::take(payload) };
        self.batch.push_draft(draft, is_silent);
        if self.batch.drafts.len() >= PUBLISH_AHEAD_LEN && self.is_publishing() {
            Box::pin(self.publish_ahead()).await;
        }
        self.flush_if_full().await
    }

    async fn run_in_port(
        &mut self,
        row: &'static PortCommand,
        words: &[Bytes],
        is_silent: bool,
    ) -> Result<(), CloseReason> {
        let subscribes = matches!(row.name, "subscribe" | "psubscribe" | "ssubscribe");
        if !(subscribes && self.is_subscribing()) {
            self.flush().await?;
        }
        if subscribes || row.name == "exec" {
            self.await_sync().await?;
        }
        let connection = &mut self.connection;
        connection.handle.update(|info| info.last_command = row.name);
        if matches!(row.name, "quit" | "reset") {
            connection.end_subscriptions().await?;
        }
        self.check_open()?;
        let connection = &mut self.connection;
        let mark = connection.out.mark();
        let is_write = matches!(row.name, "exec" | "acl|setuser" | "acl|deluser" | "config|set");
        connection.handle.closing.set_writing(is_write);
        connection.run(row, words, 0).await;
        // CLIENT REPLY ON gets a reply even if replies were off; CLIENT REPLY OFF does not.
        // Subscription confirmations, like messages, are always sent.
        let enables_replies = row.name == "client|reply" && connection.reply_mode == ReplyMode::On;
        let is_quiet = (is_silent && !enables_replies) || connection.reply_mode != ReplyMode::On;
        if is_quiet && !row.name.ends_with("subscribe") {
            let suppressed = connection.out.split_off(mark);
            suppressed.discard(&mut connection.budget).await;
        }
        connection.handle.closing.set_writing(false);
        connection.end_exec();
        connection.update_info();
        self.wire.set_authenticated(connection.is_authenticated);
        self.apply_back_pressure().await?;
        self.push_pending()
    }

    async fn flush_if_full(&mut self) -> Result<(), CloseReason> {
        let config = &self.connection.shared.config;
        let bytes_max = usize::try_from(config.pipeline_bytes_max.as_u64()).unwrap_or(usize::MAX);
        if self.batch.is_full(config.pipeline_requests_max, bytes_max, &self.bulk_limit) {
            self.flush().await?;
        }
        Ok(())
    }

    pub(super) async fn publish_all(&mut self, drafts: Vec<Draft>) -> ReceiverCounts {
        let mut runs = Vec::new();
        for chunk in drafts.chunks((DELIVERIES_PER_CHUNK / self.fan_out).max(1)) {
            runs.extend(self.connection.shared.backend.publish_all(chunk));
            self.connection.budget.spend(chunk.len().saturating_mul(self.fan_out) / 16).await;
        }
        ReceiverCounts::new(runs)
    }

    /// Writes the replies that are due, then executes the pending batch and writes its replies.
    pub(super) async fn flush(&mut self) -> Result<(), CloseReason> {
        if !self.uncounted.is_empty() {
            Box::pin(self.finish_publishing()).await?;
        }
        if !self.connection.pubsub.unconfirmed.is_empty() {
            Box::pin(self.connection.confirm_subscriptions()).await;
            self.push_pending()?;
        }
        self.check_open()?;
        if self.batch.is_empty() {
            return Ok(());
        }
        let has_bulk_reads = self.batch.has_bulk_reads();
        let mut size = 0usize;
        let CommandBatch { drafts, requests, admitted, verbatim, slots, command: latest, .. } =
            self.batch.take();
        let is_write = !drafts.is_empty() || requests.iter().any(Request::is_write);
        self.connection.handle.closing.set_writing(is_write);
        let mut per_request = Duration::ZERO;
        let mut counts = self.publish_all(drafts).await;
        let mut replies = Vec::new().into_iter();
        let mut redis_replies = Vec::new().into_iter();
        if !requests.is_empty() {
            let began = Instant::now();
            let more = requests.len().saturating_sub(1);
            let permit = self.connection.permit().await;
            if let Some(redis) = self.connection.redis(permit.as_ref()) {
                redis_replies = Box::pin(redis.execute(&verbatim)).await.into_iter();
            } else {
                replies = self.connection.execute_admitted(requests, admitted).await.into_iter();
            }
            per_request = self.record_duration(began.elapsed(), more);
        }
        for ReplySlot { source, is_silent, command } in slots {
            self.begin_reply(command, &source, per_request);
            match source {
                ReplySource::Node | ReplySource::Restore(_)
                    if let Some(reply) = redis_replies.next() =>
                {
                    size = size.saturating_add(reply.len());
                    if !is_silent {
                        self.connection.out.add_bytes(reply);
                    }
                }
                ReplySource::Node => {
                    let reply = replies.next().unwrap_or(Err(node::Error::Stopped));
                    size = size.saturating_add(self.write_reply(reply, is_silent).await);
                }
                ReplySource::Restore(error) => {
                    let exists = replies.next().unwrap_or(Err(node::Error::Stopped));
                    let reply = exists.map(|it| restore::refusal(&it, error));
                    self.write_reply(reply, is_silent).await;
                }
                ReplySource::Published => self.write_receiver_count(counts.next().await, is_silent),
                ReplySource::Error(text) if !is_silent => self.connection.error(&text),
                ReplySource::Queued if !is_silent => self.connection.reply().status("QUEUED"),
                ReplySource::Error(_) | ReplySource::Queued => {}
            }
            let waited = self.apply_back_pressure().await;
            self.unless_interrupted(waited)?;
        }
        self.connection.handle.closing.set_writing(false);
        (self.batch.command, self.connection.command) = (latest, latest);
        if has_bulk_reads {
            self.bulk_limit.adjust(size);
        }
        self.check_open()?;
        self.push_pending()
    }

    /// Writes the reply to a `PUBLISH`, and remembers how many subscribers it has reached.
    pub(super) fn write_receiver_count(
        &mut self,
        count: Result<u64, impl std::fmt::Display>,
        is_silent: bool,
    ) {
        match count {
            Ok(count) => {
                self.fan_out = usize::try_from(count).unwrap_or(usize::MAX).max(1);
                if !is_silent {
                    self.connection.reply().unsigned(count);
                }
            }
            Err(error) if !is_silent => self.connection.error(&format!("ERR {error}")),
            Err(_) => {}
        }
    }

    /// Writes the node's reply unless `is_silent`, and returns its size.
    pub(super) async fn write_reply(
        &mut self,
        reply: Result<Reply, node::Error>,
        is_silent: bool,
    ) -> usize {
        let connection = &mut self.connection;
        match reply {
            Ok(reply) => {
                let size = reply::size(&reply, &mut connection.budget).await;
                if is_silent {
                    connection.discard(reply, size).await;
                } else {
                    connection.add_reply(reply, size, 0).await;
                }
                return size;
            }
            Err(_) if is_silent => {}
            Err(error) => connection.node_error(&error),
        }
        0
    }

    /// Writes pending invalidations and messages. Call only between replies.
    pub(super) fn push_pending(&mut self) -> Result<(), CloseReason> {
        self.push_invalidations()?;
        Ok(self.connection.push_pending()?)
    }
}

/// Wakes the task at each change of the users. One wait for the whole connection is cheaper than a
/// new one between any two requests.
async fn wake_on_changes(mut users: watch::Receiver<KnownUsers>) -> ! {
    while users.changed().await.is_ok() {}
    std::future::pending().await
}

/// Parses a command, on a blocking thread if it is very long. Also returns `words`.
async fn parse_owned(
    spec: &'static Spec,
    words: Vec<Bytes>,
) -> (Result<Command, Error>, Vec<Bytes>) {
    if words.len() < OFFLOAD_WORDS_MIN {
        return (spec.parse_request(&words), words);
    }
    let parsed = task::spawn_blocking(move || (spec.parse_request(&words), words)).await;
    parsed.unwrap_or_else(|_| (Err(Error::text("ERR the server is stopping")), Vec::new()))
}
