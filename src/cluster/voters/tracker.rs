//! Remembers what the choice of voters depends on over time: leaving and dead nodes, the leader's
//! timers, and recent decisions.
//!
//! Timers restart with each leader. Every collection is bounded in age or size.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_base::ids::{NodeId, SessionId};
use quorate_base::ordered::OrdMap;
use quorate_base::time::{Timestamp, timeouts};
use quorate_raft::replica::roster::SessionPeers;
use quorate_raft::requests::departed::SessionTimeout;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::plan::Step;

/// A longer gap between polls means that the leader was stalled.
const STALL_THRESHOLD: Duration = timeouts::POLL_INTERVAL.saturating_mul(5);
/// How long a leave is remembered after its last announcement.
const LEAVER_RETENTION: Duration = Duration::from_secs(60);
const DEAD_NODES_MAX: usize = 1024;
const DECISIONS_MAX: usize = 32;

/// A decision of the leader about the voter set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastDecision {
    /// The time of the decision, by this node's clock.
    pub at: Timestamp,
    /// A human-readable description of the step and its reason.
    pub text: String,
}

#[derive(Debug)]
pub(crate) struct LeaderTimers {
    pub(crate) since: Instant,
    last_poll: Instant,
    pub(crate) sessions: OrdMap<SessionId, Instant>,
    pub(crate) lagging_since: OrdMap<NodeId, Instant>,
    pub(crate) sessionless_since: OrdMap<NodeId, Instant>,
}

/// What gossip and DNS say about the nodes that come and go.
#[derive(Clone, Debug, Default)]
pub struct Turnover {
    /// The live nodes that are receiving this cluster's state, and have no session yet.
    pub fetching: BTreeSet<NodeId>,
    pub leaving: BTreeSet<NodeId>,
    /// The members that have fallen silent without draining or leaving.
    pub silent: BTreeSet<NodeId>,
    /// The sessions that the leaders of this formation have ended for their silence, if DNS lists
    /// their addresses.
    pub timeouts: Vec<SessionTimeout>,
    /// The addresses of the DNS names among the seeds.
    pub listed: Vec<IpAddr>,
    /// The addresses that DNS has listed lately, and at which no node has joined yet.
    pub starting: Vec<IpAddr>,
    pub trusts_dns: bool,
    /// The addresses whose end DNS would show to this node. Empty unless it lists this node too.
    pub watched: Vec<IpAddr>,
}

impl Turnover {
    /// Returns the addresses whose end would let the other nodes continue.
    pub(super) fn provable(&self) -> &[IpAddr] {
        if self.trusts_dns { &self.watched } else { &[] }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Inner {
    /// When and in which session each node announced its leave. A newer session cancels it.
    pub(crate) leavers: OrdMap<NodeId, (Instant, Option<SessionId>)>,
    /// When each of the `leavers` last announced its leave.
    last_announced: OrdMap<NodeId, Instant>,
    pub(crate) gossip: Turnover,
    /// When this node first saw each draining node.
    pub(crate) draining: OrdMap<NodeId, Instant>,
    /// `None` unless this node is the leader.
    pub(crate) timers: Option<LeaderTimers>,
    decision: Option<LastDecision>,
    /// Recent decisions that made a change, oldest first. Kept after stepping down.
    decisions: VecDeque<LastDecision>,
    /// The last step logged, to suppress repeats.
    last_logged: Option<Step>,
}

#[derive(Debug, Default)]
pub(crate) struct VoterTracker {
    inner: Mutex<Inner>,
    /// Nodes that other nodes have reported permanently dead.
    reported_dead: Mutex<BTreeSet<NodeId>>,
    pub(crate) wake: Notify,
    /// The draining nodes that keep their votes by this leader's decision. Empty on other nodes.
    pub(crate) kept_drainers: watch::Sender<BTreeSet<NodeId>>,
    /// Set by tests that change the voter set manually.
    is_paused: AtomicBool,
}

impl VoterTracker {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::SeqCst)
    }

    pub(crate) fn record_dead(&self, node: NodeId) {
        let mut reported_dead = self.reported_dead.lock();
        if reported_dead.len() >= DEAD_NODES_MAX {
            // A forgotten voter is only replaced later.
            reported_dead.clear();
        }
        reported_dead.insert(node);
    }

    pub(crate) fn is_reported_dead(&self, node: NodeId) -> bool {
        self.reported_dead.lock().contains(&node)
    }

    /// Records that `node` is leaving. `session` is `None` if it has none yet.
    pub(crate) fn record_leaver(&self, node: NodeId, session: Option<SessionId>) {
        let mut inner = self.inner.lock();
        // Prune here too: a node that never leads does not call `update_timers`.
        inner.prune_leavers(Instant::now());
        inner.last_announced.insert(node, Instant::now());
        let previous = inner.leavers.get(&node);
        if previous.is_none_or(|(_, announced)| *announced < session) {
            inner.leavers.insert(node, (Instant::now(), session));
        }
        drop(inner);
        self.wake.notify_one();
    }

    pub(crate) fn set_draining(&self, nodes: &[NodeId]) {
        let mut inner = self.inner.lock();
        let draining = &mut inner.draining;
        let since = |node| draining.get(node).copied().unwrap_or_else(Instant::now);
        *draining = nodes.iter().map(|node| (*node, since(node))).collect();
    }

    pub(super) fn set_kept_drainers(&self, nodes: BTreeSet<NodeId>) {
        self.kept_drainers.send_if_modified(|kept| std::mem::replace(kept, nodes) != *kept);
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn pause(&self) {
        self.is_paused.store(true, Ordering::SeqCst);
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn resume(&self) {
        self.is_paused.store(false, Ordering::SeqCst);
    }

    pub(crate) fn leavers(&self, sessions: &SessionPeers) -> BTreeSet<NodeId> {
        let inner = self.inner.lock();
        let mut leavers: BTreeSet<_> = inner.leavers.keys().copied().collect();
        for (session, peer) in sessions.iter().filter(|_| !inner.leavers.is_empty()) {
            if inner
                .leavers
                .get(&peer.node)
                .is_some_and(|(_, announced)| Some(*session) > *announced)
            {
                leavers.remove(&peer.node);
            }
        }
        leavers
    }

    /// Returns the latest decision, if this node is the leader.
    pub(crate) fn decision(&self) -> Option<LastDecision> {
        self.inner.lock().decision.clone()
    }

    pub(crate) fn decisions(&self) -> Vec<LastDecision> {
        self.inner.lock().decisions.iter().cloned().collect()
    }

    /// Records a decision. Returns `true` if its step differs from the previous one.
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

    /// Resets the stall timer, so that a slow step does not count as a stall.
    pub(crate) fn mark_polled(&self) {
        if let Some(timers) = &mut self.inner.lock().timers {
            timers.last_poll = Instant::now();
        }
    }

    pub(crate) fn step_down(&self) {
        self.set_kept_drainers(BTreeSet::new());
        let mut inner = self.inner.lock();
        inner.timers = None;
        inner.decision = None;
    }
}

impl Inner {
    fn prune_leavers(&mut self, now: Instant) {
        self.last_announced.retain(|_, at| now.duration_since(*at) < LEAVER_RETENTION);
        self.leavers.retain(|node, _| self.last_announced.contains_key(node));
    }

    pub(crate) fn update_timers(&mut self, sessions: &SessionPeers) {
        let now = Instant::now();
        self.prune_leavers(now);
        let fresh = LeaderTimers {
            since: now,
            last_poll: now,
            sessions: OrdMap::new(),
            lagging_since: OrdMap::new(),
            sessionless_since: OrdMap::new(),
        };
        let timers = self.timers.get_or_insert(fresh);
        if now.duration_since(timers.last_poll) > STALL_THRESHOLD {
            // A stalled leader cannot tell which nodes were silent, so measure silence from now.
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
