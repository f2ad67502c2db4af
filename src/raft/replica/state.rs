//! This node's copy of the replicated state, and its position in the log.
//!
//! Holds the lock around the keyspace, and the indexes that readers and the node wait for.
//! Invariant: `applied` moves after the keyspace has changed, so a task that sees an index also
//! sees its effects.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quorate_base::ids::{NodeId, SessionId};
use quorate_base::ordered::OrdSet;
use quorate_base::time::{Timestamp, UnixOffset};
use quorate_data::command::settings::Setting;
use quorate_data::command::{Entry, Level, Request};
use quorate_data::keyspace::{
    Answer, Changes, Event, Excerpt, Flags, Grown, KeyStats, Keyspace, Limits, LoggedMessage,
    Outcome, Removed, Seen, Snapshot,
};
use tokio::sync::watch;

use super::background_drop::BackgroundDrop;
use super::cluster_time::ClusterTime;
use super::feed_wire::Down;
use super::feeds::{FeedEffects, Feeds, ended_session, excerpt_before};
use super::known_users::KnownUsers;
use super::long_entry::LONG_EFFORT;
use super::mirror::Mirror;
use super::raft::{LogId, SnapshotMeta, StoredMembership, each_voter};
use super::record;
use super::recorder::Recorder;
use super::role::RoleState;
use super::roster::{Roster, SessionPeers};
use super::serving_permit::ServingPermit;
use super::session_ends::SessionEnds;
use super::settings::AdoptedSettings;
use super::test_hook::{self, Deed, Look, TestHookSlot};
use crate::config::Timing;
use crate::session::followers::KeyFollowers;
use crate::session::interest::Interest;
use crate::session::notifications::Notifications;
use crate::session::pending::PendingWrites;
use crate::session::readers::Readers;
use crate::session::tracking::Trackers;

/// A cursor into the sequence of vacated claims.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vacancies {
    /// Number of snapshots installed. Each one restarts the sequence.
    pub generation: u64,
    pub(crate) last: u64,
}

#[derive(Debug, Default)]
struct Position {
    applied: Option<LogId>,
    membership: StoredMembership,
}

/// The effects of an applied entry, before clients are notified.
#[derive(Debug)]
struct ApplyEffects {
    flags: Flags,
    outcome: Outcome,
    deed: Option<Deed>,
    removed: Removed,
    grown: Grown,
    published: Vec<LoggedMessage>,
    offset: Option<UnixOffset>,
    /// Sequence number of the last claim that the entry vacated, if any.
    vacated: Option<u64>,
    tally: KeyStats,
    /// Whether the level, the shared settings or the users have changed.
    is_reconfigured: bool,
    /// The changed keys, if a client may have cached them.
    changes: Option<Changes>,
    for_feeds: FeedEffects,
}

/// The result of applying a long entry, not yet visible to readers.
#[derive(Debug)]
pub(super) struct ForkedState {
    keyspace: Keyspace,
    entry: Arc<Entry>,
    effects: ApplyEffects,
}

#[derive(Debug)]
pub struct State {
    pub level: watch::Sender<Level>,
    /// The shared settings in use; see `settings.rs`.
    pub settings: watch::Sender<AdoptedSettings>,
    /// The round-trip time to the farthest voter, which scales the timeouts.
    pub round_trip: watch::Sender<Duration>,
    /// Minimum index of the snapshot needed after leaving a formation. `None` if none is needed.
    awaited_snapshot: Mutex<Option<u64>>,
    keyspace: RwLock<Keyspace>,
    position: Mutex<Position>,
    applied: watch::Sender<u64>,
    pub roster: Roster,
    pub role: RoleState,
    /// On a light node, the state of its own session as its gateway reports it.
    pub mirror: Mutex<Mirror>,
    pub feeds: Feeds,
    pub session_ends: SessionEnds,
    /// Signals that this node has skipped entries, in which sessions may have ended.
    pub(crate) session_ends_missed: watch::Sender<()>,
    pub vacancies: watch::Sender<Vacancies>,
    pub users: watch::Sender<KnownUsers>,
    pub pending: PendingWrites,
    pub notifications: Arc<Notifications>,
    pub readers: Readers,
    pub interest: Interest,
    /// This node's counts of hits, misses and expired keys.
    pub tally: Mutex<KeyStats>,
    pub trackers: Arc<Trackers>,
    pub key_followers: Arc<KeyFollowers>,
    /// Number of keys evicted by the entries applied here.
    pub evicted: AtomicU64,
    pub time: ClusterTime,
    pub test_hook: TestHookSlot,
    pub permit: ServingPermit,
    pub recorder: OnceLock<Arc<dyn Recorder>>,
    background: BackgroundDrop,
    /// Random seed for the next read. Starts at a different value on each node.
    next_rng_seed: AtomicU64,
}

const fn initial_limits(settings: &AdoptedSettings) -> Limits {
    Limits { value_max: settings.first.get(Setting::ValueMax) }
}

impl State {
    pub fn new(
        settings: AdoptedSettings,
        pending: PendingWrites,
        test_hook: TestHookSlot,
        time: ClusterTime,
    ) -> Self {
        Self {
            level: watch::Sender::new(Level::V0_2),
            settings: watch::Sender::new(settings),
            keyspace: RwLock::new(Keyspace::at_start_of_log(initial_limits(&settings))),
            round_trip: watch::Sender::default(),
            awaited_snapshot: Mutex::default(),
            position: Mutex::default(),
            applied: watch::Sender::new(0),
            roster: Roster::default(),
            role: RoleState::new(),
            mirror: Mutex::default(),
            feeds: Feeds::default(),
            session_ends: SessionEnds::default(),
            session_ends_missed: watch::Sender::default(),
            vacancies: watch::Sender::default(),
            users: watch::Sender::default(),
            next_rng_seed: AtomicU64::new(pending.node().as_u64()),
            pending,
            notifications: Arc::default(),
            readers: Readers::default(),
            interest: Interest::default(),
            tally: Mutex::default(),
            trackers: Arc::default(),
            key_followers: Arc::default(),
            evicted: AtomicU64::new(0),
            time,
            test_hook,
            permit: ServingPermit::default(),
            recorder: OnceLock::new(),
            background: BackgroundDrop::default(),
        }
    }

    /// The limits for a state that has no settings of its own yet.
    pub fn limits(&self) -> Limits {
        initial_limits(&self.settings.borrow())
    }

    /// Returns the current timing, scaled for the round-trip time.
    pub(crate) fn timing(&self) -> Timing {
        Timing::from_settings(&self.settings.borrow().in_effect)
            .for_round_trip(*self.round_trip.borrow())
    }

    /// Returns the minimum index of the snapshot that this node needs after leaving a formation.
    /// Until that arrives, the node accepts no entries or Raft messages.
    pub fn awaited_snapshot(&self) -> Option<u64> {
        *self.awaited_snapshot.lock()
    }

    /// Marks the keyspace as stale until a snapshot at `index` or later is installed.
    pub fn await_snapshot(&self, index: u64) {
        *self.awaited_snapshot.lock() = Some(index);
    }

    pub fn await_no_snapshot(&self) {
        *self.awaited_snapshot.lock() = None;
    }

    pub fn is_light(&self) -> bool {
        self.role.get().is_light()
    }

    pub fn is_following(&self) -> bool {
        self.role.get().is_following()
    }

    pub fn level(&self) -> Level {
        *self.level.borrow()
    }

    /// Returns `true` if callers here listen to the writes of other nodes, or have just done so.
    pub fn has_listeners(&self) -> bool {
        if self.readers.has_clients()
            || self.trackers.has_clients()
            || self.key_followers.has_clients()
            || self.notifications.flags().is_any()
        {
            self.interest.note();
        }
        self.interest.is_recent()
    }

    pub(super) fn adopt_settings(&self, settings: AdoptedSettings) {
        self.keyspace.write().set_first_limits(initial_limits(&settings));
        self.settings.send_if_modified(|current| std::mem::replace(current, settings) != settings);
    }

    fn publish_users(&self, has_skipped: bool) {
        let users = self.with(|keyspace| Arc::clone(keyspace.users()));
        self.users.send_if_modified(|known| known.update(users, has_skipped));
    }

    /// Publishes the keyspace's level and settings. Settings are published only once this node has
    /// a session, because until then it may be replaying outdated ones.
    fn publish_config(&self) {
        let (level, shared) = self.with(|keyspace| (keyspace.level(), keyspace.shared()));
        self.notifications.set_cluster_flags(self.with(Keyspace::notify_choice));
        self.level.send_if_modified(|current| std::mem::replace(current, level) != level);
        if self.pending.session().is_some() {
            self.settings.send_if_modified(|current| {
                let now = shared.map_or(current.first, |shared| shared.in_effect);
                std::mem::replace(&mut current.in_effect, now) != now
            });
        }
    }

    /// Applies a keyspace entry. Returns a report for the test hook, if one is attached.
    pub(crate) fn apply(&self, id: LogId, entry: &Arc<Entry>) -> Option<Deed> {
        self.time.observe(id.index(), entry.at);
        let mut keyspace = self.keyspace.write();
        // Checked under the lock: a client that starts tracking later sees this entry's writes.
        keyspace.begin_committed(self.trackers.has_clients());
        keyspace.track_excerpts(!self.feeds.is_empty());
        let effects = self.apply_to(&mut keyspace, id, entry);
        // Journal the entry before unlocking, so that no client sees an unrecorded write.
        self.record(|recorder| recorder.record_entry(id.index(), entry));
        self.key_followers.after_entry(&mut keyspace);
        if entry.action.session_change().is_some() {
            self.permit.follow(keyspace.attachment());
        }
        drop(keyspace);
        self.notify(id, effects)
    }

    pub fn record(&self, record: impl FnOnce(&dyn Recorder)) {
        if let Some(recorder) = self.recorder.get() {
            record(&**recorder);
        }
    }

    /// See [`Recorder::sync`].
    pub async fn sync_records(&self) {
        if let Some(recorder) = self.recorder.get() {
            recorder.sync().await;
        }
    }

    /// Swaps the keyspace and calls the recorder under one lock. Returns the old keyspace.
    pub(super) fn replace(&self, mut new: Keyspace, note: impl FnOnce(&dyn Recorder)) -> Keyspace {
        let mut locked = self.keyspace.write();
        self.record(note);
        self.key_followers.before_replace(&mut new);
        self.permit.follow(new.attachment());
        std::mem::replace(&mut *locked, new)
    }

    /// Returns `true` if `entry` must be applied to a fork.
    pub(super) fn is_long(&self, entry: &Entry) -> bool {
        self.keyspace.read().effort(entry) >= LONG_EFFORT
    }

    /// Estimates the number of elements that `requests` touch.
    pub(crate) fn effort_of(&self, requests: &[Request]) -> usize {
        let session = self.pending.session().unwrap_or_default();
        let keyspace = self.keyspace.read();
        keyspace.effort_of(session, requests)
    }

    /// Applies an entry to a fork, without holding the lock of the current state.
    pub(super) fn apply_to_fork(&self, id: LogId, entry: &Arc<Entry>) -> ForkedState {
        self.time.observe(id.index(), entry.at);
        let mut keyspace = self.keyspace.read().fork();
        // Always track changes: a client may start caching the old state meanwhile.
        keyspace.begin_committed(true);
        keyspace.track_excerpts(true);
        let effects = self.apply_to(&mut keyspace, id, entry);
        ForkedState { keyspace, entry: Arc::clone(entry), effects }
    }

    pub(super) fn install_fork(&self, id: LogId, forked: ForkedState) -> Option<Deed> {
        let ForkedState { keyspace, entry, effects } = forked;
        // Entries are applied by one task: nothing has changed since the fork.
        let mut before =
            self.replace(keyspace, |recorder| recorder.record_entry(id.index(), &entry));
        before.unshare();
        self.background.put(before);
        self.notify(id, effects)
    }

    fn apply_to(&self, keyspace: &mut Keyspace, id: LogId, entry: &Arc<Entry>) -> ApplyEffects {
        let flags = self.notifications.flags();
        keyspace.set_flags(flags);
        self.key_followers.before_entry(keyspace);
        let before = self.test_hook.is_attached().then(|| test_hook::before(keyspace, entry));
        let configured = (keyspace.level(), keyspace.shared(), keyspace.notify_choice());
        let vacant = keyspace.claims().last_vacancy();
        let users = Arc::clone(keyspace.users());
        let last_excerpt = excerpt_before(keyspace, &entry.action);
        let outcome = keyspace.apply(id.index(), entry);
        let vacated = Some(keyspace.claims().last_vacancy()).filter(|last| *last != vacant);
        let is_reconfigured = configured
            != (keyspace.level(), keyspace.shared(), keyspace.notify_choice())
            || !Arc::ptr_eq(&users, keyspace.users());
        let deed = before.map(|before| test_hook::deed(entry, &outcome, before, keyspace));
        let removed = keyspace.take_removed();
        let grown = keyspace.take_grown();
        let published = keyspace.take_published();
        let offset = keyspace.offset();
        let tally = keyspace.take_stats();
        let changes = keyspace.take_changes();
        self.evicted.fetch_add(keyspace.take_evicted(), Ordering::Relaxed);
        let for_feeds = FeedEffects {
            changes: keyspace.take_excerpt_changes(),
            role_of: entry.action.changes_role(),
            last_excerpt,
            has_messages: !published.is_empty(),
        };
        ApplyEffects {
            for_feeds,
            flags,
            outcome,
            deed,
            removed,
            grown,
            published,
            offset,
            vacated,
            tally,
            is_reconfigured,
            changes,
        }
    }

    /// Notifies callers, readers and subscribers of an entry's effects.
    fn notify(&self, id: LogId, effects: ApplyEffects) -> Option<Deed> {
        let ApplyEffects { flags, mut outcome, deed, removed, grown, published, offset, .. } =
            effects;
        // A light node's callers get their results from the gateway, even while it has a copy.
        if self.is_light() {
            return deed;
        }
        if effects.is_reconfigured {
            self.publish_users(false);
            self.publish_config();
            self.feeds.push_to_all(&Down::Config(Box::new(self.cluster_config())));
        }
        if effects.tally != KeyStats::default() {
            self.add_stats(effects.tally, &outcome.event);
        }
        self.time.set_offset(offset);
        self.readers.wake(&grown);
        // Invalidate before replying, so that a writer gets the invalidation with its reply.
        if let Some(changes) = &effects.changes {
            let sent = self.pending.sent(&outcome.event);
            self.trackers.invalidate(changes, sent.as_deref().unwrap_or_default());
        }
        if removed.is_large() {
            self.background.put(removed);
        }
        if !published.is_empty() {
            self.interest.note();
            let current = self.pending.session();
            let is_own =
                matches!(outcome.event, Event::Replied { session, .. } if current == Some(session));
            let events = std::mem::take(&mut outcome.notifications);
            self.notifications.put_with_messages(flags, events, published, id.index(), is_own);
        } else if !outcome.notifications.is_empty() {
            self.notifications.put(flags, std::mem::take(&mut outcome.notifications), id.index());
        }
        let changes_sessions =
            matches!(outcome.event, Event::Opened { .. } | Event::Expired { .. })
                || effects.for_feeds.role_of.is_some();
        if let Some(id) = ended_session(&outcome.event) {
            self.session_ends.remember((id, outcome.fingerprints(id.0)));
        }
        let shared = self.feeds.select(&outcome, &effects.for_feeds);
        self.pending.settle(id.index(), outcome);
        // After `settle`, which tells this node which session is its own.
        if changes_sessions {
            self.publish_sessions();
        }
        if let Some(outcome) = shared {
            self.feeds.distribute(id.index(), &outcome, effects.for_feeds, &self.roster);
        }
        if let Some(last) = effects.vacated {
            self.vacancies.send_modify(|vacancies| vacancies.last = last);
        }
        deed
    }

    /// Every node applies an entry's reads, but only the submitter counts hits and misses.
    fn add_stats(&self, tally: KeyStats, event: &Event) {
        let current = self.pending.session();
        let is_own = matches!(event, Event::Replied { session, .. } if current == Some(*session));
        *self.tally.lock() += if is_own { tally } else { KeyStats { hits: 0, misses: 0, ..tally } };
    }

    pub(crate) fn stamp(&self) -> Timestamp {
        self.time.stamp(|| self.with(Keyspace::now))
    }

    /// Sets the applied position. Returns `true` if the leader or the membership has changed.
    pub fn advance(&self, id: LogId, membership: Option<StoredMembership>) -> bool {
        let mut position = self.position.lock();
        let is_new_term =
            position.applied.replace(id).is_none_or(|it| it.leader_id != id.leader_id);
        let has_moved = is_new_term || membership.is_some();
        if let Some(membership) = membership {
            position.membership = membership;
        }
        drop(position);
        self.applied.send_replace(id.index());
        has_moved
    }

    pub fn record_position(&self, recorder: &dyn Recorder) {
        let sessions = self.roster.replicas.borrow().clone();
        // Held to the end, so that an older position cannot overtake a newer one.
        let position = self.position.lock();
        if let Some(last) = position.applied {
            recorder.record_position(record::Position::new(
                last,
                position.membership.membership(),
                &sessions,
            ));
        }
    }

    pub fn applied_position(&self) -> Option<record::Position> {
        let (last, membership) = self.position();
        Some(record::Position::new(last?, membership.membership(), &self.roster.replicas.borrow()))
    }

    /// Reports the state after entry `last` to the test hook, if it asks for it.
    pub(crate) fn report_state(&self, last: LogId) {
        let look = self.test_hook.look(last.index());
        if look != Look::Away {
            let limits = self.limits();
            let seen = || test_hook::state(last, look, limits, &self.keyspace.read());
            self.test_hook.report(seen);
        }
    }

    /// Resets the applied position. The keyspace stays readable until a snapshot replaces it.
    pub fn forget_position(&self) {
        self.feeds.reset();
        self.session_ends.clear();
        *self.position.lock() = Position::default();
        if !self.is_light() {
            self.pending.leave_formation();
        }
        self.applied.send_replace(0);
    }

    pub fn position(&self) -> (Option<LogId>, StoredMembership) {
        let position = self.position.lock();
        (position.applied, position.membership.clone())
    }

    pub fn last_applied(&self) -> Option<LogId> {
        self.position.lock().applied
    }

    pub fn snapshot(&self) -> (SnapshotMeta, Snapshot) {
        // Entries are applied by one task, which also takes snapshots: position and keyspace agree.
        (self.snapshot_meta(), self.keyspace.read().snapshot())
    }

    pub fn snapshot_meta(&self) -> SnapshotMeta {
        let (last_log_id, last_membership) = self.position();
        SnapshotMeta { last_log_id, last_membership }
    }

    /// Replaces the state with a snapshot. Closes the feeds, which would miss the skipped entries.
    pub fn install(&self, meta: &SnapshotMeta, keyspace: Keyspace) {
        self.feeds.close_all();
        let index = meta.last_log_id.map_or(0, |id| id.index());
        let before = self.replace(keyspace, |recorder| recorder.record_snapshot(index));
        if !self.is_light() {
            self.notifications.mark_lost();
            self.notifications
                .lose_messages(self.with(Keyspace::message_count).since(before.message_count()));
            self.resynchronize(index, &before.excerpt(self.pending.node()));
        }
        self.background.put(before);
        self.test_hook.report(|| {
            let last = meta.last_log_id;
            test_hook::installed(last, &meta.last_membership, &self.keyspace.read())
        });
        let mut position = self.position.lock();
        position.applied = meta.last_log_id;
        position.membership = meta.last_membership.clone();
        drop(position);
        *self.awaited_snapshot.lock() = None;
        // Last, so that a task woken by the index sees everything above.
        self.applied.send_replace(index);
    }

    /// Completes pending calls and wakes all waiters after this node has skipped entries. `before`
    /// is the state of this node's session as its callers last saw it.
    pub(super) fn resynchronize(&self, index: u64, before: &Excerpt) {
        self.time.set_offset(self.with(Keyspace::offset));
        self.publish_users(true);
        self.session_ends_missed.send_replace(());
        self.wake_readers();
        let node = self.pending.node();
        self.pending.settle_snapshot(index, before, &self.with(|it| it.excerpt(node)));
        self.publish_sessions();
    }

    /// Wakes all waiters, because any key or claim may have changed.
    pub(super) fn wake_readers(&self) {
        self.trackers.invalidate_all();
        self.readers.wake(&Grown { is_any: true, ..Grown::default() });
        self.vacancies.send_modify(|vacancies| vacancies.generation += 1);
    }

    /// Answers reads from one instant, recording misses and overdue keys in `seen`. The answers can
    /// be completed without the lock.
    pub fn read(&self, at: Timestamp, requests: &[Request], seen: &mut Seen) -> Vec<Answer> {
        self.answer(&self.keyspace.read(), at, requests, seen)
    }

    /// Like [`Self::read`], but returns `None` if the state is being changed, or if the reads would
    /// touch more than `effort_max` elements.
    pub fn try_read(
        &self,
        at: Timestamp,
        requests: &[Request],
        effort_max: usize,
        seen: &mut Seen,
    ) -> Option<Vec<Answer>> {
        let keyspace = self.keyspace.try_read()?;
        let is_small = keyspace.effort_of(SessionId::default(), requests) <= effort_max;
        is_small.then(|| self.answer(&keyspace, at, requests, seen))
    }

    fn answer(
        &self,
        keyspace: &Keyspace,
        at: Timestamp,
        requests: &[Request],
        seen: &mut Seen,
    ) -> Vec<Answer> {
        let first = self.next_rng_seed.fetch_add(requests.len() as u64, Ordering::Relaxed);
        let mut tally = KeyStats::default();
        let read = |(request, n)| {
            keyspace.answer_counted(at, request, seen, first.wrapping_add(n), &mut tally)
        };
        let answers = requests.iter().zip(0..).map(read).collect();
        // The caller repeats a read that met an overdue key, so do not count it twice.
        if !seen.is_overdue {
            *self.tally.lock() += tally;
        }
        answers
    }

    pub fn drop_in_background(&self, value: impl Send + 'static) {
        self.background.put(value);
    }

    pub fn with<R>(&self, read: impl FnOnce(&Keyspace) -> R) -> R {
        read(&self.keyspace.read())
    }

    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub fn applied_index(&self) -> u64 {
        *self.applied.borrow()
    }

    /// Returns `true` if `node` is a voter in the applied membership.
    pub fn votes(&self, node: NodeId) -> bool {
        each_voter(&self.position.lock().membership).any(|voter| voter == node)
    }

    /// Returns the number of voters, if `node` is one, the configuration is not joint, and the last
    /// membership entry (at index `changed`) is applied.
    pub(super) fn stable_voter_count(
        &self,
        node: NodeId,
        changed: impl FnOnce() -> u64,
    ) -> Option<usize> {
        let position = self.position.lock();
        let [voters] = &position.membership.membership().get_joint_config()[..] else {
            return None;
        };
        let is_applied = position.applied.is_some_and(|id| id.index() >= changed());
        (is_applied && voters.contains(&node)).then_some(voters.len())
    }

    /// Returns the open sessions. Does not lock the keyspace.
    pub fn open_sessions(&self) -> OrdSet<SessionId> {
        self.roster.all.borrow().keys().copied().collect()
    }

    pub fn sessions(&self) -> watch::Receiver<SessionPeers> {
        self.roster.all.subscribe()
    }

    pub fn replicas(&self) -> watch::Receiver<SessionPeers> {
        self.roster.replicas.subscribe()
    }

    fn publish_sessions(&self) {
        self.publish_config();
        self.with(|keyspace| self.roster.read_from(keyspace));
    }
}
