//! Pauses a game room that was restored after a crash until the clients have reconnected whose
//! connections died with a process.
//!
//! Such a client has its inputs since the last save, and their times, but must join before it can
//! send them again. Invariant: during the wait, the room handles joins, and neither inputs nor
//! timers.

use std::time::Duration;

use super::crash_marker::Suspicion;
use super::room_core::RoomCore;
use super::room_seat::RoomSeat;

/// How long the players who are back wait for one who is not, and for one who is just joining.
const ABSENT_WAIT: Duration = Duration::from_secs(3);
const JOINING_WAIT: Duration = Duration::from_secs(10);
/// How long the room waits while nobody is back. That is how long a client tries by default.
const UNATTENDED_WAIT: Duration = Duration::from_secs(5 * 60);
/// How often the room checks whether the wait is over, with and without a connected seat.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct ReconnectWait {
    suspicion: Suspicion,
    /// The players who have yet to send their inputs again.
    missing: Vec<String>,
    began_at: Duration,
    /// Since when somebody has been waiting. A join that fails does not count.
    attended_at: Option<Duration>,
    /// When the room last checked whether the wait is over.
    checked_at: Duration,
}

impl RoomCore {
    /// Begins the wait. Returns `false` if there is nobody to wait for.
    pub(super) fn begin_reconnect_wait(&mut self, suspicion: Suspicion) -> bool {
        let lost =
            self.seats.iter().filter(|it| it.resends && it.is_player() && !it.is_connected());
        let missing: Vec<_> = lost.map(|seat| seat.player.clone()).collect();
        if missing.is_empty() || self.rules().reconnection_timeout.is_zero() {
            return false;
        }
        self.discount_outputs();
        self.reconnect_wait = Some(Box::new(ReconnectWait {
            suspicion,
            missing,
            began_at: self.clock.now(),
            attended_at: None,
            checked_at: Duration::ZERO,
        }));
        true
    }

    /// Ends the wait if it is over, and returns the suspicion with which it began.
    pub(super) fn end_reconnect_wait(&mut self, now: Duration) -> Option<Suspicion> {
        let reconnect_wait = self.reconnect_wait.as_mut()?;
        reconnect_wait.checked_at = now;
        reconnect_wait
            .missing
            .retain(|player| self.seats.iter().any(|seat| seat.player == *player));
        let mut present = self.seats.iter().filter(|seat| seat.is_connected());
        if reconnect_wait.attended_at.is_none() && present.clone().any(|seat| seat.has_joined) {
            reconnect_wait.attended_at = Some(now);
            // Until now, perhaps nobody could connect.
            let keep = self.shared.kind.rules.reconnection_timeout;
            self.annex.roster.extend_places(now.saturating_add(keep));
        }
        let is_joining = present.any(|seat| reconnect_wait.missing.contains(&seat.player));
        let wait = if is_joining { JOINING_WAIT } else { ABSENT_WAIT };
        let is_over = reconnect_wait.missing.is_empty()
            || reconnect_wait.attended_at.is_some_and(|at| at + wait <= now);
        let reconnect_wait = self.reconnect_wait.take_if(|_| is_over)?;
        if !reconnect_wait.missing.is_empty() {
            tracing::warn!(
                room = self.shared.kind.path(&self.id),
                players = reconnect_wait.missing.len(),
                "a restored room goes on without some players; their last inputs will come late"
            );
        }
        Some(reconnect_wait.suspicion)
    }

    /// Returns when to call [`Self::end_reconnect_wait`] again, if the room is waiting.
    pub(super) fn next_reconnect_check(&self) -> Option<Duration> {
        let checked_at = self.reconnect_wait.as_ref()?.checked_at;
        let is_idle = !self.seats.iter().any(RoomSeat::is_connected);
        Some(checked_at + if is_idle { IDLE_CHECK_INTERVAL } else { CHECK_INTERVAL })
    }

    /// Returns `true` if a dead seat stays, because its client may have had no way to the room yet.
    pub(super) fn keeps_dead_seat(&self, index: usize, now: Duration) -> bool {
        let is_unattended =
            |it: &ReconnectWait| it.attended_at.is_none() && now < it.began_at + UNATTENDED_WAIT;
        self.reconnect_wait.as_deref().is_some_and(is_unattended)
            && self.seats[index].has_joined
            && self.awaits_client(index)
    }

    /// Returns `true` if the room waits for this seat's client. Only then are its times believed.
    pub(super) fn awaits_client(&self, index: usize) -> bool {
        self.reconnect_wait
            .as_ref()
            .is_some_and(|it| it.missing.contains(&self.seats[index].player))
    }

    /// Notes that a seat's client has sent its inputs again, and got its last output at `heard_at`.
    pub(super) fn note_resent(&mut self, index: usize, heard_at: Duration) {
        if self.awaits_client(index) {
            self.note_client_output(heard_at);
        }
        let seat = &mut self.seats[index];
        self.has_seat_change |= !std::mem::replace(&mut seat.resends, true);
        if let Some(reconnect_wait) = &mut self.reconnect_wait {
            reconnect_wait.missing.retain(|player| *player != seat.player);
        }
    }

    /// Returns a seat that can take a step of a join: a new one, or the one that it replaces.
    pub(super) fn next_to_rejoin(&self, now: Duration) -> Option<usize> {
        let ends =
            |it: &RoomSeat| it.is_replaced() && it.first_arrival().is_none() && it.has_request(now);
        self.seats.iter().position(ends).or_else(|| self.next_candidate())
    }
}
