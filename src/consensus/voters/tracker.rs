//! What a node remembers for the choice of voters: leaving nodes, dead nodes, and on the leader
//! when it first saw each node.
//!
//! The clocks restart with each leader. Also keeps the last decision. Invariant: all of it is
//! bounded in time or number.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::plan::Step;
use crate::consensus::replica::state::SessionPeers;
use crate::ids::{NodeId, SessionId};
use crate::time::Timestamp;

/// A leader that has not looked for this long was stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);
/// For how long it is remembered that a node leaves.
const LEAVER_RETENTION: Duration = Duration::from_secs(60);
/// How many of the gone are remembered.
const DEAD_NODES_MAX: usize = 1024;
/// How many changes are remembered.
const DECISIONS_MAX: usize = 32;

/// What the manager decided last, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastDecision {
    /// When it came to it, by this node's clock.
    pub at: Timestamp,
    /// What it does and why, for people.
    pub text: String,
}

/// The clocks of a leader.
#[derive(Debug)]
pub(crate) struct LeaderTimers {
    pub(crate) since: Instant,
    last_poll: Instant,
    pub(crate) sessions: BTreeMap<SessionId, Instant>,
    /// Learners that are not near, or have no session, and since when.
    pub(crate) lagging_since: BTreeMap<NodeId, Instant>,
    pub(crate) sessionless_since: BTreeMap<NodeId, Instant>,
}

/// The leader's part of the memory, and who leaves.
#[derive(Debug, Default)]
pub(crate) struct Inner {
    /// Who leaves, since when, and with which session by its own word: a younger one is of another start.
    pub(crate) leavers: BTreeMap<NodeId, (Instant, Option<SessionId>)>,
    /// The nodes that drain, and since when this node knows it.
    pub(crate) draining: BTreeMap<NodeId, Instant>,
    /// None while this node does not lead.
    pub(crate) timers: Option<LeaderTimers>,
    decision: Option<LastDecision>,
    /// The latest that changed something, the oldest first; they outlast the lead.
    decisions: VecDeque<LastDecision>,
    /// The step that was logged last: the reasons of one step differ by their figures alone.
    last_logged: Option<Step>,
}

/// The manager's memory.
#[derive(Debug, Default)]
pub(crate) struct VoterTracker {
    inner: Mutex<Inner>,
    /// The nodes that are known to be gone by the word of others.
    reported_dead: Mutex<BTreeSet<NodeId>>,
    pub(crate) wake: Notify,
    /// Set where a test moves the votes itself.
    is_paused: AtomicBool,
}

impl VoterTracker {
    /// Lets a leader look at its clocks.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Tells whether a test moves the votes itself.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::SeqCst)
    }

    /// Notes the word of another node that a process has ended and cannot come back.
    pub(crate) fn record_dead(&self, node: NodeId) {
        let mut reported_dead = self.reported_dead.lock();
        if reported_dead.len() < DEAD_NODES_MAX {
            reported_dead.insert(node);
        }
    }

    /// Tells whether a node is gone by the word of another.
    pub(crate) fn is_reported_dead(&self, node: NodeId) -> bool {
        self.reported_dead.lock().contains(&node)
    }

    /// Notes that the process of a node leaves that has this session; none if it has none yet.
    pub(crate) fn record_leaver(&self, node: NodeId, session: Option<SessionId>) {
        let mut inner = self.inner.lock();
        // Who never leads is told of leaves, too.
        inner.prune_leavers(Instant::now());
        let previous = inner.leavers.get(&node);
        if previous.is_none_or(|(_, announced)| *announced < session) {
            inner.leavers.insert(node, (Instant::now(), session));
        }
        drop(inner);
        self.wake.notify_one();
    }

    /// Replaces the set of nodes that drain.
    pub(crate) fn set_draining(&self, nodes: &[NodeId]) {
        let draining = &mut self.inner.lock().draining;
        let since = |node| draining.get(node).copied().unwrap_or_else(Instant::now);
        *draining = nodes.iter().map(|node| (*node, since(node))).collect();
    }

    /// Leaves the votes to the test.
    #[cfg(test)]
    pub(crate) fn pause(&self) {
        self.is_paused.store(true, Ordering::SeqCst);
    }

    /// Takes the votes up again.
    #[cfg(test)]
    pub(crate) fn resume(&self) {
        self.is_paused.store(false, Ordering::SeqCst);
    }

    /// Who is known to leave, those not counted that have left and come back since.
    pub(crate) fn leavers(&self, sessions: &SessionPeers) -> BTreeSet<NodeId> {
        let has_rejoined = |node: NodeId, announced: Option<SessionId>| {
            sessions.iter().any(|(session, peer)| peer.node == node && Some(*session) > announced)
        };
        let inner = self.inner.lock();
        let leavers =
            inner.leavers.iter().filter(|(node, (_, announced))| !has_rejoined(**node, *announced));
        leavers.map(|(node, _)| *node).collect()
    }

    /// What was decided last on this node, if it leads.
    pub(crate) fn decision(&self) -> Option<LastDecision> {
        self.inner.lock().decision.clone()
    }

    /// The latest decisions that changed something, the oldest first.
    pub(crate) fn decisions(&self) -> Vec<LastDecision> {
        self.inner.lock().decisions.iter().cloned().collect()
    }

    /// Notes the decision, if it is another one. Tells whether its step is another one than that of the last.
    pub(super) fn record_decision(
        &self,
        step: &Step,
        text: String,
        now: impl FnOnce() -> Timestamp,
    ) -> bool {
        let mut inner = self.inner.lock();
        let is_new = inner.last_logged.as_ref() != Some(step);
        if is_new {
            inner.last_logged = Some(step.clone());
        }
        if inner.decision.as_ref().is_none_or(|last| last.text != text) {
            let decision = LastDecision { at: now(), text };
            if is_new && !matches!(step, Step::Idle | Step::Wait) {
                if inner.decisions.len() >= DECISIONS_MAX {
                    inner.decisions.pop_front();
                }
                inner.decisions.push_back(decision.clone());
            }
            inner.decision = Some(decision);
        }
        is_new
    }

    /// Notes that the time since the last look was spent on its step.
    pub(crate) fn mark_polled(&self) {
        if let Some(timers) = &mut self.inner.lock().timers {
            timers.last_poll = Instant::now();
        }
    }

    /// Forgets what a leader remembers.
    pub(crate) fn step_down(&self) {
        let mut inner = self.inner.lock();
        inner.timers = None;
        inner.decision = None;
    }
}

impl Inner {
    /// Forgets who left long ago.
    fn prune_leavers(&mut self, now: Instant) {
        self.leavers.retain(|_, (since, _)| now.duration_since(*since) < LEAVER_RETENTION);
    }

    /// Starts the clocks of a new leader, and those of one that was stalled: it cannot tell who was silent meanwhile.
    pub(crate) fn update_timers(&mut self, sessions: &SessionPeers) {
        let now = Instant::now();
        self.prune_leavers(now);
        let fresh = LeaderTimers {
            since: now,
            last_poll: now,
            sessions: BTreeMap::new(),
            lagging_since: BTreeMap::new(),
            sessionless_since: BTreeMap::new(),
        };
        let timers = self.timers.get_or_insert(fresh);
        if now.duration_since(timers.last_poll) > STALL_THRESHOLD {
            timers.since = now;
        }
        timers.last_poll = now;
        timers.sessions.retain(|session, _| sessions.contains_key(session));
        for session in sessions.keys() {
            timers.sessions.entry(*session).or_insert(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_leave_record_keeps_the_newest_session_and_expires() {
        let tracker = VoterTracker::default();
        let node = NodeId::from_random(1);
        let session_id = |session: Option<u64>| session.map(SessionId);
        for (reported, expected) in
            [(None, None), (Some(7), Some(7)), (Some(3), Some(7)), (None, Some(7))]
        {
            tracker.record_leaver(node, session_id(reported));
            assert_eq!(tracker.inner.lock().leavers.get(&node).unwrap().1, session_id(expected));
        }
        for number in 2..=100 {
            tracker.record_leaver(NodeId::from_random(number), None);
        }
        assert_eq!(tracker.inner.lock().leavers.len(), 100);
        tokio::time::advance(LEAVER_RETENTION).await;
        tracker.record_leaver(node, session_id(Some(9)));
        assert_eq!(tracker.inner.lock().leavers.len(), 1, "the others left long ago");
    }
}
