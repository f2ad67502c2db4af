//! The loop of one connection: read, decode, run in order, reply, wait.
//!
//! Owns the order and the back pressure. Invariants: replies come in the order of the requests; a
//! push comes between replies, after those of earlier requests; the output for a client is bounded.
//!
//! ```text
//! bytes → requests → [keyspace commands: one batch] → node → replies → bytes
//!                    [port commands: alone, after the batch before them]
//! subscriber → pushes ────────────────────────────────────────↑
//! ```

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use super::admit::{Route, parse};
use super::batch::{Answer, CommandBatch, Gathering, Published, Slot};
use super::commands::{Row, Run};
use super::connection::{Connection, Silence};
use super::handed::Handed;
use super::recheck::Admitted;
use super::slow_log::First;
use super::transaction::Queued;
use super::wire::Wire;
use super::{reply, restore};
use crate::bridge::Verbatim;
use crate::command::key::key_before_payload;
use crate::command::table::Spec;
use crate::command::{Command, Error, Operation, Reply};
use crate::consensus::KnownUsers;
use crate::node;
use crate::pubsub::{Draft, Error as ListenError, Kind};
use crate::resp::ProtocolError;

/// From how many waiting bytes on a client is not read from until it has taken some.
pub(super) const OUTPUT_HIGH: usize = 1024 * 1024;

/// How many words of a request count as one unit of work.
const WORDS: usize = 8;

/// From how many words on a request is made a command beside the tasks that serve others.
const WORDS_APART: usize = 8 * 1024;

/// How many messages are put into the queues of subscribers at once.
const DELIVERIES: usize = 16 * 1024;

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum End {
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
    CutOff,
    #[error("silent for longer than resp.timeout_idle of {0:?}")]
    Idle(Duration),
    #[error("read no reply for longer than resp.timeout_write of {0:?}")]
    Stalled(Duration),
    #[error("{0}: see resp.output_pubsub_hard_max and resp.output_pubsub_soft_max")]
    Backlog(ListenError),
    #[error(transparent)]
    Listen(ListenError),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Io(io::Error),
}

impl From<ListenError> for End {
    fn from(error: ListenError) -> Self {
        let is_overflow = matches!(error, ListenError::Overflow { .. });
        if is_overflow { Self::Backlog(error) } else { Self::Listen(error) }
    }
}

/// One connection at work.
pub(super) struct Driver {
    pub(super) wire: Wire,
    pub(super) connection: Connection,
    pub(super) batch: CommandBatch,
    gathering: Gathering,
    pub(super) last_command: &'static str,
    /// Whether the node has been in sync with its cluster.
    is_in_sync: bool,
    /// How many got the last message that it published; a guess before the first.
    reach: usize,
    /// The first command that waits for the node.
    pub(super) first: First,
    /// What the client took off a list last and has not confirmed.
    pub(super) handed: Option<Handed>,
    /// Wakes it when the users change.
    pub(super) users: watch::Receiver<KnownUsers>,
}

impl Driver {
    pub(super) fn new(mut wire: Wire, connection: Connection) -> Self {
        wire.set_authenticated(connection.is_authenticated);
        let mut users = connection.shared.backend.users();
        // They may have changed since the connection looked.
        users.mark_changed();
        Self {
            wire,
            users,
            connection,
            batch: CommandBatch::default(),
            gathering: Gathering::default(),
            last_command: "NULL",
            is_in_sync: false,
            reach: 256,
            first: First::default(),
            handed: None,
        }
    }

    /// Serves the client until the connection ends. Gives its socket back: who sees it closed may rely on the end of all that the
    /// connection had.
    pub(super) async fn run(mut self) -> (End, Wire) {
        let end = loop {
            if let Err(end) = self.serve().await {
                break end;
            }
        };
        self.connection.unlisten().await;
        let out = std::mem::take(&mut self.connection.out);
        out.discard(&mut self.connection.turn).await;
        let wire = self.part(&end).await;
        (end, wire)
    }

    async fn serve(&mut self) -> Result<(), End> {
        match self.connection.tracking.as_ref().map(|it| it.inbox()) {
            Some(inbox) => Box::pin(self.process_tracked(inbox)).await?,
            None => self.process().await?,
        }
        self.write().await?;
        self.connection.redirect_invalidations();
        self.pump(false).await
    }

    /// Runs all requests that are here. Messages that came before them are written first: a client may take any reply as the sign
    /// that it has all that was published before its request.
    pub(super) async fn process(&mut self) -> Result<(), End> {
        self.push_waiting()?;
        loop {
            match self.wire.decode() {
                Ok(Some(words)) => {
                    self.connection.turn.spend(words.len().div_ceil(WORDS)).await;
                    self.take(words).await?;
                    if self.connection.tracking.as_ref().is_some_and(|it| it.has_untracked()) {
                        Box::pin(self.invalidate_untracked()).await?;
                    }
                }
                Ok(None) => return self.flush().await,
                Err(error) => return self.refuse(error).await,
            }
            if self.connection.is_closing {
                return self.close(End::Quit).await;
            }
        }
    }

    async fn refuse(&mut self, error: ProtocolError) -> Result<(), End> {
        self.flush().await?;
        if error.is_silent() {
            return Err(error.into());
        }
        self.connection.command = "";
        self.connection.error(&error.to_string());
        self.close(error.into()).await
    }

    /// Lets the client have what waits for it, and ends.
    async fn close(&mut self, end: End) -> Result<(), End> {
        self.flush().await?;
        self.drain().await?;
        Err(end)
    }

    async fn take(&mut self, words: Vec<Bytes>) -> Result<(), End> {
        self.confirm_by_request()?;
        self.follow_users();
        if self.awaits_users(&words) {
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
                self.connection.turn.discard(words).await;
                return self.answer(Answer::Error(text), is_silent).await;
            }
        };
        let version = self.connection.login.version();
        self.count_call(route.name());
        if self.connection.shared.pause.holds(true).is_some() {
            Box::pin(self.await_pause(route)).await?;
        }
        self.show(route, &words);
        if self.connection.tracking.is_some() {
            Box::pin(self.note_reads(route, &words)).await?;
        }
        let connection = &mut self.connection;
        let is_queued = connection.queues(route);
        if connection.proxy.is_some()
            && !is_queued
            && Box::pin(self.forward(route.name(), &words, is_silent)).await?
        {
            return Ok(());
        }
        let bytes = words.iter().map(Bytes::len).fold(0, usize::saturating_add);
        match route {
            Route::Keyspace(spec) => {
                self.take_command(spec, Admitted { words, version }, bytes, is_silent).await
            }
            Route::Port(row) if is_queued => {
                self.connection.keep_if_queued(Admitted { words: words.clone(), version });
                self.queue(Queued::Port(row, words), bytes, is_silent).await
            }
            Route::Port(Row { run: Run::Publish(kind), .. }) => {
                self.publish(*kind, words, is_silent).await
            }
            Route::Port(Row { run: Run::Request, .. }) => self.ask(&words, is_silent).await,
            Route::Port(Row { name: "wait", .. }) => {
                Box::pin(self.await_copies(&words, is_silent)).await
            }
            Route::Port(row) if self.connection.takes_file(row) => Box::pin(self.send_file()).await,
            Route::Port(row) => {
                self.run_in_port(row, &words, is_silent).await?;
                self.connection.turn.discard(words).await;
                Ok(())
            }
        }
    }

    async fn take_command(
        &mut self,
        spec: &'static Spec,
        Admitted { words, version }: Admitted,
        bytes: usize,
        is_silent: bool,
    ) -> Result<(), End> {
        let is_queued = self.connection.queues(Route::Keyspace(spec));
        if self.batch.requests.is_empty() && !is_queued {
            self.first.keep(&words);
        }
        let verbatim = self.connection.verbatim(&words);
        let (key, (made, words)) = (key_before_payload(&words), command(spec, words).await);
        let admitted = self.connection.keep_if_queued(Admitted { words, version });
        if let (Some(key), Err(mistake)) = (key, &made) {
            return self
                .refuse_restore(key, mistake.clone(), (admitted, verbatim), bytes, is_silent)
                .await;
        }
        if is_queued {
            let queued = made.map_or_else(Queued::Refused, |it| Queued::Command(it, verbatim));
            return self.queue(queued, bytes, is_silent).await;
        }
        self.take_for_node(spec.name, made, (admitted, verbatim), bytes, is_silent).await
    }

    async fn queue(&mut self, queued: Queued, bytes: usize, is_silent: bool) -> Result<(), End> {
        let queued = self.connection.queue(queued, bytes);
        self.answer(queued.map_or_else(Answer::Error, |()| Answer::Queued), is_silent).await
    }

    async fn refuse_restore(
        &mut self,
        key: Bytes,
        mistake: Error,
        (admitted, verbatim): (Admitted, Option<Verbatim>),
        bytes: usize,
        is_silent: bool,
    ) -> Result<(), End> {
        if self.connection.transaction.is_some() {
            return self.queue(Queued::Restore(key, mistake, verbatim), bytes, is_silent).await;
        }
        let question = Operation::new(self.connection.database, restore::question(key));
        self.batch.verbatim.extend(verbatim);
        self.batch.admitted.push(admitted);
        self.batch.push_restore(question, mistake, bytes, is_silent);
        self.flush_if_full().await
    }

    async fn take_for_node(
        &mut self,
        name: &str,
        made: Result<Command, Error>,
        (admitted, verbatim): (Admitted, Option<Verbatim>),
        bytes: usize,
        is_silent: bool,
    ) -> Result<(), End> {
        let database = self.connection.database;
        let made = made.and_then(|command| self.connection.binder.operation(database, command));
        let operation = match made {
            Ok(operation) => operation,
            Err(error) => return self.answer(Answer::Error(error.to_string()), is_silent).await,
        };
        // Messages of the script take another way, and must not overtake those before it.
        if !self.batch.drafts.is_empty() && matches!(operation.command, Command::Script(_)) {
            self.flush().await?;
        }
        if operation.command.is_blocking() {
            return Box::pin(self.block(operation, admitted.words, verbatim, is_silent)).await;
        }
        self.batch.verbatim.extend(verbatim);
        self.batch.admitted.push(admitted);
        self.batch.push_operation(name, operation, bytes, is_silent);
        self.flush_if_full().await
    }

    async fn answer(&mut self, answer: Answer, is_silent: bool) -> Result<(), End> {
        self.batch.push(answer, is_silent);
        self.flush_if_full().await
    }

    /// Waits until messages reach every node and come from every node: only then is a subscription what it says.
    pub(super) async fn await_sync(&mut self) -> Result<(), End> {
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
    ) -> Result<(), End> {
        // A subscriber that gets the message must see what was written before it.
        if !self.batch.requests.is_empty() {
            self.flush().await?;
        }
        self.await_sync().await?;
        let [_, channel, payload, ..] = &mut words[..] else { return Ok(()) };
        let draft =
            Draft { kind, channel: std::mem::take(channel), payload: std::mem::take(payload) };
        self.batch.push_draft(draft, is_silent);
        self.flush_if_full().await
    }

    async fn run_in_port(
        &mut self,
        row: &'static Row,
        words: &[Bytes],
        is_silent: bool,
    ) -> Result<(), End> {
        self.flush().await?;
        if matches!(row.name, "subscribe" | "psubscribe" | "ssubscribe" | "exec") {
            self.await_sync().await?;
        }
        let connection = &mut self.connection;
        connection.card.change(|facts| facts.last_command = row.name);
        if matches!(row.name, "quit" | "reset") {
            // Behind it the client gets none of them.
            connection.push_all().await?;
        }
        if row.name == "reset" {
            connection.unlisten().await;
        }
        let mark = connection.out.mark();
        connection.run(row, words, 0).await;
        // CLIENT REPLY ON is answered, though it was silent until then; CLIENT REPLY OFF is not. What a client listens to it
        // is told in any case, as it is told the messages.
        let speaks_again = row.name == "client|reply" && connection.silence == Silence::None;
        let is_quiet = (is_silent && !speaks_again) || connection.silence != Silence::None;
        if is_quiet && !row.name.ends_with("subscribe") {
            let unheard = connection.out.cut(mark);
            unheard.discard(&mut connection.turn).await;
        }
        connection.end_exec();
        connection.show();
        self.wire.set_authenticated(connection.is_authenticated);
        if self.connection.out.len() > OUTPUT_HIGH {
            self.drain().await?;
        }
        self.push_waiting()
    }

    async fn flush_if_full(&mut self) -> Result<(), End> {
        let config = &self.connection.shared.config;
        let bytes_max = usize::try_from(config.pipeline_bytes_max.as_u64()).unwrap_or(usize::MAX);
        if self.batch.is_full(config.pipeline_requests_max, bytes_max, &self.gathering) {
            self.flush().await?;
        }
        Ok(())
    }

    async fn publish_all(&mut self, drafts: Vec<Draft>) -> Published {
        let mut runs = Vec::new();
        for some in drafts.chunks((DELIVERIES / self.reach).max(1)) {
            runs.extend(self.connection.shared.backend.publish_all(some));
            self.connection.turn.spend(some.len().saturating_mul(self.reach) / 16).await;
        }
        Published::new(runs)
    }

    /// Executes what waits, and writes its replies.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let (gathers, mut size) = (self.batch.gathers(), 0usize);
        let CommandBatch { drafts, requests, admitted, verbatim, slots, command: latest, .. } =
            std::mem::take(&mut self.batch);
        let mut each = Duration::ZERO;
        let mut counts = self.publish_all(drafts).await;
        let (mut replies, mut of_redis) = (Vec::new().into_iter(), Vec::new().into_iter());
        if !requests.is_empty() {
            let (began, more) = (Instant::now(), requests.len().saturating_sub(1));
            let pass = self.connection.pass().await;
            match self.connection.redis(pass.as_ref()) {
                Some(redis) => of_redis = Box::pin(redis.execute(&verbatim)).await.into_iter(),
                None => {
                    replies = self.connection.execute_admitted(requests, admitted).await.into_iter()
                }
            }
            each = self.note_time(began.elapsed(), more);
        }
        for Slot { answer, is_silent, command } in slots {
            self.begin_reply(command, &answer, each);
            match answer {
                Answer::Node | Answer::Restore(_) if let Some(reply) = of_redis.next() => {
                    size = size.saturating_add(reply.len());
                    if !is_silent {
                        self.connection.out.add_bytes(reply);
                    }
                }
                Answer::Node => {
                    let reply = replies.next().unwrap_or(Err(node::Error::Stopped));
                    size = size.saturating_add(self.write_reply(reply, is_silent).await);
                }
                Answer::Restore(mistake) => {
                    let exists = replies.next().unwrap_or(Err(node::Error::Stopped));
                    self.write_reply(exists.map(|it| restore::refusal(&it, mistake)), is_silent)
                        .await;
                }
                Answer::Published => match counts.next().await {
                    Ok(count) => {
                        self.reach = usize::try_from(count).unwrap_or(usize::MAX).max(1);
                        if !is_silent {
                            self.connection.reply().integer(count.try_into().unwrap_or(i64::MAX));
                        }
                    }
                    Err(error) if !is_silent => self.connection.error(&format!("ERR {error}")),
                    Err(_) => {}
                },
                Answer::Error(text) if !is_silent => self.connection.error(&text),
                Answer::Queued if !is_silent => self.connection.reply().status("QUEUED"),
                Answer::Error(_) | Answer::Queued => {}
            }
            if self.connection.out.len() > OUTPUT_HIGH {
                self.drain().await?;
            }
        }
        (self.batch.command, self.connection.command) = (latest, latest);
        if gathers {
            self.gathering.learn(size);
        }
        self.push_waiting()
    }

    /// Writes what the node has answered, unless the client wants no reply; gives its size.
    pub(super) async fn write_reply(
        &mut self,
        reply: Result<Reply, node::Error>,
        is_silent: bool,
    ) -> usize {
        let connection = &mut self.connection;
        match reply {
            Ok(reply) => {
                let size = reply::size(&reply, &mut connection.turn).await;
                if is_silent {
                    connection.discard(reply, size).await;
                } else {
                    connection.answer(reply, size, 0).await;
                }
                return size;
            }
            Err(_) if is_silent => {}
            Err(error) => connection.node_error(&error),
        }
        0
    }

    /// Writes the messages that are here; no request is half answered now.
    pub(super) fn push_waiting(&mut self) -> Result<(), End> {
        self.push_invalidations()?;
        Ok(self.connection.push_waiting()?)
    }
}

/// Makes a command of its words, and gives them back. One of very many is made on a thread for such work.
async fn command(spec: &'static Spec, words: Vec<Bytes>) -> (Result<Command, Error>, Vec<Bytes>) {
    if words.len() < WORDS_APART {
        return (parse(spec, &words), words);
    }
    let made = tokio::task::spawn_blocking(move || (parse(spec, &words), words)).await;
    made.unwrap_or_else(|_| (Err(Error::text("ERR the server is stopping")), Vec::new()))
}
