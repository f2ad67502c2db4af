//! A game server, which treats its node as `bindings/node/lib/hosting` does.
//!
//! Invariant: it sends no write before its node has been ready, or once it has saved its rooms.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::node::{ServerState, Stance};
use tokio::sync::watch;

use super::plan::{Analysis, Flaw, Habits, Startup};
use crate::sim::host::Host;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The time between two writes for the connected players.
const WRITE_INTERVAL: Duration = Duration::from_millis(700);
/// How long a halt may last before the health check fails.
const HALT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Game {
    habits: Habits,
    flaw: Option<Flaw>,
    /// When it could serve, if its node were ready.
    pub(super) booted_at: Duration,
    /// When it wants to listen, or to call the cluster.
    loaded_at: Duration,
    /// The time of an analysis that it does once its node is ready.
    late_analysis: Option<Duration>,
    /// Whether the node has let it open its port.
    is_admitted: Arc<AtomicBool>,
    pub(super) blocked_until: Duration,
    /// When the node's status has last said that it is ready.
    pub(super) ready_at: Option<Duration>,
    has_joined: Arc<AtomicBool>,
    stance: watch::Receiver<Stance>,
    state: ServerState,
    is_aside: bool,
    is_stopping: bool,
    /// When the rooms will be saved for a hand-over, and for a stop.
    prepared_at: Option<Duration>,
    leaves_at: Option<Duration>,
    players_until: Duration,
    next_write: Duration,
    next_report: Duration,
}

impl Game {
    /// Starts the game in the process of `host`, if there is one.
    pub(super) fn start(
        host: &Host,
        habits: Habits,
        flaw: Option<Flaw>,
        now: Duration,
    ) -> Option<Self> {
        let has_joined = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_joined);
        host.spawn(|node| async move {
            node.ready().await;
            flag.store(true, Ordering::Relaxed);
        });
        let late_analysis = habits.analysis.filter(|it| it.is_late).map(|it| it.time);
        let booted_at = now + habits.start_time();
        let mut game = Self {
            habits,
            flaw,
            booted_at,
            loaded_at: booted_at - late_analysis.unwrap_or_default(),
            late_analysis,
            is_admitted: Arc::new(AtomicBool::new(!habits.holds_node())),
            blocked_until: Duration::ZERO,
            ready_at: None,
            has_joined,
            stance: host.node()?.accept_hand_overs(),
            state: ServerState::Starting,
            is_aside: false,
            is_stopping: false,
            prepared_at: None,
            leaves_at: None,
            players_until: Duration::ZERO,
            next_write: now,
            next_report: now,
        };
        game.report(host, ServerState::Starting, now);
        Some(game)
    }

    pub(super) fn has_joined(&self) -> bool {
        self.has_joined.load(Ordering::Relaxed)
    }

    /// Returns `true` if a request to the game's port is handled.
    fn answers(&self, now: Duration) -> bool {
        matches!(self.state, ServerState::Listening | ServerState::Playing)
            && (self.habits.startup == Startup::Independent || self.has_joined())
            && self.is_admitted.load(Ordering::Relaxed)
            && self.late_analysis.is_none()
            && now >= self.blocked_until
            && !self.is_stopping
    }

    fn takes_players(&self, now: Duration) -> bool {
        self.answers(now) && self.has_joined() && !self.is_aside
    }

    /// Returns `true` if `/__ready` passes.
    pub(super) fn is_healthy(&self, now: Duration) -> bool {
        self.takes_players(now) && self.ready_at.is_some_and(|it| now < it + HALT_MAX)
    }

    /// Handles a player's arrival. Returns `true` if the game asks the cluster for a seat.
    pub(super) fn receive(&self, host: &Host, now: Duration) -> bool {
        if self.answers(now) {
            host.spawn(|node| async move { node.note_visitor() });
        }
        self.takes_players(now)
    }

    /// Connects a player who has got a seat. Returns `false` if it is too late for that.
    pub(super) fn seat(&mut self, now: Duration) -> bool {
        let is_seated = self.takes_players(now);
        if is_seated {
            self.players_until = now + self.habits.stay;
        }
        is_seated
    }

    /// Runs the game's thread. Returns `true` if it has something to write.
    pub(super) fn step(&mut self, host: &Host, is_signalled: bool, now: Duration) -> bool {
        if now < self.blocked_until {
            return false;
        }
        let saved_at = now + self.habits.save_time;
        let is_aside = *self.stance.borrow() != Stance::Serving;
        if std::mem::replace(&mut self.is_aside, is_aside) != is_aside {
            self.prepared_at = is_aside.then_some(saved_at);
        }
        if is_signalled && !std::mem::replace(&mut self.is_stopping, true) {
            self.leaves_at = Some(saved_at);
        }
        if self.prepared_at.take_if(|it| now >= *it).is_some() {
            self.players_until = now;
            host.spawn(|node| async move { node.hand_over_ready() });
        }
        if self.leaves_at.take_if(|it| now >= *it).is_some() {
            self.players_until = now;
            host.leave();
        }
        let state = self.advance(now);
        if state == ServerState::Listening {
            self.listen(host, now);
        }
        self.report(host, state, now);
        let writes = state == ServerState::Playing && now >= self.next_write;
        if writes {
            self.next_write = now + WRITE_INTERVAL;
        }
        writes
    }

    fn listen(&mut self, host: &Host, now: Duration) {
        let has_joined = self.has_joined();
        if let Some(time) = self.late_analysis.take_if(|_| has_joined) {
            self.blocked_until = now + time;
        }
        if self.state != ServerState::Listening && !self.is_admitted.load(Ordering::Relaxed) {
            let is_admitted = Arc::clone(&self.is_admitted);
            host.spawn(|node| async move {
                node.finish_start().await;
                is_admitted.store(true, Ordering::Relaxed);
            });
        }
    }

    /// Returns `true` if the start has used up the container's share of the present 100 ms.
    pub(super) fn is_throttled(&self, now: Duration) -> bool {
        let is_over = |it: Analysis| now.subsec_millis() % 100 >= it.quota.next_multiple_of(10);
        now < self.booted_at && self.habits.analysis.is_some_and(is_over)
    }

    fn advance(&mut self, now: Duration) -> ServerState {
        if now < self.loaded_at {
            ServerState::Starting
        } else if self.habits.startup == Startup::WaitsBeforeListen && !self.has_joined() {
            ServerState::Waiting
        } else if let Some(Flaw::Hangs { blocks }) = self.flaw {
            if blocks {
                self.blocked_until = Duration::MAX;
            }
            ServerState::Starting
        } else if now < self.players_until {
            ServerState::Playing
        } else {
            ServerState::Listening
        }
    }

    fn report(&mut self, host: &Host, state: ServerState, now: Duration) {
        if std::mem::replace(&mut self.state, state) != state || now >= self.next_report {
            self.next_report = now + REPORT_INTERVAL;
            host.spawn(move |node| async move { node.report_server(state) });
        }
    }
}
