//! Sends this node's writes to the leader in order, and sends them again when the leader changes.
//!
//! Holds this node's session and its one open stream to the leader. Replies come through
//! `session/pending/mod.rs`. Invariant: batches leave in the order of their serials; after a break,
//! all unanswered batches are sent again before any new one.
//!
//! A log entry costs far more than a request in it. So while the writes of several callers are in
//! flight, a small batch waits up to `LINGER` for their commit, and for more requests to join it.
//! The requests of several callers share a batch only as long as they do not make it a long entry
//! together; see `replica/long_entry.rs`. A lone write does not wake this task at all; see
//! `session/pending/direct.rs`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_base::codec;
use quorate_base::time::{beat, until};
use quorate_data::command::entry::SessionRole;
use quorate_net::transport::{Peer, Purpose};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::path::Target;
use super::shared::Requests;
use super::{propose, session_ends};
use crate::error::Error;
use crate::replica::engine::RoleChanges;
use crate::replica::long_entry::LONG_EFFORT;
use crate::replica::wire::{Answer, BatchRejection, Call, ForwardedBatch, LightCall};
use crate::session::batch::Submission;

/// Interval for checking deadlines and reconnecting to the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Most writes end within this time, and then cost no wakeup for that check.
const FIRST_POLL_DELAY: Duration = Duration::from_millis(60);
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// A light node is told of each change of its route, so it need not poll.
const LIGHT_IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Initial reconnect delay, doubled up to `POLL_INTERVAL`. A new leader refuses writes until a
/// majority has answered it.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const OPEN_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer, because a thousand light nodes may ask at once.
const LIGHT_OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a small batch waits for more requests under load. One log entry costs as much as dozens
/// of requests.
const LINGER: Duration = Duration::from_millis(2);
/// A batch with this many requests is sent without lingering.
const FULL_BATCH_LEN: usize = 128;

/// Returns how long a writer without pending writes may sleep.
pub(super) const fn idle_interval(is_light: bool) -> Duration {
    if is_light { LIGHT_IDLE_INTERVAL } else { IDLE_INTERVAL }
}

/// Why the writer has woken.
enum Wake {
    Settled,
    Route,
    Role { is_running: bool },
    StreamClosed { refused_from: Option<u64> },
    Submitted { count: usize },
    Lingered,
    Tick,
}

/// A stream of batches to the leader. Ends when the leader refuses one.
#[derive(Debug)]
struct LeaderStream {
    target: Target,
    outbox: mpsc::Sender<ForwardedBatch>,
    /// Returns the first serial that is certain to have no effect, if known.
    task: JoinHandle<Option<u64>>,
}

impl Drop for LeaderStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The task that batches submissions and sends them to the leader.
pub struct Writer {
    shared: Arc<Requests>,
    queue: mpsc::Receiver<Submission>,
    backlog: VecDeque<Submission>,
    stream: Option<LeaderStream>,
    open_task: Option<JoinHandle<()>>,
    backoff: Duration,
    /// Whether the last batch had several callers.
    was_shared: bool,
    /// Until when the next batch waits for more callers.
    linger_until: Option<Instant>,
}

impl Writer {
    pub const fn new(shared: Arc<Requests>, queue: mpsc::Receiver<Submission>) -> Self {
        Self {
            shared,
            queue,
            backlog: VecDeque::new(),
            stream: None,
            open_task: None,
            backoff: BACKOFF_MIN,
            was_shared: false,
            linger_until: None,
        }
    }

    pub async fn run(mut self) {
        self.shared.replica.state.pending.begin_session(self.shared.replica.random_u64());
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut idle_ticks = [false, true].map(idle_interval).map(beat::every);
        let mut route = self.shared.replica.uplink.changed.subscribe();
        let shared = Arc::clone(&self.shared);
        let mut incoming = Vec::new();
        let mut metrics = Some(shared.replica.raft().server_metrics());
        let mut was_idle = false;
        loop {
            let space = shared.replica.config.queue_max.saturating_sub(self.backlog.len());
            let is_idle = self.is_idle();
            was_idle |= is_idle;
            let idle_ticks = &mut idle_ticks[usize::from(shared.replica.state.is_light())];
            self.rest_if_possible();
            let wake = tokio::select! {
                () = shared.replica.state.pending.changed.notified() => Wake::Settled,
                _ = route.changed() => Wake::Route,
                is_running = metrics_changed(&mut metrics) => Wake::Role { is_running },
                refused_from = stream_closed(&mut self.stream) => Wake::StreamClosed { refused_from },
                count = self.queue.recv_many(&mut incoming, space), if space > 0 => {
                    Wake::Submitted { count }
                }
                () = until(self.linger_until) => Wake::Lingered,
                _ = tick(&mut ticks, idle_ticks, is_idle) => Wake::Tick,
            };
            shared.replica.state.pending.close_direct();
            match wake {
                Wake::Settled => self.backoff = BACKOFF_MIN,
                Wake::Route => self.maintain(),
                Wake::Role { is_running } => {
                    if !is_running {
                        // The next tick subscribes to the new engine.
                        metrics = None;
                    }
                    self.backoff = BACKOFF_MIN;
                    self.maintain();
                }
                Wake::StreamClosed { refused_from } => {
                    // Reconnect on a tick: an immediate retry would spin while there is no leader.
                    ticks.reset_after(self.lose_stream(refused_from));
                    continue;
                }
                Wake::Submitted { count: 0 } => return,
                Wake::Submitted { .. } => {
                    shared.replica.state.pending.set_backlog(true);
                    self.backlog.extend(incoming.drain(..));
                }
                Wake::Lingered => {}
                Wake::Tick => {
                    if is_idle {
                        self.backoff = BACKOFF_MIN;
                    }
                    if metrics.is_none() {
                        metrics = Some(shared.replica.raft().server_metrics());
                    }
                    self.maintain();
                    if let pace @ 2.. = shared.replica.pace() {
                        ticks.reset_after(POLL_INTERVAL * pace);
                    } else if !is_idle && std::mem::take(&mut was_idle) && self.stream.is_some() {
                        ticks.reset_after(FIRST_POLL_DELAY);
                    }
                }
            }
            self.gather().await;
            self.send();
        }
    }

    /// Handles the end of the stream, and returns how long to wait before opening another.
    fn lose_stream(&mut self, refused_from: Option<u64>) -> Duration {
        let replica = &self.shared.replica;
        replica.state.pending.stream_closed(refused_from);
        self.stream = None;
        let next = self.backoff.saturating_mul(2).min(POLL_INTERVAL * replica.pace());
        std::mem::replace(&mut self.backoff, next)
    }

    /// Without a backlog, neither the end of a batch nor a lone write needs this task.
    fn rest_if_possible(&self) {
        let pending = &self.shared.replica.state.pending;
        if self.backlog.is_empty() {
            pending.set_backlog(false);
            self.stream.iter().for_each(|stream| pending.open_direct(&stream.outbox, &self.queue));
        }
    }

    /// Under load, yields so that all ready callers share an entry. Otherwise the runtime would run
    /// this task right after the first caller.
    async fn gather(&mut self) {
        let in_flight = self.shared.replica.state.pending.uncommitted_len();
        // A batch that has lingered leaves now, and travels while the last one's callers are answered.
        let is_busy = in_flight > 0 || self.was_shared && self.linger_until.is_none();
        let config = &self.shared.replica.config;
        if is_busy && !self.backlog.is_empty() && in_flight < config.batches_in_flight_max {
            tokio::task::yield_now().await;
            while self.backlog.len() < config.queue_max
                && let Ok(submission) = self.queue.try_recv()
            {
                self.backlog.push_back(submission);
            }
        }
    }

    /// Returns `true` if nothing is pending, and the writer is connected or has no cluster yet.
    fn is_idle(&self) -> bool {
        let replica = &self.shared.replica;
        let is_settled = match self.stream {
            Some(_) => replica.state.pending.is_idle(),
            None => replica.state.pending.len() == 0 && self.shared.path().may_rest(&self.shared),
        };
        is_settled && self.backlog.is_empty()
    }

    fn target(&self) -> Option<Target> {
        self.shared.path().write_target(&self.shared)
    }

    /// Fails expired requests, and reopens the session and the leader stream if necessary.
    fn maintain(&mut self) {
        let shared = Arc::clone(&self.shared);
        let pending = &shared.replica.state.pending;
        let now = Instant::now();
        pending.expire(now);
        // Read first: the snapshot that makes a target available may also end the session.
        let target = self.target();
        if pending.is_session_lost() {
            if !pending.is_retired() {
                tracing::warn!("this node's session has ended; opening another");
            }
            self.close_stream();
            pending.begin_session(shared.replica.random_u64());
            // The batches that have just failed may have broken the sequences of others.
            pending.expire(now);
        }
        let is_late = |submission: &Submission| submission.is_void(now);
        if self.backlog.iter().any(is_late) {
            for submission in std::mem::take(&mut self.backlog) {
                if is_late(&submission) {
                    pending.record_failed(submission.number, &submission.requests);
                    // The caller may have been cancelled.
                    let _gone = submission.done.send(Err(Error::TryAgain));
                } else {
                    self.backlog.push_back(submission);
                }
            }
        }
        let Some(target) = target else {
            // Hold new batches back, so that they fail as "no effect" if no route comes.
            if shared.replica.state.is_light() {
                self.close_stream();
            }
            return;
        };
        if pending.session().is_none() {
            self.open_session(target.peer);
            return;
        }
        if self.stream.as_ref().is_some_and(|stream| stream.target != target) {
            self.close_stream();
        }
        if self.stream.is_none() {
            self.stream = Some(open_stream(&shared, target));
            // Resend with the same serials. The state deduplicates batches it has applied.
            self.send_all(pending.resend_all());
        }
    }

    fn close_stream(&mut self) {
        if self.stream.take().is_some() {
            self.shared.replica.state.pending.stream_closed(None);
        }
    }

    fn open_session(&mut self, replica: Peer) {
        // If the leader has already opened the session, its entry will arrive with the log.
        let pending = &self.shared.replica.state.pending;
        if pending.known_session().is_some() || pending.is_session_lost() || pending.is_retired() {
            return;
        }
        if self.open_task.as_ref().is_some_and(|opening| !opening.is_finished()) {
            return;
        }
        let shared = Arc::clone(&self.shared);
        let nonce = shared.replica.state.pending.nonce();
        self.open_task = Some(shared.replica.task("session opening").spawn(async move {
            session_ends::recall_own(&shared, &replica).await;
            let node = shared.replica.node;
            let placement = shared.replica.placement.clone();
            let replica = &shared.replica;
            let feed = shared.replica.uplink.attachment();
            let formation = replica.links.formation();
            let opened = if replica.is_leader() {
                Some(shared.open_session(nonce, node, placement, SessionRole::Pinned).await)
            } else if replica.state.is_following() {
                shared
                    .call_leader(
                        &Call::Open { nonce, node, placement },
                        OPEN_TIMEOUT * replica.pace(),
                    )
                    .await
            } else {
                let call = LightCall::Open { nonce, node, placement, role: replica.light_role() };
                shared.call_leader(&Call::Light(call), replica.stretched(LIGHT_OPEN_TIMEOUT)).await
            };
            // A later feed may have begun after the session's end.
            if let Some(Answer::Opened { session }) = opened
                && feed == replica.uplink.attachment()
                && formation == replica.links.formation()
            {
                replica.state.pending.announce_session(nonce, session);
            } else {
                tracing::debug!(?opened, "no session yet");
                if let pace @ 2.. = shared.replica.pace() {
                    // Each attempt can cost the leader an entry.
                    tokio::time::sleep(OPEN_TIMEOUT / 5 * pace).await;
                }
            }
        }));
    }

    /// Sends the backlog in batches, while there is a stream with capacity.
    fn send(&mut self) {
        let shared = Arc::clone(&self.shared);
        let pending = &shared.replica.state.pending;
        let config = &shared.replica.config;
        if pending.take_resend() {
            self.send_all(pending.resend_all());
        }
        let mut lingered = self.linger_until.take();
        while self.stream.is_some()
            && !self.backlog.is_empty()
            && pending.session().is_some()
            && pending.len() < config.batches_in_flight_max
        {
            // Keep a running deadline, so that new callers cannot extend the wait.
            let deadline = lingered.take();
            if self.should_linger() {
                let now = Instant::now();
                self.linger_until = Some(deadline.unwrap_or(now + LINGER)).filter(|at| *at > now);
                if self.linger_until.is_some() {
                    return;
                }
            }
            let batch = self.next_batch();
            self.was_shared = batch.len() > 1;
            let outgoing = pending.add(batch);
            self.send_all(outgoing.into_iter().collect());
        }
    }

    /// Returns `true` if several callers are in flight and the backlog is a small batch.
    fn should_linger(&self) -> bool {
        let in_flight = self.shared.replica.state.pending.uncommitted_len();
        let config = &self.shared.replica.config;
        let first = self.backlog.iter().take(FULL_BATCH_LEN);
        let requests: usize = first.clone().map(|it| it.requests.len()).sum();
        let bytes: u64 = first.map(|it| it.bytes as u64).sum();
        let is_small = requests < FULL_BATCH_LEN.min(config.batch_requests_max)
            && bytes < config.batch_bytes_max.as_u64() / 16;
        is_small && (in_flight > 1 || in_flight == 1 && self.was_shared)
    }

    fn next_batch(&mut self) -> Vec<Submission> {
        if self.backlog.len() == 1 {
            return self.backlog.drain(..).collect();
        }
        let config = &self.shared.replica.config;
        let bytes_max = usize::try_from(config.batch_bytes_max.as_u64()).unwrap_or(usize::MAX);
        let mut requests = 0usize;
        let mut bytes = 0usize;
        let mut batch = Vec::new();
        let mut effort = 0usize;
        while let Some(next) = self.backlog.pop_front_if(|next| {
            // Do not combine requests into a long entry, which would delay reads.
            effort = effort.saturating_add(self.shared.replica.state.effort_of(&next.requests));
            let fits = requests.saturating_add(next.requests.len()) <= config.batch_requests_max
                && bytes.saturating_add(next.bytes) <= bytes_max
                && effort < LONG_EFFORT;
            batch.is_empty() || fits
        }) {
            requests = requests.saturating_add(next.requests.len());
            bytes = bytes.saturating_add(next.bytes);
            batch.push(next);
        }
        batch
    }

    fn send_all(&mut self, all: Vec<ForwardedBatch>) {
        debug_assert!(all.is_sorted_by_key(|it| it.serial), "batches must leave in order");
        let Some(stream) = &self.stream else {
            return;
        };
        for batch in all {
            match stream.outbox.try_send(batch) {
                Ok(()) => {}
                // `run` notices a closed stream when its task ends.
                Err(TrySendError::Closed(_)) => return,
                // The stream is stalled. A new one resends all pending batches.
                Err(TrySendError::Full(_)) => return self.close_stream(),
            }
        }
    }
}

async fn tick(ticks: &mut Interval, idle_ticks: &mut Interval, is_idle: bool) -> Instant {
    if is_idle { idle_ticks.tick().await } else { ticks.tick().await }
}

/// Waits for a change of leader or role. Returns `false` if the engine has stopped.
async fn metrics_changed(metrics: &mut Option<RoleChanges>) -> bool {
    match metrics {
        Some(metrics) => metrics.changed().await.is_ok(),
        None => std::future::pending().await,
    }
}

async fn stream_closed(stream: &mut Option<LeaderStream>) -> Option<u64> {
    match stream {
        Some(stream) => (&mut stream.task).await.unwrap_or(None),
        None => std::future::pending().await,
    }
}

fn open_stream(shared: &Arc<Requests>, target: Target) -> LeaderStream {
    let pending = shared.replica.state.pending.len();
    let capacity =
        shared.replica.config.batches_in_flight_max.max(pending).saturating_mul(2).max(1);
    let (outbox, mut inbox) = mpsc::channel(capacity);
    let shared = Arc::clone(shared);
    let task = shared.replica.task("outgoing writes").spawn(async move {
        if target.peer.id == Some(shared.replica.node) {
            propose::run(&shared, shared.replica.node, &mut inbox).await
        } else {
            forward(&shared, &target.peer, target.purpose, &mut inbox).await
        }
    });
    LeaderStream { target, outbox, task }
}

/// Sends batches to a remote leader or a gateway.
pub async fn forward(
    shared: &Requests,
    peer: &Peer,
    purpose: Purpose,
    inbox: &mut mpsc::Receiver<ForwardedBatch>,
) -> Option<u64> {
    let opened = shared.replica.links.transport.open(peer, purpose).await;
    let Ok((mut sender, mut receiver, _)) = opened else {
        // Nothing was sent, so every serial counts as refused.
        return Some(0);
    };
    let mut batches = Vec::new();
    let mut frames = Vec::new();
    loop {
        tokio::select! {
            answer = receiver.receive() => {
                let rejected = codec::decode::<BatchRejection>(&answer.ok()??).ok()?;
                return rejected.refused_from;
            }
            count = inbox.recv_many(&mut batches, 64) => {
                if count == 0 {
                    return None;
                }
                frames.extend(batches.drain(..).map(|batch| codec::encode(&batch)));
                sender.send_all(&mut frames).await.ok()?;
            }
        }
    }
}
