//! Client-side caching on one connection: which reads are tracked, and when invalidations are
//! written.
//!
//! `commands/tracking.rs` has the commands, and `consensus/session/tracking.rs` the table.
//! Invariant: a key is tracked before it is read, and no invalidation is written between then and
//! the reply. So a client never gets an old value behind its invalidation.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::admit::Route;
use super::connection::Connection;
use super::driver::{CloseReason, Driver, OUTPUT_HIGH_WATER};
use super::registry::Registry;
use crate::command::{Request, table};
use crate::consensus::{Inbox, Invalidations, Tracker};
use crate::resp::{Encoder, Version};

/// How long a command may hold up the message that the node has lost the leader. The connection is closed then, which tells the
/// client the same.
const LEADER_LOSS_GRACE: Duration = Duration::from_millis(500);

/// Which keys a connection is told of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    /// Those that it reads.
    #[default]
    Reads,
    /// Those that it reads behind `CLIENT CACHING YES`.
    OptIn,
    /// Those that it reads, except behind `CLIENT CACHING NO`.
    OptOut,
    /// All that have one of its prefixes.
    Broadcast,
}

/// What a client has chosen by `CLIENT TRACKING ON`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) mode: Mode,
    /// The connection that is told in its place.
    pub(super) redirect: Option<u64>,
    /// Whether it is not told of its own writes.
    pub(super) is_no_loop: bool,
}

/// The tracking of one connection.
#[derive(Debug)]
pub(super) struct Tracking {
    pub(super) tracker: Tracker,
    pub(super) options: Options,
    /// Whether `CLIENT CACHING` holds for the next command.
    pub(super) has_caching: bool,
    /// Whether the connection that is told has ended.
    pub(super) is_broken: bool,
    /// The keys of the commands that wait to be executed.
    keys: Vec<Bytes>,
    /// The keys of a read that may block. Invalidations are written while it waits, so these are invalidated behind its reply.
    untracked: Vec<Bytes>,
    registry: Arc<Registry>,
}

impl Tracking {
    pub(super) fn new(tracker: Tracker, options: Options, registry: Arc<Registry>) -> Self {
        let (keys, untracked) = (Vec::new(), Vec::new());
        Self { tracker, options, has_caching: false, is_broken: false, keys, untracked, registry }
    }

    pub(super) fn inbox(&self) -> Arc<Inbox> {
        Arc::clone(&self.tracker.inbox)
    }

    pub(super) const fn has_untracked(&self) -> bool {
        !self.untracked.is_empty()
    }

    /// The keys of a command that are to be tracked. `CLIENT CACHING` holds for one command, or for one transaction.
    fn keys_of(&mut self, route: Route, words: &[Bytes], is_queued: bool) -> Vec<Bytes> {
        let (name, mode) = (route.name(), self.options.mode);
        // The queued command itself runs behind the reads of its transaction.
        self.has_caching |= is_queued && name == "client|caching" && mode == Mode::OptIn;
        let is_wanted = match mode {
            Mode::Reads => true,
            Mode::OptIn => self.has_caching,
            Mode::OptOut => !self.has_caching,
            Mode::Broadcast => false,
        };
        self.has_caching &= is_queued || name == "multi" || name.starts_with("client|");
        let reads = matches!(route, Route::Keyspace(spec) if spec.has("readonly") || spec.group == "scripting");
        if is_wanted && reads { table::keys_of(words) } else { Vec::new() }
    }

    /// To be called right before requests are executed.
    pub(super) fn begin(&mut self, requests: &[Request]) {
        self.tracker.track(&std::mem::take(&mut self.keys));
        if self.options.is_no_loop {
            self.tracker.expect_own(requests);
        }
    }

    /// To be called behind that. After a failure, another client's write may have been taken for this one's.
    pub(super) fn end(&self, has_failed: bool) {
        if self.options.is_no_loop {
            self.tracker.expect_own(&[]);
            if has_failed {
                self.tracker.inbox.put_all();
            }
        }
    }

    /// Makes the client keep nothing of what it reads now, because a Redis answers it, whose writes arrive here later or never.
    pub(super) fn invalidate_all(&mut self) {
        self.keys.clear();
        self.tracker.inbox.put_all();
    }

    /// Passes invalidations on to the connection that is told. Gives its id if it has ended.
    fn redirect(&mut self) -> Option<u64> {
        let id = self.options.redirect?;
        let invalid = self.tracker.inbox.take()?;
        let Some(target) = self.registry.find(id) else {
            self.is_broken = true;
            return Some(id);
        };
        if invalid.is_all {
            target.invalidations.put_all();
        }
        invalid.keys.iter().for_each(|key| target.invalidations.put(key));
        None
    }
}

impl Drop for Tracking {
    fn drop(&mut self) {
        self.redirect();
    }
}

/// Writes one invalidation: of some keys, or without any of everything.
fn write(to: &mut Encoder<'_>, keys: &[Bytes]) {
    if to.version() == Version::Resp3 {
        to.push(2);
        to.bulk(b"invalidate");
    } else {
        to.push(3);
        to.bulk(b"message");
        to.bulk(b"__redis__:invalidate");
    }
    if keys.is_empty() {
        return to.nil();
    }
    to.array(keys.len());
    keys.iter().for_each(|key| to.bulk(key));
}

impl Connection {
    /// Writes the invalidations for this connection; no request is half answered now. Tells whether one was of everything.
    fn push_invalidations(&mut self) -> bool {
        if self.out.len() >= OUTPUT_HIGH_WATER {
            return false;
        }
        let direct = self.tracking.as_ref().filter(|it| it.options.redirect.is_none());
        let is_broadcast = direct.is_some_and(|it| it.options.mode == Mode::Broadcast);
        // As in Redis, RESP2 has them only as messages of a subscriber, which another connection redirects to it.
        let direct = direct.and_then(|it| it.tracker.inbox.take());
        let direct = direct.filter(|_| self.version == Version::Resp3);
        let redirected = self.handle.invalidations.take();
        let redirected =
            redirected.filter(|_| self.version == Version::Resp3 || self.pubsub.is_active());
        let mut invalidated_all = false;
        for Invalidations { keys, is_all, .. } in direct.into_iter().chain(redirected) {
            let (keys, mut to) = (Vec::from_iter(keys), self.reply());
            if is_all || is_broadcast {
                write(&mut to, &keys);
            } else {
                keys.chunks(1).for_each(|key| write(&mut to, key));
            }
            invalidated_all |= is_all;
        }
        invalidated_all
    }

    /// Passes invalidations on to another connection. The replies before them were given to the socket.
    pub(super) fn redirect_invalidations(&mut self) {
        if let Some(id) = self.tracking.as_mut().and_then(|it| it.redirect())
            && self.version == Version::Resp3
            && self.out.len() < OUTPUT_HIGH_WATER
        {
            let mut to = self.reply();
            to.push(2);
            to.bulk(b"tracking-redir-broken");
            to.integer(id.try_into().unwrap_or(i64::MAX));
        }
    }
}

/// Waits until there is something to write or to pass on.
pub(super) async fn invalidated(tracking: Option<&Tracking>, redirected: &Inbox) {
    let Some(tracking) = tracking else { return redirected.filled().await };
    tokio::select! {
        biased;
        () = tracking.tracker.inbox.filled() => {}
        () = redirected.filled() => {}
    }
}

impl Driver {
    /// Notes the keys that a command is about to read.
    pub(super) async fn record_reads(
        &mut self,
        route: Route,
        words: &[Bytes],
    ) -> Result<(), CloseReason> {
        if !self.batch.drafts.is_empty() && matches!(route, Route::Keyspace(_)) {
            // Else a script would do this behind the note, and before its own execution.
            self.flush().await?;
        }
        let is_queued = self.connection.should_queue(route);
        let is_refused = self.connection.transaction.as_ref().is_some_and(|it| it.is_refused());
        let Some(tracking) = &mut self.connection.tracking else { return Ok(()) };
        let keys = tracking.keys_of(route, words, is_queued);
        let blocks = |word: &Bytes| word.eq_ignore_ascii_case(b"block");
        if !is_queued && route.name() == "xread" && words.iter().any(blocks) {
            tracking.untracked = keys;
        } else if !is_refused {
            tracking.keys.extend(keys);
        }
        Ok(())
    }

    /// Invalidates the keys that the last command has read without tracking.
    pub(super) async fn invalidate_untracked(&mut self) -> Result<(), CloseReason> {
        self.flush().await?;
        if let Some(tracking) = &mut self.connection.tracking {
            let keys = std::mem::take(&mut tracking.untracked);
            keys.iter().for_each(|key| tracking.tracker.inbox.put(key));
        }
        Ok(())
    }

    /// Writes the invalidations that are here; no request is half answered now.
    pub(super) fn push_invalidations(&mut self) -> Result<(), CloseReason> {
        let connection = &mut self.connection;
        if let Some(tracking) = &mut connection.tracking
            && connection.transaction.is_none()
            && self.batch.is_empty()
        {
            // Those of commands that were never executed.
            tracking.keys.clear();
        }
        if connection.push_invalidations() {
            // The next command may wait for a leader for long.
            let count = self.wire.write(&mut connection.out)?;
            connection.shared.stats.count_write(count);
        }
        Ok(())
    }

    /// Runs all requests that are here, unless they keep the client from learning that the node has lost the leader.
    pub(super) async fn process_tracked(&mut self, inbox: Arc<Inbox>) -> Result<(), CloseReason> {
        let notice_overdue = async {
            loop {
                inbox.cut_off().await;
                sleep(LEADER_LOSS_GRACE).await;
                if inbox.is_cut_off() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            done = self.process() => done,
            () = notice_overdue => Err(CloseReason::LeaderLost),
        }
    }
}
