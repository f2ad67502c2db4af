//! Opens, renews and ends sessions, and advances the replicated clock when a key is due.
//!
//! Has both the leader's side and the side of the session's node. Invariant: only a committed entry
//! ends a session, and only after the current leader has itself waited `session_timeout`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::time::beat;
use quorate_data::command::Action;
use quorate_data::command::entry::SessionRole;
use tokio::time::{Instant, sleep};

use super::features::review;
use super::session_ends;
use super::shared::Requests;
use crate::observers::compaction::Compaction;
use crate::replica::wire::{Answer, Call};

/// Maximum interval between checks for expired sessions and keys.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval, so that keys that expire in quick succession share one entry.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Number of sessions that are ended together, as when a machine has died.
const EXPIRY_BATCH_LEN: usize = 32;
/// After this long without a leader, observers have begun to search for other sources.
const LONG_HALT: Duration = Duration::from_secs(2);
/// How long that search can take in a large or overloaded fleet. No session ends meanwhile.
const SEARCH_GRACE: Duration = Duration::from_secs(8);

impl Requests {
    /// Renews a session, if this node leads and knows it.
    pub fn renew_session(&self, session: SessionId) -> Answer {
        let not_leader = || Answer::NotLeader { leader: self.observers.leader() };
        if !self.replica.is_leader() {
            return not_leader();
        }
        self.session_clocks.touch_directly(session);
        // The leader may not have applied the session's `Open` entry yet. Check for that before
        // `is_open`, or the entry could be applied between the two reads.
        let is_caught_up = self.replica.has_applied_term()
            && self.replica.state.applied_index() >= self.replica.links.committed();
        let is_open = self.replica.state.is_open(session);
        match (is_open, is_caught_up) {
            (true, _) => Answer::Done,
            (false, true) => Answer::NoSession,
            (false, false) => not_leader(),
        }
    }

    pub async fn open_session(
        &self,
        nonce: u64,
        node: NodeId,
        placement: Placement,
        role: SessionRole,
    ) -> Answer {
        review::before_session(self).await;
        let open = if role.has_copy() {
            Action::Open { nonce, node, placement }
        } else {
            Action::open_light(nonce, node, placement, role)
        };
        let proposed = self.propose(open).await;
        if !matches!(proposed, Answer::Done) {
            return proposed;
        }
        let opened = self.replica.state.with(|keyspace| {
            let mut sessions = keyspace.sessions().iter();
            sessions
                .find(|(_, open)| open.node == node && open.is_opened_by(nonce))
                .map(|(id, _)| *id)
        });
        opened.map_or(Answer::NoSession, |session| Answer::Opened { session })
    }
}

/// Compacts the log and, on the leader, expires sessions and keys. Runs until the node is dropped.
pub async fn run(shared: Arc<Requests>) {
    let mut pause = POLL_INTERVAL_MIN;
    let mut compaction = Compaction::default();
    let mut last_led = Instant::now();
    let mut grace_end = Instant::now();
    let mut last_term = None;
    let is_search_slow =
        || shared.replica.pace() > 1 || shared.replica.links.transport.load().slowdown() > 1;
    let mut sessions = shared.replica.state.roster.all.subscribe();
    sessions.mark_changed();
    loop {
        if pause < POLL_INTERVAL {
            sleep(pause).await;
        } else {
            next_poll(&shared).await;
        }
        pause = POLL_INTERVAL;
        compaction.trim_log(&shared.observers).await;
        shared.drop_idle_fork();
        if sessions.borrow_and_update().has_changed() {
            shared.departed.observe(&shared.replica);
        }
        let has_quorum = shared.observers.has_live_leader();
        let now = Instant::now();
        if has_quorum {
            last_led = now;
        } else if now - last_led > LONG_HALT && is_search_slow() {
            grace_end = now + SEARCH_GRACE;
        }
        if !shared.replica.is_leader() {
            shared.session_clocks.step_down();
            continue;
        }
        // Another node may have led since the last check, and heard from the sessions.
        let term = current_term(&shared);
        if std::mem::replace(&mut last_term, term) != term {
            shared.session_clocks.step_down();
        }
        let silent =
            shared.session_clocks.timed_out(&shared.replica, has_quorum && now >= grace_end);
        // Without a quorum, no expiry can commit.
        if !has_quorum {
            continue;
        }
        for group in silent.chunks(EXPIRY_BATCH_LEN) {
            join_all(group.iter().map(|session| end_if_silent(&shared, *session, now, term))).await;
        }
        let due = || shared.replica.state.with(quorate_data::keyspace::Keyspace::next_deadline);
        if due().is_some_and(|due| due <= shared.replica.state.stamp()) {
            shared.propose(Action::Tick).await;
        }
        if let Some(due) = due() {
            let left = due.as_millis().saturating_sub(shared.replica.state.time.now().as_millis());
            pause = Duration::from_millis(left).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL);
        }
    }
}

/// Waits for the next check of sessions and keys. An idle leader skips one at which nothing can be due.
async fn next_poll(shared: &Requests) {
    let (replica, rest) = (&shared.replica, shared.observers.poll_interval());
    if !replica.is_leader() {
        return beat::next(rest).await;
    }
    let mut applied = replica.state.applied();
    applied.mark_unchanged();
    let next_key = replica.state.with(quorate_data::keyspace::Keyspace::next_deadline);
    let may_rest = replica.links.transport.load().pressure() == 0
        && next_key.is_none_or(|due| due > replica.state.time.now().saturating_add(rest))
        && shared.session_clocks.longest_silence() + rest < replica.timing().session_timeout;
    if may_rest {
        tokio::select! {
            biased;
            () = beat::next(rest) => return,
            // The entry may have set a deadline.
            _ = applied.changed() => {}
        }
    }
    beat::next(POLL_INTERVAL).await;
}

fn current_term(shared: &Requests) -> Option<u64> {
    shared.replica.log.vote().map(|vote| vote.leader_id.term)
}

/// Ends a session that had timed out at `due`, while this node led in `term`.
async fn end_if_silent(shared: &Requests, session: SessionId, due: Instant, term: Option<u64>) {
    // Decide only under the lock: earlier expiries and scripts can take long. Meanwhile the session
    // may have been renewed, here or at another leader.
    let mut order = shared.order.state.lock().await;
    let is_silent = shared.session_clocks.idle_time(session) > Some(due.elapsed());
    if !is_silent || current_term(shared) != term {
        return;
    }
    let node =
        shared.replica.state.with(|keyspace| keyspace.sessions().get(&session).map(|s| s.node));
    // Recorded first, so that a leave sees either the open session or its timeout. The record
    // stays if the proposal fails, because the next leader may still commit it.
    shared.departed.record_timeout(session);
    let timeout = shared.replica.timing().session_timeout;
    let node = node.map(tracing::field::display);
    tracing::warn!(%session, node, ?timeout, "ending a session that was silent for too long");
    let appended = shared.append_locked(&mut order, Action::Expire { session }).boxed().await;
    drop(order);
    if let Ok(outcome) = appended {
        // If this fails, the session stays open and times out again.
        let _outcome = outcome.await;
    }
}

/// The task that keeps this node's session alive at the leader. Runs until the node is dropped.
pub async fn keep_session(shared: Arc<Requests>) {
    tokio::join!(renew(&shared), session_ends::fetch_after_snapshots(&shared));
}

async fn renew(shared: &Requests) {
    let mut ticks = shared.replica.ticker(|timing| timing.session_timeout / 4);
    loop {
        ticks.tick().await;
        if shared.replica.uplink.attachment().is_some() {
            // The gateway renews the session.
            continue;
        }
        // Let the check of the links go first, which runs on the same beat. Otherwise it would date
        // this call back to its last run, and send a needless probe before the next one.
        tokio::task::yield_now().await;
        let interval = shared.replica.timing().session_timeout / 4;
        let (Some(session), Some((leader, placement))) =
            (shared.replica.state.pending.known_session(), shared.observers.leader())
        else {
            continue;
        };
        let answer = if leader == shared.replica.node {
            // Even a leader must check: a snapshot may have skipped its session's start and end.
            Ok(shared.renew_session(session))
        } else {
            let peer = shared.replica.links.peer(leader, &placement);
            shared.replica.links.call(&peer, &Call::Renew { session }, interval).await
        };
        if matches!(answer, Ok(Answer::Done | Answer::NoSession)) {
            *shared.last_renewal.lock() = Instant::now();
        }
        if matches!(answer, Ok(Answer::NoSession)) && !shared.replica.state.is_light() {
            shared.replica.state.pending.lose_session(session);
        }
    }
}
