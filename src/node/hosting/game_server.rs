//! Takes a Rust game server *out of service* when another container takes over, or when a shutdown
//! runs out of time. Its rooms are saved and released without a successor, and its players are
//! disconnected, so that they reconnect elsewhere.
//!
//! It also reports whether the server listens and has players, which decides who gets the lease in
//! the store (the bucket that says which containers may serve). Invariant: the rooms go first. A
//! room that saw all its players leave might finish.
//!
//! The reports begin with `serve`, or once the game uses rooms. The game's seats count as its
//! players, and each join as the arrival of a new one. A game that cannot read a match which was
//! just handed over does not listen, so the lease returns to its predecessor
//! (`src/api/room/takeover.rs`).

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Once;
use quorate_base::task;
use quorate_cluster::Consensus;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{ServerState, Stance, StartStage};
use crate::node::LeaveDelay;
use crate::node::handles::Handles;
use crate::node::hosting::Start;
use crate::node::lifetime::life_watch::LifeWatch;
use crate::node::lifetime::stall::Stalls;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const PROLONG_INTERVAL: Duration = Duration::from_millis(250);

async fn reach(flag: &watch::Sender<bool>, value: bool) {
    // Cannot fail: the sender is borrowed.
    let _is_reached = flag.subscribe().wait_for(|it| *it == value).await.is_ok();
}

/// The state of a Rust game's server, as the node reports it to the store's lease.
pub(crate) struct GameServer {
    task_start: Once,
    has_rooms: AtomicBool,
    /// Whether the game's server is known not to listen yet.
    is_starting: AtomicBool,
    is_out_of_service: watch::Sender<bool>,
    /// Whether a leave has run out of time.
    is_overdue: watch::Sender<bool>,
    /// Whether the rooms are to go. Each host of rooms is a receiver until they have gone.
    rooms: watch::Sender<bool>,
    /// The same for the seats.
    seats: watch::Sender<bool>,
    consensus: Consensus,
    life: LifeWatch,
    tasks: task::Owner,
    start: Arc<Start>,
    stalls: Arc<Stalls>,
}

impl GameServer {
    pub(in crate::node) fn new(
        handles: &Handles,
        start: &Arc<Start>,
        stalls: &Arc<Stalls>,
    ) -> Self {
        Self {
            task_start: Once::new(),
            has_rooms: AtomicBool::new(false),
            is_starting: AtomicBool::new(false),
            is_out_of_service: watch::Sender::default(),
            is_overdue: watch::Sender::default(),
            rooms: watch::Sender::default(),
            seats: watch::Sender::default(),
            consensus: handles.consensus.clone(),
            life: handles.life.clone(),
            tasks: handles.transport.task_owner().clone(),
            start: Arc::clone(start),
            stalls: Arc::clone(stalls),
        }
    }

    /// Notes that the game's players have seats, so that the node can count them.
    pub(crate) fn note_rooms(self: &Arc<Self>) {
        self.has_rooms.store(true, Ordering::Relaxed);
        self.start_service();
    }

    pub(crate) fn note_listening(self: &Arc<Self>, is_listening: bool) {
        self.is_starting.store(!is_listening, Ordering::Relaxed);
        self.start_service();
    }

    pub(crate) fn is_server_starting(&self) -> bool {
        self.is_starting.load(Ordering::Relaxed)
    }

    fn start_service(self: &Arc<Self>) {
        self.report(self.server_state());
        self.task_start.call_once(|| {
            let game_server = Arc::clone(self);
            self.tasks.task("service of players").spawn(async move {
                let work = async {
                    tokio::join!(game_server.keep_reporting(), game_server.follow_hand_overs());
                };
                game_server.life.run_until_end(work).await;
            });
        });
    }

    /// See [`Node::report_server`](crate::node::Node::report_server).
    pub(super) fn report(&self, state: ServerState) {
        self.consensus.record_server(state);
        self.start.advance(match state {
            ServerState::Starting => StartStage::Held,
            ServerState::Waiting => StartStage::Calling,
            ServerState::Listening | ServerState::Playing | _ => StartStage::Done,
        });
    }

    fn server_state(&self) -> ServerState {
        if self.is_server_starting() || self.stalls.stalled_ms().is_some() {
            ServerState::Waiting
        } else if self.has_rooms.load(Ordering::Relaxed) && self.seats.is_closed() {
            ServerState::Listening
        } else {
            // Without rooms, the game may have players that the node cannot see.
            ServerState::Playing
        }
    }

    async fn keep_reporting(&self) {
        loop {
            sleep(REPORT_INTERVAL).await;
            self.report(self.server_state());
        }
    }

    async fn follow_hand_overs(&self) {
        let mut stances = self.consensus.accept_hand_overs();
        loop {
            let stance = *stances.borrow_and_update();
            let follow = async {
                if stance != Stance::Serving {
                    tokio::select! {
                        biased;
                        () = self.leave_service() => {}
                        () = self.prolong_hand_over(stance) => self.end_seats(),
                    }
                    self.consensus.end_preparation();
                } else if self.is_out_of_service() && !self.life.is_leaving() {
                    for flag in [&self.seats, &self.rooms, &self.is_out_of_service] {
                        flag.send_replace(false);
                    }
                }
                pending::<()>().await;
            };
            tokio::select! {
                biased;
                changed = stances.changed() => if changed.is_err() { return },
                () = follow => {}
            }
        }
    }

    /// Keeps the lease here while the rooms are saved. Returns if it is too late for that.
    async fn prolong_hand_over(&self, stance: Stance) {
        if stance != Stance::HandingOver {
            return;
        }
        loop {
            self.consensus.prolong_preparation();
            sleep(PROLONG_INTERVAL).await;
        }
    }

    async fn leave_service(&self) {
        self.is_out_of_service.send_replace(true);
        self.rooms.send_replace(true);
        self.rooms.closed().await;
        self.end_seats();
        self.seats.closed().await;
    }

    pub(in crate::node) fn end_seats(&self) {
        self.seats.send_replace(true);
    }

    /// Goes out of service because a leave has run out of time.
    pub(super) async fn hurry(&self) {
        self.is_overdue.send_replace(true);
        self.leave_service().await;
    }

    pub(crate) async fn leave_is_overdue(&self) {
        reach(&self.is_overdue, true).await;
    }

    pub(crate) fn is_out_of_service(&self) -> bool {
        *self.is_out_of_service.borrow()
    }

    pub(crate) async fn leaves_service(&self) {
        reach(&self.is_out_of_service, true).await;
    }

    /// Waits while the game is out of service.
    pub(crate) async fn serves(&self) {
        reach(&self.is_out_of_service, false).await;
    }

    /// Returns a delay that begins when a host is to release its rooms.
    pub(crate) fn host_pass(&self) -> LeaveDelay {
        LeaveDelay(self.rooms.subscribe())
    }

    /// Returns a delay that begins when a seat is to end at once. It counts as a player.
    pub(crate) fn seat_pass(&self) -> LeaveDelay {
        LeaveDelay(self.seats.subscribe())
    }
}
