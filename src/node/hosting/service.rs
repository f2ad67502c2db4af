//! Tells the store's lease about a Rust game's players, and lets the game *step aside*: its rooms
//! are saved and released without a successor, and its seats end, so that their players reconnect.
//!
//! That happens in a hand-over through the store, and when a leave runs out of time. Invariant: the
//! rooms go first. A room that saw all its seats end might finish.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Once;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{ServerState, Stance};
use crate::node::{LeaveDelay, Node};

const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const PROLONG_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(in crate::node) struct Service {
    start: Once,
    has_rooms: AtomicBool,
    /// Whether the game's server is known not to listen yet.
    is_starting: AtomicBool,
    is_aside: watch::Sender<bool>,
    /// Whether a leave has run out of time.
    is_overdue: watch::Sender<bool>,
    /// Whether the rooms are to go. Each host of rooms is a receiver until they have gone.
    rooms: watch::Sender<bool>,
    /// The same for the seats.
    seats: watch::Sender<bool>,
}

async fn reach(flag: &watch::Sender<bool>, value: bool) {
    // Cannot fail: the sender is borrowed.
    let _is_reached = flag.subscribe().wait_for(|it| *it == value).await.is_ok();
}

impl Node {
    /// Notes that the game's players have seats, so that the node can count them.
    pub(crate) fn note_rooms(&self) {
        self.0.service.has_rooms.store(true, Ordering::Relaxed);
        self.start_service();
    }

    pub(crate) fn note_listening(&self, is_listening: bool) {
        self.0.service.is_starting.store(!is_listening, Ordering::Relaxed);
        self.start_service();
    }

    pub(crate) fn is_server_starting(&self) -> bool {
        self.0.service.is_starting.load(Ordering::Relaxed)
    }

    fn start_service(&self) {
        self.report_server(self.server_state());
        self.0.service.start.call_once(|| {
            let node = self.clone();
            self.spawn_until_end("service of players", async move {
                tokio::join!(node.keep_reporting(), node.follow_hand_overs());
            });
        });
    }

    fn server_state(&self) -> ServerState {
        let service = &self.0.service;
        if self.is_server_starting() || self.stalled_ms().is_some() {
            ServerState::Waiting
        } else if service.has_rooms.load(Ordering::Relaxed) && service.seats.is_closed() {
            ServerState::Listening
        } else {
            // Without rooms, the game may have players that the node cannot see.
            ServerState::Playing
        }
    }

    async fn keep_reporting(&self) {
        loop {
            sleep(REPORT_INTERVAL).await;
            self.report_server(self.server_state());
        }
    }

    async fn follow_hand_overs(&self) {
        let service = &self.0.service;
        let mut stances = self.accept_hand_overs();
        loop {
            let stance = *stances.borrow_and_update();
            let follow = async {
                if stance != Stance::Serving {
                    tokio::select! {
                        biased;
                        () = self.step_aside() => {}
                        () = self.prolong_hand_over(stance) => self.end_seats(),
                    }
                    self.hand_over_ready();
                } else if self.is_aside() && !self.is_leaving() {
                    for flag in [&service.seats, &service.rooms, &service.is_aside] {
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
            self.0.consensus.prolong_preparation();
            sleep(PROLONG_INTERVAL).await;
        }
    }

    async fn step_aside(&self) {
        let service = &self.0.service;
        service.is_aside.send_replace(true);
        service.rooms.send_replace(true);
        service.rooms.closed().await;
        self.end_seats();
        service.seats.closed().await;
    }

    pub(in crate::node) fn end_seats(&self) {
        self.0.service.seats.send_replace(true);
    }

    /// Leaves, but steps aside if the rooms have not all moved within `time`.
    pub(crate) async fn leave_within(&self, time: Duration) {
        let hurry = async {
            sleep(time).await;
            self.0.service.is_overdue.send_replace(true);
            self.step_aside().await;
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = self.leave() => {}
            () = hurry => {}
        }
    }

    pub(crate) async fn leave_is_overdue(&self) {
        reach(&self.0.service.is_overdue, true).await;
    }

    pub(crate) fn is_aside(&self) -> bool {
        *self.0.service.is_aside.borrow()
    }

    pub(crate) async fn steps_aside(&self) {
        reach(&self.0.service.is_aside, true).await;
    }

    /// Waits while the game is aside.
    pub(crate) async fn serves(&self) {
        reach(&self.0.service.is_aside, false).await;
    }

    /// Returns a delay that begins when a host is to release its rooms.
    pub(crate) fn host_pass(&self) -> LeaveDelay {
        LeaveDelay(self.0.service.rooms.subscribe())
    }

    /// Returns a delay that begins when a seat is to end at once. It counts as a player.
    pub(crate) fn seat_pass(&self) -> LeaveDelay {
        LeaveDelay(self.0.service.seats.subscribe())
    }
}
