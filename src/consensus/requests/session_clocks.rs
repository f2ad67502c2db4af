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

/// A longer gap between two checks means that the leader itself was stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
struct Inner {
    /// Time of the last check. `None` unless this node leads.
    last_check: Option<Instant>,
    last_seen: BTreeMap<SessionId, Instant>,
    /// The effective timeout, and when it last matched the setting. A shorter setting takes effect
    /// only once the old timeout has elapsed, so that every live node learns of it first.
    timeout: Option<(Duration, Instant)>,
}

/// The time of each session's last activity, as seen by the leader.
#[derive(Debug, Default)]
pub(crate) struct SessionClocks(Mutex<Inner>);

impl SessionClocks {
    pub(crate) fn touch(&self, session: SessionId) {
        if let Some(seen_at) = self.0.lock().last_seen.get_mut(&session) {
            *seen_at = Instant::now();
        }
    }

    pub(crate) fn idle_time(&self, session: SessionId) -> Option<Duration> {
        self.0.lock().last_seen.get(&session).map(Instant::elapsed)
    }

    /// Returns the sessions that have timed out, and starts the clocks of new ones.
    pub(crate) fn timed_out(&self, replica: &Replica, is_reachable: bool) -> Vec<SessionId> {
        let now = Instant::now();
        let open = replica.state.open_sessions();
        let mut inner = self.0.lock();
        // A new or stalled leader cannot know which sessions were silent, so restart all clocks.
        let is_fresh = inner.last_check.is_none_or(|at| now.duration_since(at) > STALL_THRESHOLD);
        if let Some(before) = inner.last_check.replace(now).filter(|_| !is_reachable) {
            // This leader may be the one that is cut off, so the time does not count.
            inner.last_seen.values_mut().for_each(|at| *at = now.min(*at + (now - before)));
        }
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
        let timeout = timeout.saturating_mul(replica.links.transport.load().grace_factor());
        let is_silent = |seen_at: &Instant| now.duration_since(*seen_at) > timeout;
        inner
            .last_seen
            .iter()
            .filter(|(_, seen_at)| is_silent(seen_at))
            .map(|(id, _)| *id)
            .collect()
    }

    pub(crate) fn step_down(&self) {
        *self.0.lock() = Inner::default();
    }
}
