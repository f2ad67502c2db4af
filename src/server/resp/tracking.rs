//! Client-side caching: which reads are tracked, and when invalidations are written.
//!
//! See `commands/tracking.rs` for the commands, and `raft/session/tracking.rs` for the table of
//! tracked keys and its limits. A key is invalidated as soon as the client's node has applied the
//! change. A flush, `SWAPDB` or a loaded snapshot invalidates the whole cache.
//!
//! A node tracks up to 32 MiB of keys, and invalidates some early to make space. A client loses its
//! whole cache if 1 MiB of invalidations waits for it, and after each reply that a bridge has
//! forwarded to Redis. A connection can have 256 prefixes of 1 KiB each.
//!
//! Invariant: a key is tracked before it is read, and no invalidation is written between then and
//! the reply, so a stale value never follows its invalidation on the same connection.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_cluster::{Inbox, Invalidations, Tracker};
use quorate_data::command::arguments::owned;
use quorate_data::command::{Request, table};
use quorate_data::resp::{Encoder, Version};
use tokio::time::sleep;

use super::admit::Route;
use super::backend::HeldCopy;
use super::connection::Connection;
use super::driver::{CloseReason, Driver, OUTPUT_HIGH_WATER};
use super::registry::Registry;

/// How long a running command may hold up the cache flush that follows a loss of the leader. After
/// that the connection is closed, which also makes the client drop its cache.
///
/// A node that has no leader or falls behind misses changes, so it orders such a flush every 1.5 s
/// (`node/redis_clients/cache.rs`). Together, the two times keep a cached value at most 2 s out of date.
const LEADER_LOSS_GRACE: Duration = Duration::from_millis(500);

/// Selects the keys for which a client receives invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    /// All keys that the client reads.
    #[default]
    Reads,
    /// Keys read after `CLIENT CACHING YES`.
    OptIn,
    /// All keys read, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with a registered prefix, even those that the client's user may not read.
    Broadcast,
}

/// The options of `CLIENT TRACKING ON`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) mode: Mode,
    /// The id of the client on this node that receives the invalidations instead. They can then
    /// arrive before the reply that they invalidate.
    pub(super) redirect: Option<u64>,
    /// Whether to skip invalidations for the client's own writes.
    pub(super) is_no_loop: bool,
}

#[derive(Debug)]
pub(super) struct Tracking {
    pub(super) tracker: Tracker,
    pub(super) options: Options,
    /// Whether `CLIENT CACHING` applies to the next command.
    pub(super) has_caching: bool,
    /// Whether the redirect target has disconnected.
    pub(super) is_broken: bool,
    /// The keys of batched or queued commands, to be tracked just before they execute.
    keys: Vec<Bytes>,
    /// The keys of a read that may block. Invalidations are written during the wait, so these keys
    /// are invalidated after the reply instead of being tracked.
    untracked: Vec<Bytes>,
    registry: Arc<Registry>,
    /// Keeps the node a replica, because invalidations come from the log entries that it applies.
    _copy: HeldCopy,
}

impl Tracking {
    pub(super) fn new(
        tracker: Tracker,
        copy: HeldCopy,
        options: Options,
        registry: Arc<Registry>,
    ) -> Self {
        let keys = Vec::new();
        let untracked = Vec::new();
        Self {
            tracker,
            options,
            has_caching: false,
            is_broken: false,
            keys,
            untracked,
            registry,
            _copy: copy,
        }
    }

    pub(super) fn inbox(&self) -> Arc<Inbox> {
        Arc::clone(&self.tracker.inbox)
    }

    pub(super) const fn has_untracked(&self) -> bool {
        !self.untracked.is_empty()
    }

    /// Returns the keys to track. `CLIENT CACHING` applies to one command or one transaction.
    ///
    /// A script tracks all keys in its `KEYS`, whether or not it reads them.
    fn keys_of(&mut self, route: Route, words: &[Bytes], is_queued: bool) -> Vec<Bytes> {
        let name = route.name();
        let mode = self.options.mode;
        // A queued `CLIENT CACHING` runs only after the transaction's reads, so apply it now.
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

    /// Call right before executing `requests`. A write that is applied between this call and the
    /// read causes a needless invalidation.
    pub(super) fn begin(&mut self, requests: &mut [Request]) {
        self.tracker.track(&std::mem::take(&mut self.keys));
        if self.options.is_no_loop {
            self.tracker.expect_own(requests);
        }
    }

    /// Call after execution. A failure invalidates everything under NOLOOP, because another
    /// client's write may have been mistaken for this client's.
    pub(super) fn end(&self, has_failed: bool) {
        if self.options.is_no_loop {
            self.tracker.expect_own(&mut []);
            if has_failed {
                self.tracker.inbox.put_all();
            }
        }
    }

    /// Flushes the client's cache. Needed for reads served by Redis, whose writes arrive here late
    /// or never.
    pub(super) fn invalidate_all(&mut self) {
        self.keys.clear();
        self.tracker.inbox.put_all();
    }

    /// Forwards invalidations to the redirect target. Returns its id if it has disconnected.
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

/// Writes an invalidation of `keys`, or of everything if `keys` is empty.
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
    to.bulk_array(keys.iter());
}

impl Connection {
    /// Writes pending invalidations between replies. Returns `true` if one covered all keys.
    fn push_invalidations(&mut self) -> bool {
        if self.out.len() >= OUTPUT_HIGH_WATER {
            return false;
        }
        let direct = self.tracking.as_ref().filter(|it| it.options.redirect.is_none());
        let is_broadcast = direct.is_some_and(|it| it.options.mode == Mode::Broadcast);
        // As in Redis, a RESP2 client gets only redirected invalidations, and only while
        // subscribed.
        let direct = direct.and_then(|it| it.tracker.inbox.take());
        let direct = direct.filter(|_| self.version == Version::Resp3);
        let redirected = self.handle.invalidations.take();
        let redirected =
            redirected.filter(|_| self.version == Version::Resp3 || self.pubsub.is_active());
        if direct.is_none() && redirected.is_none() {
            return false;
        }
        let mut invalidated_all = false;
        for Invalidations { keys, is_all, .. } in direct.into_iter().chain(redirected) {
            let keys = Vec::from_iter(keys);
            let mut to = self.reply();
            if is_all || is_broadcast {
                write(&mut to, &keys);
            } else {
                keys.chunks(1).for_each(|key| write(&mut to, key));
            }
            invalidated_all |= is_all;
        }
        invalidated_all
    }

    /// Forwards invalidations to the redirect target. Call after writing the earlier replies.
    pub(super) fn redirect_invalidations(&mut self) {
        if let Some(id) = self.tracking.as_mut().and_then(|it| it.redirect())
            && self.version == Version::Resp3
            && self.out.len() < OUTPUT_HIGH_WATER
        {
            let mut to = self.reply();
            to.push(2);
            to.bulk(b"tracking-redir-broken");
            to.unsigned(id);
        }
    }
}

/// Waits until there is an invalidation to write or forward.
pub(super) async fn invalidated(tracking: Option<&Tracking>, redirected: &Inbox) {
    let Some(tracking) = tracking else { return redirected.filled().await };
    tokio::select! {
        biased;
        () = tracking.tracker.inbox.filled() => {}
        () = redirected.filled() => {}
    }
}

impl Driver {
    /// Records the keys that a command is about to read.
    pub(super) async fn record_reads(
        &mut self,
        route: Route,
        words: &[Bytes],
    ) -> Result<(), CloseReason> {
        if !self.batch.drafts.is_empty() && matches!(route, Route::Keyspace(_)) {
            // Otherwise a script would flush between recording its keys and executing.
            self.flush().await?;
        }
        let is_queued = self.connection.should_queue(route);
        let is_refused = self.connection.transaction.as_ref().is_some_and(|it| it.is_refused());
        let Some(tracking) = &mut self.connection.tracking else { return Ok(()) };
        let keys = tracking.keys_of(route, words, is_queued);
        let blocks = |word: &Bytes| word.eq_ignore_ascii_case(b"block");
        if !is_queued && route.name() == "xread" && words.iter().any(blocks) {
            tracking.untracked = keys.iter().map(owned).collect();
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

    /// Writes pending invalidations. Call only between replies.
    pub(super) fn push_invalidations(&mut self) -> Result<(), CloseReason> {
        let connection = &mut self.connection;
        if let Some(tracking) = &mut connection.tracking
            && connection.transaction.is_none()
            && self.batch.is_empty()
        {
            // Any remaining keys belong to commands that were never executed.
            tracking.keys.clear();
        }
        if connection.push_invalidations() {
            // Send now: the next command may wait a long time for a leader.
            let count = self.wire.write(&mut connection.out)?;
            connection.shared.stats.count_write(count);
        }
        Ok(())
    }

    /// Like `process`, but disconnects if a cache flush is held up beyond `LEADER_LOSS_GRACE`.
    pub(super) async fn process_tracked(&mut self, inbox: Arc<Inbox>) -> Result<(), CloseReason> {
        let handle = Arc::clone(&self.connection.handle);
        let notice_overdue = async {
            loop {
                inbox.cut_off().await;
                sleep(LEADER_LOSS_GRACE).await;
                // A closing port ends the connection itself, after the reply to its write.
                if inbox.is_cut_off() && !handle.closing.has_begun() {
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
