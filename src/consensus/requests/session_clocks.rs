//! When the leader last heard from each session.
//!
//! A new leader restarts these clocks. `sessions.rs` ends the sessions. Invariant: a leader that
//! was stalled itself does not count that time as a session's silence.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::consensus::replica::shared::Replica;
use crate::ids::SessionId;

/// A leader that has not looked for this long was stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
struct Inner {
    /// When this node last looked as the leader; none when it did not lead.
    last_check: Option<Instant>,
    last_seen: BTreeMap<SessionId, Instant>,
    /// The timeout that sessions have, and when the setting was last that long. A shorter one counts only after that time, in which
    /// each node has either learnt of it or was silent for too long anyway.
    timeout: Option<(Duration, Instant)>,
}

/// The leader's memory of who was heard of when.
#[derive(Debug, Default)]
pub(crate) struct SessionClocks(Mutex<Inner>);

impl SessionClocks {
    /// Notes a sign of life.
    pub(crate) fn touch(&self, session: SessionId) {
        if let Some(seen_at) = self.0.lock().last_seen.get_mut(&session) {
            *seen_at = Instant::now();
        }
    }

    /// How long ago a session was last heard of, by this leader.
    pub(crate) fn idle_time(&self, session: SessionId) -> Option<Duration> {
        self.0.lock().last_seen.get(&session).map(Instant::elapsed)
    }

    /// Which sessions were silent for too long; notes those that it has not seen before.
    pub(crate) fn timed_out(&self, replica: &Replica) -> Vec<SessionId> {
        let now = Instant::now();
        let open = replica.state.open_sessions();
        let mut inner = self.0.lock();
        // A new leader has heard from no session yet; one that was stalled itself cannot tell who
        // was silent meanwhile.
        let is_fresh = inner.last_check.is_none_or(|at| now.duration_since(at) > STALL_THRESHOLD);
        inner.last_check = Some(now);
        if is_fresh {
            inner.last_seen.clear();
        }
        inner.last_seen.retain(|session, _| open.contains(session));
        for session in open {
            inner.last_seen.entry(session).or_insert(now);
        }
        if let Some(mine) = replica.state.pending.session() {
            inner.last_seen.insert(mine, now);
        }
        let setting = replica.timing().session_timeout;
        let longer = inner.timeout.filter(|(longer, at)| *longer > setting && now - *at < *longer);
        let (timeout, _) = *inner.timeout.insert(longer.unwrap_or((setting, now)));
        let is_silent = |seen_at: &Instant| now.duration_since(*seen_at) > timeout;
        inner
            .last_seen
            .iter()
            .filter(|(_, seen_at)| is_silent(seen_at))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Forgets everything: this node does not lead.
    pub(crate) fn step_down(&self) {
        *self.0.lock() = Inner::default();
    }
}
