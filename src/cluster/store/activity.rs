//! Tracks whether this process's game server is listening and getting players. It does no I/O.
//!
//! When two containers cannot reach each other, only the one that holds the lease in the object
//! store may serve, and that should be the one to which the platform sends the players. From the
//! program's reports, this file derives whether the process should ask for the lease, and how much
//! it needs one that it holds. `hand_over_policy.rs` compares the two.
//!
//! A Node.js server reports every 2 s whether it listens and has players, so one that hangs counts
//! as not listening. A Rust game does the same; see `src/node/hosting/game_server.rs`. A program
//! that reports nothing, such as `quorate serve`, counts as listening, with players but no new
//! ones. A game that calls the cluster or connects to its Redis port before it listens asks for the
//! lease once for that purpose, because it could otherwise never start.

use std::time::Duration;

use tokio::time::Instant;

use super::hand_over_policy::{Arrivals, LeaseDemand, Need};
use super::request::ASK_INTERVAL;

/// How long a player or a report of the server counts.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(10);
/// How long the holder's server may take to listen.
const LISTEN_TIME: Duration = Duration::from_secs(20);
/// How long after a hand-over the platform may take to send the players to the new holder.
const SWITCH_TIME: Duration = Duration::from_secs(15);

/// The state of the server through which players reach a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServerState {
    /// The server is defined, but does not listen.
    Starting,
    /// It does not listen, because the game waits for the cluster.
    Waiting,
    /// It listens, or will once the cluster serves. No player is connected.
    Listening,
    /// It listens, and a player is connected.
    Playing,
}

#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// `None` if the program reports no server.
    server: Option<ServerState>,
    listened_at: Option<Instant>,
    played_at: Option<Instant>,
    /// The first and the last of the arrivals since the last quiet time.
    arrivals: Option<(Instant, Instant)>,
    serving_since: Option<Instant>,
    handed_over_at: Option<Instant>,
    /// Whether it had players when it last served, and has not sent them to a successor.
    owes_players: bool,
    /// Whether a Redis client has connected. The game may wait for the cluster through it.
    pub(crate) has_client: bool,
    /// Whether the game is still starting, and does not need the cluster for that.
    pub(crate) is_held: bool,
    has_served: bool,
    has_served_and_listened: bool,
}

fn is_within(time: Duration, at: Option<Instant>, now: Instant) -> bool {
    at.is_some_and(|at| now - at < time)
}

impl Activity {
    pub(crate) fn record_server(&mut self, now: Instant, state: ServerState) {
        self.server = Some(state);
        if matches!(state, ServerState::Listening | ServerState::Playing) {
            self.listened_at = Some(now);
        }
        if state == ServerState::Playing {
            self.played_at = Some(now);
        }
    }

    pub(crate) fn record_arrival(&mut self, now: Instant) {
        if self.serving_since.is_none() && is_within(SWITCH_TIME, self.handed_over_at, now) {
            return;
        }
        let first = self.recent_arrivals(now).map_or(now, |(first, _)| first);
        self.arrivals = Some((first, now));
    }

    pub(super) fn record_service(&mut self, now: Instant, is_serving: bool) {
        self.serving_since = is_serving.then(|| self.serving_since.unwrap_or(now));
        if is_serving {
            self.owes_players =
                self.recent_arrivals(now).is_some() || is_within(QUIET_TIME, self.played_at, now);
        }
        self.has_served |= is_serving;
        self.has_served_and_listened |= is_serving && self.listens(now);
    }

    pub(super) const fn record_hand_over(&mut self, now: Instant) {
        self.handed_over_at = Some(now);
        self.arrivals = None;
        self.serving_since = None;
        self.owes_players = false;
    }

    pub(super) fn listens(&self, now: Instant) -> bool {
        self.server.is_none() || is_within(QUIET_TIME, self.listened_at, now)
    }

    fn recent_arrivals(&self, now: Instant) -> Option<(Instant, Instant)> {
        self.arrivals.filter(|(_, last)| now - *last < QUIET_TIME)
    }

    /// Returns why this process wants the lease, if it does. `is_unused` says that the holder's
    /// server does not listen.
    pub(super) fn demand(&self, now: Instant, is_unused: bool) -> Option<LeaseDemand> {
        let is_server = self.server.is_some();
        let is_new = match self.listens(now) {
            true => !self.has_served_and_listened,
            false => {
                (self.server == Some(ServerState::Waiting) || self.has_client) && !self.has_served
            }
        };
        let arrivals = match self.recent_arrivals(now) {
            // Its lease has lapsed, so it fails the health check that would bring it new players.
            None if self.owes_players && self.listens(now) => Arrivals::One,
            None => Arrivals::None,
            // Arrivals that go on from one request to the next are more than a stray one.
            Some((first, last)) if last - first >= ASK_INTERVAL => Arrivals::Repeated,
            Some(_) => Arrivals::One,
        };
        let is_wanted =
            is_new || arrivals != Arrivals::None || is_unused && is_server && self.listens(now);
        (is_wanted && !self.is_held).then_some(LeaseDemand { is_server, is_new, arrivals })
    }

    /// Returns the use that this process makes of the lease. One that has just got it gets time.
    pub(super) fn usage(&self, now: Instant) -> Need {
        let since = self.serving_since.or(Some(now));
        if self.recent_arrivals(now).is_some() || is_within(QUIET_TIME, since, now) {
            Need::NewPlayers
        } else if self.server.is_none() || is_within(QUIET_TIME, self.played_at, now) {
            Need::Players
        } else if is_within(LISTEN_TIME, self.listened_at.max(since), now) {
            Need::Listening
        } else {
            Need::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock() -> impl Fn(u64) -> Instant {
        let start = Instant::now();
        move |seconds| start + Duration::from_secs(seconds)
    }

    #[test]
    fn a_new_server_asks_once_to_start_and_once_to_listen() {
        let at = clock();
        let mut activity = Activity::default();
        activity.record_server(at(0), ServerState::Starting);
        assert_eq!(activity.demand(at(0), true), None);
        for (time, state) in [(1, ServerState::Waiting), (30, ServerState::Listening)] {
            activity.record_server(at(time), state);
            assert!(activity.demand(at(time), false).unwrap().is_new);
            activity.record_service(at(time), true);
            activity.record_hand_over(at(time));
            assert_eq!(activity.demand(at(time), false), None);
        }
        assert!(activity.demand(at(31), true).is_some());
        assert_eq!(activity.demand(at(40), true), None, "its server hangs");
    }

    #[test]
    fn a_former_holder_counts_players_once_the_platform_has_had_time_to_switch() {
        let at = clock();
        let mut activity = Activity::default();
        activity.record_service(at(0), true);
        activity.record_hand_over(at(0));
        let one = Some(Arrivals::One);
        activity.record_arrival(at(14));
        assert_eq!(activity.demand(at(16), false), None);
        activity.record_arrival(at(16));
        assert!(activity.demand(at(16), false).is_some());
        for (time, expected) in [(60, one), (61, one), (63, Some(Arrivals::Repeated))] {
            activity.record_arrival(at(time));
            assert_eq!(activity.demand(at(time + 2), false).map(|it| it.arrivals), expected);
        }
        assert_eq!(activity.demand(at(73), false), None);
    }

    #[test]
    fn the_usage_of_a_server_that_hangs_fades() {
        let at = clock();
        let mut activity = Activity::default();
        activity.record_service(at(0), true);
        activity.record_arrival(at(50));
        activity.record_server(at(55), ServerState::Playing);
        let usages = [59, 60, 65, 75].map(|time| activity.usage(at(time)));
        assert_eq!(usages, [Need::NewPlayers, Need::Players, Need::Listening, Need::None]);
    }
}
