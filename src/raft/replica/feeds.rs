//! Queues the results of log entries for the *light nodes* that this replica serves. They have no
//! copy of the state, so each learns from its queue, or *feed*, what its writes have done.
//!
//! `light/gateway.rs` sends them. Invariant: after its beginning, a feed has the outcome of every
//! entry that concerns its node, in log order, or it is closed.
//!
//! An [`Excerpt`] is the part of the state that belongs to one session, including its bound values.
//! The last one of an ended session is kept, so that a light node which was cut off can restore
//! exactly what was removed.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::codec;
use quorate_base::ids::{NodeId, SessionId};
use quorate_base::ordered::OrdMap;
use quorate_data::command::Action;
use quorate_data::command::entry::SessionRole;
use quorate_data::keyspace::{Event, Excerpt, ExcerptChange, Keyspace, Outcome};
use tokio::sync::{Notify, watch};

use super::feed_wire::{Down, EndedSession, EntryOutcome, RosterUpdate, append_frames};
use super::roster::Roster;

/// Once all queues together exceed this size, each one above [`BACKLOG_MIN`] is closed.
const QUEUED_MAX: usize = 256 * 1024 * 1024;
const BACKLOG_MIN: usize = 1024 * 1024;
/// Up to this total size, the excerpts of ended sessions are kept even after the log is purged.
const REMEMBERED_MIN: usize = 32 * 1024 * 1024;
/// Maximum total size of the excerpts of ended sessions.
const REMEMBERED_MAX: usize = 256 * 1024 * 1024;
/// Estimated memory of an excerpt beyond its encoded size.
const EXCERPT_COST: usize = 2048;

#[derive(Debug, Default)]
struct Queue {
    frames: Vec<Bytes>,
    bytes: usize,
    is_closed: bool,
}

/// The queue to one light node.
#[derive(Debug)]
pub struct Feed {
    queue: Mutex<Queue>,
    filled: Notify,
    /// The size of all queues of this gateway.
    total: Arc<AtomicUsize>,
    /// The newest session sent to the node.
    roster: Mutex<SessionId>,
    pub session: Mutex<Option<SessionId>>,
    /// Whether a frame has arrived from the node since the last renewal.
    pub is_heard: AtomicBool,
    /// Whether the node's last ping reported a lack of processor time. Set until the first ping.
    pub is_late: AtomicBool,
}

impl Feed {
    /// Queues `message`, or closes the feed if it has a backlog and the gateway's queues are full.
    ///
    /// The apply task calls this, so it cannot wait for a slow node. Skipping a message would leave
    /// the node with a wrong state, whereas a closed feed makes it start a new one.
    pub fn push(&self, message: &Down) {
        let mut frames = Vec::new();
        append_frames(&mut frames, message);
        let bytes = frames.iter().map(Bytes::len).sum();
        let mut queue = self.queue.lock();
        queue.is_closed |=
            queue.bytes > BACKLOG_MIN && self.total.load(Ordering::Relaxed) > QUEUED_MAX;
        if !queue.is_closed {
            self.total.fetch_add(bytes, Ordering::Relaxed);
            queue.bytes += bytes;
            queue.frames.append(&mut frames);
        }
        self.filled.notify_one();
    }

    /// Waits for frames to send. Returns `None` once the feed is closed.
    pub async fn take(&self) -> Option<Vec<Bytes>> {
        self.filled.notified().await;
        let mut queue = self.queue.lock();
        self.total.fetch_sub(std::mem::take(&mut queue.bytes), Ordering::Relaxed);
        (!queue.is_closed).then(|| std::mem::take(&mut queue.frames))
    }

    fn close(&self) {
        self.queue.lock().is_closed = true;
        self.filled.notify_one();
    }

    /// Returns `true` if `session` has not been sent to the node yet.
    pub fn is_behind(&self, session: SessionId) -> bool {
        *self.roster.lock() < session
    }

    /// Queues the roster's changes, using `wrap` to build the message.
    pub fn push_roster(
        &self,
        roster: &Roster,
        ended: &[EndedSession],
        wrap: impl FnOnce(RosterUpdate) -> Down,
    ) {
        // Held to the end, so that an older update cannot overtake a newer one.
        let mut last = self.roster.lock();
        let replicas = roster.replicas.borrow().keys().copied().collect();
        let all = roster.all.borrow();
        let new = all.range((Bound::Excluded(*last), Bound::Unbounded));
        let opened: Vec<_> = new.map(|(id, it)| (*id, it.node, it.placement.clone())).collect();
        drop(all);
        *last = opened.last().map_or(*last, |(id, ..)| *id);
        self.push(&wrap(RosterUpdate { opened, ended: ended.to_vec(), replicas }));
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.total.fetch_sub(self.queue.get_mut().bytes, Ordering::Relaxed);
    }
}

/// The effects of an entry on light nodes, in addition to its [`Outcome`].
#[derive(Debug, Default)]
pub(super) struct FeedEffects {
    pub(super) changes: OrdMap<SessionId, Vec<ExcerptChange>>,
    /// The session whose role the entry may have changed.
    pub(super) role_of: Option<SessionId>,
    /// The last excerpt of a light session that the entry may have ended.
    pub(super) last_excerpt: Option<Box<Excerpt>>,
    pub(super) has_messages: bool,
}

/// The last excerpt of an ended session.
#[derive(Debug)]
struct Remembered {
    /// The entry that ended the session.
    index: u64,
    excerpt: Excerpt,
    size: usize,
}

/// All feeds of this gateway, by light node.
#[derive(Debug, Default)]
pub struct Feeds {
    pub open: watch::Sender<OrdMap<NodeId, Arc<Feed>>>,
    total: Arc<AtomicUsize>,
    /// Ended sessions that have not yet been reported to all light nodes.
    pub ended: Mutex<Vec<EndedSession>>,
    /// The last excerpts of ended sessions, oldest first, and their total size.
    remembered: Mutex<(VecDeque<Remembered>, usize)>,
}

impl Feeds {
    pub fn is_empty(&self) -> bool {
        self.open.borrow().is_empty()
    }

    pub fn all(&self) -> Vec<Arc<Feed>> {
        self.open.borrow().values().cloned().collect()
    }

    /// Creates a feed, which gets no outcomes until it is passed to [`Self::insert`].
    pub fn create(&self, session: Option<SessionId>, roster: SessionId) -> Arc<Feed> {
        Arc::new(Feed {
            queue: Mutex::default(),
            filled: Notify::new(),
            total: Arc::clone(&self.total),
            roster: Mutex::new(roster),
            session: Mutex::new(session),
            is_heard: AtomicBool::new(true),
            is_late: AtomicBool::new(true),
        })
    }

    /// Registers `feed` for the outcomes of later entries, and closes the node's previous feed.
    pub fn insert(&self, node: NodeId, feed: Arc<Feed>) {
        self.open.send_modify(|open| open.insert(node, feed).iter().for_each(|old| old.close()));
    }

    /// Unregisters `feed`, unless a newer feed of the same node has replaced it.
    pub fn remove(&self, node: NodeId, feed: &Arc<Feed>) {
        self.open.send_if_modified(|open| {
            open.get(&node).is_some_and(|it| Arc::ptr_eq(it, feed)) && open.remove(&node).is_some()
        });
        // No round runs without a feed, so the next node would hear of these ends much later.
        let open = self.open.borrow();
        if open.is_empty() {
            self.ended.lock().clear();
        }
    }

    pub fn close_all(&self) {
        self.open.send_replace(OrdMap::new()).values().for_each(|feed| feed.close());
        self.ended.lock().clear();
    }

    /// Closes all feeds and forgets the ended sessions, because this node drops its log.
    pub(super) fn reset(&self) {
        self.close_all();
        *self.remembered.lock() = Default::default();
    }

    pub fn push_to_all(&self, message: &Down) {
        self.open.borrow().values().for_each(|feed| feed.push(message));
    }

    /// Returns the last excerpt of an ended session of `node`.
    pub fn recall(&self, node: NodeId, session: SessionId) -> Option<Excerpt> {
        let is_wanted = |it: &&Excerpt| {
            it.session.as_ref().is_some_and(|(id, it)| (*id, it.node) == (session, node))
        };
        self.remembered.lock().0.iter().map(|it| &it.excerpt).rfind(is_wanted).cloned()
    }

    fn remember(&self, index: u64, excerpt: Excerpt) {
        let size = codec::size_of(&excerpt) + EXCERPT_COST;
        let (excerpts, total) = &mut *self.remembered.lock();
        excerpts.push_back(Remembered { index, excerpt, size });
        *total += size;
        while let Some(oldest) = excerpts.pop_front_if(|_| *total > REMEMBERED_MAX) {
            *total -= oldest.size;
        }
    }

    /// Drops old excerpts of sessions that ended at or before `purged`.
    ///
    /// Later ones stay, because a replica could still learn of their end from the log.
    pub(crate) fn trim_excerpts(&self, purged: u64) {
        let (excerpts, total) = &mut *self.remembered.lock();
        while let Some(oldest) =
            excerpts.pop_front_if(|it| *total > REMEMBERED_MIN && it.index <= purged)
        {
            *total -= oldest.size;
        }
    }

    /// Clones the parts of `outcome` that [`Self::distribute`] needs, if any.
    pub(super) fn select(&self, outcome: &Outcome, effects: &FeedEffects) -> Option<Outcome> {
        (!self.is_empty() || effects.last_excerpt.is_some()).then(|| Outcome {
            event: outcome.event.clone(),
            served: outcome.served.clone(),
            taken: outcome.taken.clone(),
            notifications: Vec::new(),
        })
    }

    /// Queues each light node's part of an entry's outcome. `roster` already reflects the entry.
    pub(super) fn distribute(
        &self,
        index: u64,
        outcome: &Outcome,
        effects: FeedEffects,
        roster: &Roster,
    ) {
        let ended = ended_session(&outcome.event);
        // Remember it even without any feed, because the node may attach here later.
        if let Some(excerpt) = effects.last_excerpt.filter(|_| ended.is_some()) {
            self.remember(index, *excerpt);
        }
        let open = self.open.borrow();
        if open.is_empty() {
            return;
        }
        if let Some((session, node)) = ended {
            let bound = outcome.taken.iter().map(|(_, items)| items.len()).sum();
            self.ended.lock().push(EndedSession { session, node, bound });
        }
        let node_of = |session: SessionId| {
            let node = ended.filter(|(id, _)| *id == session).map(|(_, node)| node);
            node.or_else(|| Some(roster.all.borrow().get(&session)?.node))
                .filter(|it| open.contains_key(it))
        };
        let mut parts: OrdMap<NodeId, EntryOutcome> = OrdMap::new();
        if let Some(session) = session_of(&outcome.event).or(effects.role_of)
            && let Some(node) = node_of(session)
        {
            let part = parts.entry(node).or_default();
            (part.event, part.role) = (Some(outcome.event.clone()), roster.role(session));
            // An entry removes only the bound state of the session that it is about.
            (part.taken, part.has_messages) = (outcome.taken.clone(), effects.has_messages);
        }
        for served in &outcome.served {
            if let Some(node) = node_of(served.0.session) {
                parts.entry(node).or_default().served.push(served.clone());
            }
        }
        for (session, changes) in effects.changes {
            if let Some(node) = node_of(session).filter(|node| ended != Some((session, *node))) {
                parts.entry(node).or_default().changes = changes;
            }
        }
        for (feed, part) in parts.into_iter().filter_map(|(node, it)| Some((open.get(&node)?, it)))
        {
            let changes_session =
                matches!(part.event, Some(Event::Opened { .. } | Event::Expired { .. }));
            let session = part.role.and(session_of(&outcome.event));
            feed.push(&Down::Applied(Box::new(EntryOutcome { index, ..part })));
            if changes_session {
                *feed.session.lock() = session;
                feed.push_roster(roster, &self.ended.lock().clone(), Down::Roster);
            }
        }
    }
}

const fn session_of(event: &Event) -> Option<SessionId> {
    match event {
        Event::Opened { session, .. }
        | Event::Replied { session, .. }
        | Event::Stale { session, .. }
        | Event::Gap { session, .. }
        | Event::Expired { session, .. } => Some(*session),
        // The node has been told of its session's end before.
        Event::NoSession { .. } | Event::Nothing => None,
    }
}

/// Returns the session that `event` has ended, by expiry or because its node opened another.
pub(super) const fn ended_session(event: &Event) -> Option<(SessionId, NodeId)> {
    if let Event::Expired { session, node } | Event::Opened { replaced: Some(session), node, .. } =
        event
    {
        return Some((*session, *node));
    }
    None
}

/// Returns the excerpt of the session that `action` may end, if its node may be light.
///
/// Call it before applying the entry, which removes that state.
pub(super) fn excerpt_before(keyspace: &Keyspace, action: &Action) -> Option<Box<Excerpt>> {
    let sessions = keyspace.sessions();
    let ending = if let Action::Expire { session } = action {
        sessions.get(session)
    } else {
        let node = action.opens()?;
        sessions.values().find(|it| it.node == node)
    };
    // A node stays light for a while after its role has changed, so look at the whole fleet.
    let has_light_nodes = sessions.values().any(|it| it.role != SessionRole::Pinned);
    ending.filter(|_| has_light_nodes).map(|it| Box::new(keyspace.excerpt(it.node)))
}

#[cfg(test)]
mod tests {
    use quorate_base::ids::Placement;
    use quorate_data::keyspace::Session;

    use super::*;

    #[test]
    fn an_excerpt_stays_while_its_end_is_in_the_log_up_to_a_limit() {
        let feeds = Feeds::default();
        let node = NodeId::from_random(1);
        let name = Bytes::from(vec![0; REMEMBERED_MIN * 3 / 4]);
        for index in 1..=12 {
            let placement = Placement::new("light", ([10, 0, 0, 1], 7000).into());
            let mut excerpt = Excerpt::default();
            excerpt.session = Some((SessionId(index), Session::new(node, placement, 0)));
            excerpt.claims.insert(name.clone(), (1, false));
            feeds.remember(index, excerpt);
        }
        for (purged, oldest) in [(0, 3), (5, 6), (12, 12)] {
            feeds.trim_excerpts(purged);
            let found = (1..=12).find(|id| feeds.recall(node, SessionId(*id)).is_some());
            assert_eq!(found, Some(oldest));
        }
    }
}
