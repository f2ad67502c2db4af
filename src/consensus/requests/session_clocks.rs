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
const STALL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
struct Inner {
    /// When this node last looked as the leader; none when it did not lead.
    looked: Option<Instant>,
    heard: BTreeMap<SessionId, Instant>,
    /// The timeout that sessions have, and when the setting was last that long. A shorter one counts only after that time, in which
    /// each node has either learnt of it or was silent for too long anyway.
    timeout: Option<(Duration, Instant)>,
}

/// The leader's memory of who was heard of when.
#[derive(Debug, Default)]
pub(crate) struct SessionClocks(Mutex<Inner>);

impl SessionClocks {
    /// Notes a sign of life.
    pub(crate) fn hear(&self, session: SessionId) {
        if let Some(heard) = self.0.lock().heard.get_mut(&session) {
            *heard = Instant::now();
        }
    }

    /// How long ago a session was last heard of, by this leader.
    pub(crate) fn heard(&self, session: SessionId) -> Option<Duration> {
        self.0.lock().heard.get(&session).map(Instant::elapsed)
    }

    /// Which sessions were silent for too long; notes those that it has not seen before.
    pub(crate) fn silent(&self, replica: &Replica) -> Vec<SessionId> {
        let now = Instant::now();
        let open = replica.state.open_sessions();
        let mut inner = self.0.lock();
        // A new leader has heard from no session yet; one that was stalled itself cannot tell who
        // was silent meanwhile.
        let is_fresh = inner.looked.is_none_or(|at| now.duration_since(at) > STALL);
        inner.looked = Some(now);
        if is_fresh {
            inner.heard.clear();
        }
        inner.heard.retain(|session, _| open.contains(session));
        for session in open {
            inner.heard.entry(session).or_insert(now);
        }
        if let Some(mine) = replica.state.pending.session() {
            inner.heard.insert(mine, now);
        }
        let setting = replica.timing().session_timeout;
        let longer = inner.timeout.filter(|(longer, at)| *longer > setting && now - *at < *longer);
        let (timeout, _) = *inner.timeout.insert(longer.unwrap_or((setting, now)));
        let is_silent = |heard: &Instant| now.duration_since(*heard) > timeout;
        inner.heard.iter().filter(|(_, heard)| is_silent(heard)).map(|(id, _)| *id).collect()
    }

    /// Forgets everything: this node does not lead.
    pub(crate) fn step_down(&self) {
        *self.0.lock() = Inner::default();
    }
}
