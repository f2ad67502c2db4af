//! When the leader last heard from each session.
//!
//! A new leader restarts these clocks. `sessions.rs` ends the sessions. Invariant: a leader that
//! was stalled itself does not count that time as a session's silence.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::{NodeId, SessionId};
use quorate_base::ordered::OrdMap;
use tokio::time::Instant;

use crate::replica::shared::Replica;

/// A longer gap between two checks means that the leader itself was stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);

/// A light node's timeout is this many times longer while its gateway is silent too.
const ORPHAN_FACTOR: u32 = 3;
/// The factor while other light nodes still come back late. Those of a dead gateway all dial at
/// once, so the rest may be waiting for their turn.
const QUEUE_FACTOR: u32 = 10;
/// With fewer sessions, no such queue forms.
const QUEUE_SESSIONS_MIN: usize = 64;
/// While this many sessions open within [`ORPHAN_FACTOR`] timeouts, all get [`QUEUE_FACTOR`].
/// Starting processes take the CPU from their neighbours too suddenly for those to report it.
const RUSH_LEN: usize = 16;

#[derive(Debug, Default)]
struct Inner {
    /// Time of the last check. `None` unless this node leads.
    last_check: Option<Instant>,
    last_seen: OrdMap<SessionId, Instant>,
    /// The gateway that last renewed each session, or `None` if the renewal was marked as late.
    gateway_of: OrdMap<SessionId, Option<NodeId>>,
    /// The gateways that report without a break, with the times of their first and last report.
    gateways: OrdMap<NodeId, (Instant, Instant)>,
    /// The effective timeout, and when it last matched the setting. A shorter setting takes effect
    /// only once the old timeout has elapsed, so that every live node learns of it first.
    timeout: Option<(Duration, Instant)>,
    /// When a session last came back after more than the timeout.
    last_return: Option<Instant>,
    /// When the last [`RUSH_LEN`] sessions opened, oldest first.
    openings: VecDeque<Instant>,
}

impl Inner {
    /// Restarts the clock of `session`. Returns `false` if it has none.
    fn touch(&mut self, session: SessionId, now: Instant) -> bool {
        let Some(seen_at) = self.last_seen.get_mut(&session) else { return false };
        if self.timeout.is_some_and(|(timeout, _)| now - *seen_at > timeout) {
            self.last_return = Some(now);
        }
        *seen_at = now;
        true
    }

    fn record_opening(&mut self, now: Instant) {
        if self.openings.len() == RUSH_LEN {
            self.openings.pop_front();
        }
        self.openings.push_back(now);
    }

    /// Returns `true` while many nodes start in a large fleet.
    fn is_rush(&self, now: Instant, timeout: Duration) -> bool {
        let first = self.openings.front().filter(|_| self.openings.len() == RUSH_LEN);
        self.last_seen.len() >= QUEUE_SESSIONS_MIN
            && first.is_some_and(|at| now - *at <= timeout.saturating_mul(ORPHAN_FACTOR))
    }

    /// Returns the sessions that have been silent for longer than their limit.
    ///
    /// A light node renews through its gateway, so its silence may be the gateway's fault. It
    /// counts as an orphan and gets a longer limit, unless that gateway has reported without a
    /// break. Otherwise a dead gateway would cost its light nodes their sessions before they could
    /// move.
    fn silent(
        &self,
        now: Instant,
        timeout: Duration,
        is_replica: impl Fn(&SessionId) -> bool,
    ) -> Vec<SessionId> {
        let has_queue = self.last_seen.len() >= QUEUE_SESSIONS_MIN
            && self.last_return.is_some_and(|at| now - at <= timeout);
        let orphan_timeout =
            timeout.saturating_mul(if has_queue { QUEUE_FACTOR } else { ORPHAN_FACTOR });
        let timeout =
            if self.is_rush(now, timeout) { timeout.saturating_mul(QUEUE_FACTOR) } else { timeout };
        let is_silent = |(session, seen_at): &(&SessionId, &Instant)| {
            let is_orphan = || match self.gateway_of.get(session) {
                Some(gateway) => gateway
                    .and_then(|it| self.gateways.get(&it))
                    .is_none_or(|(first, _)| first > *seen_at),
                None => !is_replica(session),
            };
            let silence = now.duration_since(**seen_at);
            silence > timeout && (silence > orphan_timeout || !is_orphan())
        };
        self.last_seen.iter().filter(is_silent).map(|(id, _)| *id).collect()
    }
}

/// The time of each session's last activity, as seen by the leader.
#[derive(Debug, Default)]
pub struct SessionClocks(Mutex<Inner>);

impl SessionClocks {
    pub fn touch(&self, session: SessionId) {
        self.0.lock().touch(session, Instant::now());
    }

    pub(crate) fn touch_directly(&self, session: SessionId) {
        self.touch(session);
        self.0.lock().gateway_of.remove(&session);
    }

    /// Restarts the clocks of the sessions that `gateway` has heard from. The flag of each says
    /// that its next renewal may be late, which gives it the longer limit.
    pub fn touch_through(&self, gateway: NodeId, sessions: &[(SessionId, bool)]) {
        let inner = &mut *self.0.lock();
        let now = Instant::now();
        inner.gateways.entry(gateway).or_insert((now, now)).1 = now;
        for (session, is_late) in sessions {
            if inner.touch(*session, now) {
                inner.gateway_of.insert(*session, (!is_late).then_some(gateway));
            }
        }
    }

    /// Returns `true` if the last renewal of `session` came through a gateway.
    pub fn has_gateway(&self, session: SessionId) -> bool {
        self.0.lock().gateway_of.contains_key(&session)
    }

    pub fn idle_time(&self, session: SessionId) -> Option<Duration> {
        self.0.lock().last_seen.get(&session).map(Instant::elapsed)
    }

    pub(crate) fn longest_silence(&self) -> Duration {
        self.0.lock().last_seen.values().min().map(Instant::elapsed).unwrap_or_default()
    }

    /// Returns the sessions that have timed out, and starts the clocks of new ones.
    pub(crate) fn timed_out(&self, replica: &Replica, is_reachable: bool) -> Vec<SessionId> {
        let now = Instant::now();
        let open = replica.state.open_sessions();
        let replicas = replica.state.replicas().borrow().clone();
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
        inner.gateway_of.retain(|session, _| open.contains(session));
        for session in open {
            if !is_fresh && !inner.last_seen.contains_key(&session) {
                inner.record_opening(now);
            }
            inner.last_seen.entry(session).or_insert(now);
        }
        if let Some(mine) = replica.state.pending.session() {
            inner.last_seen.insert(mine, now);
        }
        let setting = replica.timing().session_timeout;
        let longer = inner.timeout.filter(|(longer, at)| *longer > setting && now - *at < *longer);
        let (timeout, _) = *inner.timeout.insert(longer.unwrap_or((setting, now)));
        let timeout = timeout.saturating_mul(replica.links.transport.load().grace_factor());
        inner.gateways.retain(|_, (_, last)| now - *last <= setting / 2);
        debug_assert!(
            !is_fresh || inner.last_seen.values().all(|at| *at == now),
            "a new or stalled leader must wait a whole timeout itself"
        );
        inner.silent(now, timeout, |session| replicas.contains_key(session))
    }

    pub(crate) fn step_down(&self) {
        *self.0.lock() = Inner::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second in which a dead orphan times out, if `returns` others come back one a
    /// second.
    fn expiry(sessions: u64, returns: u64) -> Option<u64> {
        let start = Instant::now();
        let timeout = Duration::from_secs(2);
        let dead = SessionId(sessions);
        let last_seen = (1..=sessions).map(|id| (SessionId(id), start)).collect();
        let mut inner = Inner { last_seen, timeout: Some((timeout, start)), ..Inner::default() };
        (1..60).find(|second| {
            let now = start + Duration::from_secs(*second);
            if *second <= returns {
                inner.touch(SessionId(*second), now);
            }
            inner.silent(now, timeout, |_| false).contains(&dead)
        })
    }

    /// Returns the second in which a silent node times out, if others open for `seconds`.
    fn expiry_in_rush(sessions: u64, seconds: u64, per_second: usize) -> Option<u64> {
        let start = Instant::now();
        let last_seen = (1..=sessions).map(|id| (SessionId(id), start)).collect();
        let mut inner = Inner { last_seen, ..Inner::default() };
        (1..60).find(|second| {
            let now = start + Duration::from_secs(*second);
            (0..per_second).filter(|_| *second <= seconds).for_each(|_| inner.record_opening(now));
            !inner.silent(now, Duration::from_secs(2), |_| true).is_empty()
        })
    }

    #[test]
    fn sessions_get_more_time_only_while_a_crowd_starts() {
        assert_eq!(expiry_in_rush(100, 60, 1), Some(3));
        assert_eq!(expiry_in_rush(100, 5, 30), Some(12));
        assert_eq!(expiry_in_rush(100, 60, 30), Some(21));
        assert_eq!(expiry_in_rush(20, 60, 30), Some(3));
    }

    #[test]
    fn orphans_get_more_time_only_while_a_crowd_comes_back() {
        assert_eq!(expiry(100, 0), Some(7));
        assert_eq!(expiry(100, 10), Some(13));
        assert_eq!(expiry(100, 50), Some(21));
        assert_eq!(expiry(20, 10), Some(7));
    }
}
