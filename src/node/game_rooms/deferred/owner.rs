//! The writer's side of deferred player counts: decides when a room's process may keep a new count
//! in memory, and writes the counts to the log when a reader needs them.
//!
//! While it defers counts, the process has a *marker* in the replicated state that warns readers.
//! This code runs in the node, so a reader never waits for the game's thread. Invariant: the marker
//! is removed only after all counts, and in the same log entry as the last of them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::time::beat;
use quorate_data::command::bound::Exchange;
use quorate_data::command::entry::Binding;
use quorate_data::command::settings::Setting;
use quorate_data::command::{HashCommand, Operation, Reply, Request};
use tokio::time::{Instant, timeout};

use super::table::{Mode, Write};
use super::{DEFER_MAX, DEFERRING, DeferredCounts, MARKERS_KEY, READERS_QUERY};
use crate::node::Error;
use crate::node::listings::{ROOMS_KEY, Row, access};

/// How often a busy owner asks the replicas whether the readers have gone.
const START_INTERVAL: Duration = Duration::from_secs(10);
/// How often an owner looks at its marker, and at the age of its counts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl DeferredCounts {
    /// Defers the write of `row`, if only its count differs from the listing that this node owns,
    /// and nobody reads counts. Returns `false` if the caller must write it.
    pub(crate) fn defer_count(self: &Arc<Self>, row: &Row) -> bool {
        self.defer_if(row, access::differs_only_in_count)
    }

    /// Like [`Self::defer_count`], for any change. Readers of counts see it from now on. The caller
    /// must still write the row at once, for the sake of all others.
    pub(crate) fn keep_until_written(self: &Arc<Self>, row: &Row) -> bool {
        self.defer_if(row, |_, _| true)
    }

    fn defer_if(self: &Arc<Self>, row: &Row, is_allowed: fn(&[u8], &[u8]) -> bool) -> bool {
        let table = &self.table;
        let mut state = table.state.lock();
        let field = Bytes::copy_from_slice(row.room_id().as_bytes());
        let value = row.bytes();
        let held = self.consensus.owned_field(ROOMS_KEY, field.clone());
        let Some(held) = held.filter(|held| is_allowed(held, &value)) else {
            return false;
        };
        match state.mode {
            Mode::On if self.may_defer() && self.has_marker() => {
                return state.defer(Exchange { field, held, value: Some(value) });
            }
            Mode::On => table.stop(&mut state),
            Mode::Off => {
                // The marker costs two entries, which rare changes would not save.
                let earlier = state.missed_at.replace(Instant::now());
                if earlier.is_some_and(|at| at.elapsed() < DEFER_MAX)
                    && state.stopped_at.is_none_or(|at| at.elapsed() >= START_INTERVAL)
                    && self.may_defer()
                {
                    state.mode = Mode::Starting;
                    self.spawn_run();
                }
            }
            Mode::Starting | Mode::Stopping => {}
        }
        false
    }

    fn may_defer(&self) -> bool {
        // A reader waits for a silent owner until its session ends, and must not time out first.
        let session_timeout = self.consensus.settings().duration(Setting::SessionTimeout);
        session_timeout <= self.request_timeout / 2
            && !self.life.is_leaving()
            && !self.has_readers()
    }

    fn marker(&self) -> Bytes {
        self.id.to_string().into()
    }

    fn has_marker(&self) -> bool {
        self.consensus.owned_field(MARKERS_KEY, self.marker()).is_some()
    }

    /// Begins to write all counts and to remove the marker, because a reader waits.
    pub(super) fn recall_own(self: &Arc<Self>) {
        let mut state = self.table.state.lock();
        self.table.stop(&mut state);
        // A recovery can bring back a marker that this node had removed.
        if state.mode == Mode::Off && self.has_marker() {
            state.mode = Mode::Stopping;
            self.spawn_run();
        }
    }

    /// Registers a write to the listings of `rooms`, which must carry their deferred counts.
    pub(in crate::node) async fn begin_write(&self, rooms: Vec<Bytes>) -> Write<'_> {
        self.table.begin_write(rooms).await
    }

    /// Notes whether this node's listings are hidden because its program hangs.
    pub(in crate::node) fn set_hidden(&self, is_hidden: bool) {
        self.table.set_hidden(is_hidden);
    }

    fn spawn_run(self: &Arc<Self>) {
        let counts = Arc::clone(self);
        self.tasks.task("deferred counts").spawn(async move { counts.run().await });
    }

    /// Defers counts until a reader comes. Then writes them, and removes the marker.
    async fn run(self: &Arc<Self>) {
        let table = &self.table;
        let is_stopping = table.state.lock().mode == Mode::Stopping;
        if is_stopping {
            self.withdraw().await;
        } else if self.is_unread().await {
            self.life.run_until_end(Box::pin(self.defer_until_stopped())).await;
            self.withdraw().await;
        }
        let mut state = table.state.lock();
        state.mode = Mode::Off;
        state.stopped_at = Some(Instant::now());
    }

    /// Returns `true` if every replica says that it has no readers. They read for the light nodes too.
    async fn is_unread(self: &Arc<Self>) -> bool {
        for replica in self.members.replica_nodes() {
            if !self.ask(replica, READERS_QUERY).await.is_ok_and(|it| it.get() == "false") {
                return false;
            }
        }
        true
    }

    async fn defer_until_stopped(self: &Arc<Self>) {
        let table = &self.table;
        let session = self.consensus.session();
        let pairs = vec![(self.marker(), DEFERRING.into())];
        let mark = bound(HashCommand::Set { key: MARKERS_KEY.into(), pairs, reply_ok: false });
        if self.consensus.submit(vec![mark]).await.is_err() {
            return;
        }
        // Ask again: a reader that came just before the marker has not seen it, and may now be waiting
        // for a notification instead of reading.
        let mut goes_on = tokio::select! {
            biased;
            () = table.until_stopping() => false,
            answer = self.is_unread() => answer,
        };
        while goes_on {
            // A follower that came between two sessions has seen no marker, and will not recall this one.
            let marker = self.consensus.owned_field(MARKERS_KEY, self.marker());
            if marker.is_some_and(|it| it != DEFERRING || self.consensus.session() != session) {
                return;
            }
            let waited = {
                let mut state = table.state.lock();
                if state.mode == Mode::Stopping {
                    return;
                }
                state.mode = Mode::On;
                state.longest_wait()
            };
            goes_on = if waited + CHECK_INTERVAL < DEFER_MAX {
                tokio::select! {
                    biased;
                    () = table.until_stopping() => false,
                    () = beat::next(CHECK_INTERVAL) => true,
                }
            } else {
                self.write_counts(None).await.is_ok()
            };
        }
    }

    /// Writes all counts and removes the marker. Retries until that is done or the node has stopped.
    async fn withdraw(&self) {
        let table = &self.table;
        table.state.lock().mode = Mode::Stopping;
        loop {
            let unmark =
                HashCommand::Delete { key: MARKERS_KEY.into(), fields: vec![self.marker()] };
            let outcome = self.write_counts(Some(bound(unmark))).await;
            if matches!(outcome, Ok(()) | Err(Error::Stopped)) {
                return;
            }
            let delay = if table.state.lock().is_hidden { DEFER_MAX } else { RETRY_DELAY };
            let _is_due = timeout(delay, table.changed.notified()).await.is_err();
        }
    }

    /// Writes all deferred counts and then `last`, in one log entry.
    async fn write_counts(&self, last: Option<Request>) -> Result<(), Error> {
        let rooms = self.table.state.lock().rooms();
        let write = self.table.begin_write(rooms).await;
        let requests: Vec<_> = write.counts().into_iter().chain(last).collect();
        if !requests.is_empty() {
            let replies = self.consensus.submit(requests).await;
            for reply in replies.map_err(|error| self.quorum.client_error(error))? {
                if let Reply::Error(error) = reply {
                    tracing::warn!(%error, "the counts of players in this node's listings were refused, and are outdated until they change again");
                }
            }
        }
        if write.confirm() { Ok(()) } else { Err(Error::TryAgain) }
    }
}

fn bound(command: HashCommand) -> Request {
    Request::One(Operation { database: 0, binding: Binding::Node, command: command.into() })
}
