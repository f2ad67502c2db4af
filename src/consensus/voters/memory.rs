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
const STALL: Duration = Duration::from_millis(500);
/// For how long it is remembered that a node leaves.
const REMEMBERED: Duration = Duration::from_secs(60);
/// How many of the gone are remembered.
const GONE_MAX: usize = 1024;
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
pub(crate) struct Term {
    pub(crate) since: Instant,
    looked: Instant,
    pub(crate) sessions: BTreeMap<SessionId, Instant>,
    /// Learners that are not near, or have no session, and since when.
    pub(crate) far: BTreeMap<NodeId, Instant>,
    pub(crate) strangers: BTreeMap<NodeId, Instant>,
}

/// The leader's part of the memory, and who leaves.
#[derive(Debug, Default)]
pub(crate) struct Inner {
    /// Who leaves, since when, and with which session by its own word: a younger one is of another start.
    pub(crate) leavers: BTreeMap<NodeId, (Instant, Option<SessionId>)>,
    /// The nodes that drain, and since when this node knows it.
    pub(crate) draining: BTreeMap<NodeId, Instant>,
    /// None while this node does not lead.
    pub(crate) term: Option<Term>,
    decision: Option<LastDecision>,
    /// The latest that changed something, the oldest first; they outlast the lead.
    decisions: VecDeque<LastDecision>,
    /// The step that was logged last: the reasons of one step differ by their figures alone.
    logged: Option<Step>,
}

/// The manager's memory.
#[derive(Debug, Default)]
pub(crate) struct VoterMemory {
    inner: Mutex<Inner>,
    /// The nodes that are known to be gone by the word of others.
    gone: Mutex<BTreeSet<NodeId>>,
    pub(crate) wake: Notify,
    /// Set where a test moves the votes itself.
    is_resting: AtomicBool,
}

impl VoterMemory {
    /// Lets a leader look at its clocks.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Tells whether a test moves the votes itself.
    pub(crate) fn is_resting(&self) -> bool {
        self.is_resting.load(Ordering::SeqCst)
    }

    /// Notes the word of another node that a process has ended and cannot come back.
    pub(crate) fn note_gone(&self, node: NodeId) {
        let mut gone = self.gone.lock();
        if gone.len() < GONE_MAX {
            gone.insert(node);
        }
    }

    /// Tells whether a node is gone by the word of another.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        self.gone.lock().contains(&node)
    }

    /// Notes that the process of a node leaves that has this session; none if it has none yet.
    pub(crate) fn note_leaver(&self, node: NodeId, session: Option<SessionId>) {
        let mut inner = self.inner.lock();
        // Who never leads is told of leaves, too.
        inner.forget_leavers(Instant::now());
        let known = inner.leavers.get(&node);
        if known.is_none_or(|(_, of)| *of < session) {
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
    pub(crate) fn rest(&self) {
        self.is_resting.store(true, Ordering::SeqCst);
    }

    /// Takes the votes up again.
    #[cfg(test)]
    pub(crate) fn go_on(&self) {
        self.is_resting.store(false, Ordering::SeqCst);
    }

    /// Who is known to leave, those not counted that have left and come back since.
    pub(crate) fn leavers(&self, sessions: &SessionPeers) -> BTreeSet<NodeId> {
        let is_back = |node: NodeId, of: Option<SessionId>| {
            sessions.iter().any(|(session, peer)| peer.node == node && Some(*session) > of)
        };
        let inner = self.inner.lock();
        let leavers = inner.leavers.iter().filter(|(node, (_, of))| !is_back(**node, *of));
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
    pub(super) fn note(&self, step: &Step, text: String, now: impl FnOnce() -> Timestamp) -> bool {
        let mut inner = self.inner.lock();
        let is_new = inner.logged.as_ref() != Some(step);
        if is_new {
            inner.logged = Some(step.clone());
        }
        if inner.decision.as_ref().is_none_or(|last| last.text != text) {
            let decision = LastDecision { at: now(), text };
            if is_new && !matches!(step, Step::Rest | Step::Wait) {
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
    pub(crate) fn mark_looked(&self) {
        if let Some(term) = &mut self.inner.lock().term {
            term.looked = Instant::now();
        }
    }

    /// Forgets what a leader remembers.
    pub(crate) fn step_down(&self) {
        let mut inner = self.inner.lock();
        inner.term = None;
        inner.decision = None;
    }
}

impl Inner {
    /// Forgets who left long ago.
    fn forget_leavers(&mut self, now: Instant) {
        self.leavers.retain(|_, (since, _)| now.duration_since(*since) < REMEMBERED);
    }

    /// Starts the clocks of a new leader, and those of one that was stalled: it cannot tell who was silent meanwhile.
    pub(crate) fn start_clocks(&mut self, sessions: &SessionPeers) {
        let now = Instant::now();
        self.forget_leavers(now);
        let fresh = Term {
            since: now,
            looked: now,
            sessions: BTreeMap::new(),
            far: BTreeMap::new(),
            strangers: BTreeMap::new(),
        };
        let term = self.term.get_or_insert(fresh);
        if now.duration_since(term.looked) > STALL {
            term.since = now;
        }
        term.looked = now;
        term.sessions.retain(|session, _| sessions.contains_key(session));
        for session in sessions.keys() {
            term.sessions.entry(*session).or_insert(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_leave_is_kept_for_the_youngest_session_and_not_for_ever() {
        let memory = VoterMemory::default();
        let node = NodeId::from_random(1);
        let of = |session: Option<u64>| session.map(SessionId);
        for (told, kept) in [(None, None), (Some(7), Some(7)), (Some(3), Some(7)), (None, Some(7))]
        {
            memory.note_leaver(node, of(told));
            assert_eq!(memory.inner.lock().leavers.get(&node).unwrap().1, of(kept));
        }
        for number in 2..=100 {
            memory.note_leaver(NodeId::from_random(number), None);
        }
        assert_eq!(memory.inner.lock().leavers.len(), 100);
        tokio::time::advance(REMEMBERED).await;
        memory.note_leaver(node, of(Some(9)));
        assert_eq!(memory.inner.lock().leavers.len(), 1, "the others left long ago");
    }
}
