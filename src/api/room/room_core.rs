//! The part of a running game room that the library manages: its players' connections (*seats*),
//! its timers, and its pending events and outputs. The game's own state is not in it.
//!
//! `schedule.rs` decides which event comes next, and `admission.rs` who gets a seat.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ordered::{OrdMap, OrdSet};
use tokio::time::Instant;

use super::hold::Hold;
use super::host_shared::HostShared;
use super::inbox::{Inbox, Post};
use super::reconnect_wait::ReconnectWait;
use super::room_seat::{self, RoomSeat};
use super::rules::Rules;
use super::save::{Annex, Notice, Save, Timer};
use super::schedule::Schedule;
use super::timeline::Phase;
use super::wire::{BACKLOG_MAX, BURST_MAX, Ending, FromSeat, OutputId, check_message, cost};
use super::work::Work;
use crate::api::{Error, ErrorKind, Result};
use crate::node::Node;

/// A timer that repeats at least this often is a game loop.
const LOOP_PERIOD_MAX: Duration = Duration::from_millis(250);

/// The cluster's Unix time, read once and continued by the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoomClock {
    unix: Duration,
    read_at: Instant,
}

impl RoomClock {
    pub(super) async fn read(node: &Node) -> Self {
        let unix = Duration::from_millis(node.unix_time().await.as_millis());
        Self { unix, read_at: Instant::now() }
    }

    pub(super) fn now(self) -> Duration {
        self.unix + self.read_at.elapsed()
    }

    /// Returns `None` for a time that is too far away to come.
    pub(super) fn instant(self, time: Duration) -> Option<Instant> {
        self.read_at.checked_add(time.saturating_sub(self.unix))
    }
}

#[derive(Clone, Copy)]
pub(super) enum Audience<'a> {
    All,
    AllExcept(&'a str),
    Player(&'a str),
    /// The seat that has caused the present event.
    Sender,
}

/// The seat that has caused an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sender {
    pub(super) seat: u64,
    /// How many of its inputs came before, or `None` for its join.
    pub(super) input: Option<u64>,
}

#[derive(Debug)]
pub(super) struct RoomCore {
    pub(super) shared: Arc<HostShared>,
    pub(super) node: Node,
    pub(super) id: String,
    pub(super) clock: RoomClock,
    pub(super) metadata: Bytes,
    pub(super) seats: Vec<RoomSeat>,
    pub(super) notices: VecDeque<Notice>,
    pub(super) timers: OrdMap<String, Timer>,
    pub(super) annex: Annex,
    pub(super) schedule: Schedule,
    pub(super) phase: Phase,
    pub(super) reconnect_wait: Option<Box<ReconnectWait>>,
    /// The deadlines that the game has set before it was known when the room had stopped.
    pub(super) early_timers: OrdSet<String>,
    pub(super) work: Work,
    pub(super) inbox: Arc<Inbox>,
    /// An empty buffer, which takes turns with that of the inbox.
    posts: Vec<(u64, Post)>,
    pub(super) sender: Option<Sender>,
    /// The options of the player who is joining.
    pub(super) options: Option<Bytes>,
    /// The events at which the game has panicked, and why. A seat ends when it gets there again.
    pub(super) barred: VecDeque<(Sender, String)>,
    pub(super) last_output: OutputId,
    pub(super) hold: Hold,
    /// Whether events and outputs wait for a save that the game has asked for.
    pub(super) is_held: bool,
    /// Whether the game has asked for that save, so that it must survive the loss of this machine.
    pub(super) needs_durable_save: bool,
    /// Whether the game has asked to finish the room after the present event.
    pub(super) is_last_event: bool,
    pub(super) is_finished: bool,
    /// Whether a seat has joined or ended, or the lock has changed, since the last save began.
    pub(super) has_seat_change: bool,
    pub(super) unsaved_input_cost: usize,
    /// The last output before the present event, if that has sent something.
    before_event: Option<OutputId>,
}

impl RoomCore {
    /// The room's outputs will be numbered from `last_output` on.
    pub(super) fn restore(
        shared: Arc<HostShared>,
        id: String,
        clock: RoomClock,
        last_output: OutputId,
        inbox: Arc<Inbox>,
        mut save: Save,
    ) -> Self {
        let now = clock.now();
        let work = Work::interrupted(std::mem::take(&mut save.annex.work));
        let restore = |seat| RoomSeat::restore(seat, &save.outputs, &save.annex, now);
        let hold =
            if save.annex.holds_outputs { Hold::of_save(last_output) } else { Hold::default() };
        Self {
            node: shared.kind.node.clone(),
            shared,
            id,
            clock,
            seats: save.seats.into_iter().map(restore).collect(),
            metadata: save.metadata,
            notices: save.notices.into(),
            timers: save.timers,
            annex: save.annex,
            schedule: Schedule::new(now),
            phase: Phase::Running,
            reconnect_wait: None,
            early_timers: OrdSet::new(),
            work,
            inbox,
            posts: Vec::new(),
            sender: None,
            options: None,
            barred: VecDeque::new(),
            last_output,
            hold,
            is_held: false,
            needs_durable_save: false,
            is_last_event: false,
            is_finished: save.is_finished,
            has_seat_change: false,
            unsaved_input_cost: 0,
            before_event: None,
        }
    }

    pub(super) fn rules(&self) -> &Rules {
        &self.shared.kind.rules
    }

    /// Returns `true` if the game or a seat waits for a save, or soon will for lack of space.
    pub(super) fn needs_save(&self) -> bool {
        self.is_held
            || self.hold.needs_save()
            || self.has_seat_change
            || self.unsaved_input_cost > BACKLOG_MAX / 2
    }

    pub(super) fn begin_save(&mut self, state: Bytes) -> Save {
        self.has_seat_change = false;
        self.unsaved_input_cost = 0;
        self.stamp();
        self.annex.resending =
            self.seats.iter().filter(|it| it.resends).map(|it| it.seat).collect();
        self.annex.holds_outputs = self.hold.is_active() || self.needs_durable_save;
        let mut outputs = OrdMap::new();
        let joined = self.seats.iter_mut().filter(|seat| seat.has_joined);
        Save {
            has_successor: false,
            is_finished: self.is_finished,
            state,
            metadata: self.metadata.clone(),
            notices: self.notices.clone().into(),
            timers: self.timers.clone(),
            seats: joined.map(|seat| seat.begin_save(&mut outputs)).collect(),
            outputs,
            annex: Annex { work: self.work.names(), ..self.annex.clone() },
        }
    }

    pub(super) fn players(&self) -> impl Iterator<Item = &str> {
        self.seats.iter().filter(|seat| seat.is_player()).map(|seat| seat.player.as_str())
    }

    pub(super) fn seat_of(&self, player: &str) -> Option<usize> {
        self.seats.iter().position(|seat| seat.is_player() && seat.player == player)
    }

    pub(super) fn seat_of_sender(&self) -> Option<usize> {
        let sender = self.sender?;
        self.seats.iter().position(|seat| seat.seat == sender.seat)
    }

    pub(super) fn send(&mut self, audience: Audience<'_>, json: Bytes) -> Result<()> {
        let output = check_message(json)?;
        let sender = self.sender.map(|sender| sender.seat);
        let is_addressed = |seat: &RoomSeat| match audience {
            Audience::All => seat.is_player(),
            Audience::AllExcept(player) => seat.is_player() && seat.player != player,
            Audience::Player(player) => seat.is_player() && seat.player == player,
            Audience::Sender => seat.is_seated() && Some(seat.seat) == sender,
        };
        if self.seats.iter().any(|it| it.burst + cost(&output) > BURST_MAX && is_addressed(it)) {
            let text = format!("one event can send a player at most {BURST_MAX} bytes");
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        self.before_event.get_or_insert(self.last_output);
        self.last_output.1 += 1;
        self.count_replayed_output(cost(&output));
        let is_replay = self.is_replaying();
        for index in 0..self.seats.len() {
            let seat = &mut self.seats[index];
            if is_addressed(seat) && !seat.push_output(self.last_output, output.clone(), is_replay)
            {
                self.drop_seat(index, Ending::TooSlow);
            }
        }
        Ok(())
    }

    /// Concludes an event. Returns `true` if it has sent something.
    pub(super) fn end_event(&mut self) -> bool {
        self.sender = None;
        self.options = None;
        self.work.outcome = None;
        if std::mem::take(&mut self.is_last_event) {
            self.finish();
        }
        if self.is_finished {
            self.work.detach();
        }
        let Some(before) = self.before_event.take() else { return false };
        self.seats.iter_mut().for_each(|seat| seat.burst = 0);
        if self.needs_durable_save || self.holds_outputs() {
            self.hold.add(before, self.last_output);
        }
        true
    }

    fn holds_outputs(&self) -> bool {
        let is_loop = |timer: &Timer| timer.period.is_some_and(|it| it <= LOOP_PERIOD_MAX);
        self.rules().hold_output.unwrap_or_else(|| !self.timers.values().any(is_loop))
    }

    /// Sends the outputs to the seats, unless they wait for a save.
    pub(super) fn flush(&mut self) {
        if !self.is_held {
            room_seat::flush(&mut self.seats, self.clock, self.hold.limit());
        }
    }

    pub(super) fn dismiss(&mut self, player: &str) {
        if let Some(index) = self.seat_of(player) {
            self.end_seat(index, Ending::Done, Duration::ZERO);
        } else if self.annex.roster.keeps_place(player) {
            self.has_seat_change = true;
            if self.annex.roster.free_place(player) {
                self.notices.push_back(Notice::Left(player.to_owned()));
            }
        }
    }

    /// Ends the seat that has caused the present event.
    pub(super) fn end_sender(&mut self, ending: Ending) {
        if let Some(index) = self.seat_of_sender() {
            self.drop_seat(index, ending);
        }
    }

    /// Ends a seat whose player may reconnect.
    pub(super) fn drop_seat(&mut self, index: usize, ending: Ending) {
        self.end_seat(index, ending, self.rules().reconnection_timeout);
    }

    /// Ends a seat, and keeps its player's place for `keep`.
    pub(super) fn end_seat(&mut self, index: usize, ending: Ending, keep: Duration) {
        // The end of a call tells its caller that it has succeeded, even without a reply.
        if self.seats[index].player.is_empty() && ending == Ending::Done && self.holds_outputs() {
            let before = self.before_event.unwrap_or(self.last_output);
            self.last_output.1 += 1;
            self.hold.add(before, self.last_output);
            self.seats[index].ends_after = self.last_output;
        }
        let seat = &mut self.seats[index];
        if seat.is_player() {
            self.annex.roster.unseat(&seat.player, seat.progress.handled, self.clock.now(), keep);
            self.notices.push_back(Notice::Left(seat.player.clone()));
        }
        if seat.is_seated() {
            seat.progress.ending = Some(ending);
            self.has_seat_change = true;
        }
    }

    pub(super) fn finish(&mut self) {
        self.is_finished = true;
        self.is_held = true;
        self.seats.retain(|seat| seat.has_joined);
        for seat in self.seats.iter_mut().filter(|seat| seat.is_seated()) {
            seat.progress.ending = Some(Ending::Done);
        }
    }

    pub(super) const fn set_locked(&mut self, is_locked: bool) {
        self.has_seat_change |= self.annex.is_locked != is_locked;
        self.annex.is_locked = is_locked;
    }

    /// Reads the inbox, sends what is due, and removes the seats that are gone.
    pub(super) fn exchange(&mut self, context: &mut Context<'_>, now: Duration) {
        // What arrives now has waited since the last read at most.
        let arrival = std::mem::replace(&mut self.schedule.read_at, now);
        let seat_timeout = self.rules().seat_timeout;
        let mut posts = std::mem::take(&mut self.posts);
        self.inbox.take(context, &mut posts);
        for (number, post) in posts.drain(..) {
            self.receive(number, post, arrival, now);
        }
        self.posts = posts;
        self.flush();
        for index in (0..self.seats.len()).rev() {
            let is_kept = self.keeps_dead_seat(index, now);
            let seat = &mut self.seats[index];
            seat.check_return(&self.node, now);
            if !is_kept && seat.poll_gone(context, &self.node, seat_timeout).is_ready() {
                self.drop_seat(index, Ending::Forgotten);
                self.seats.remove(index);
            }
        }
    }

    fn receive(&mut self, number: u64, post: Post, arrival: Duration, now: Duration) {
        let index = self.seats.iter().position(|seat| seat.channel() == Some(number));
        match (post, index) {
            (Post::Attach(seat), _) => self.attach(number, *seat),
            (Post::Done(outcome), _) => self.work.conclude(number, outcome),
            // The room has closed that channel.
            (_, None) => {}
            (Post::Closed, Some(index)) => self.seats[index].disconnect(now),
            (Post::Authenticated(verdict), Some(index)) => {
                self.conclude_authentication(index, verdict)
            }
            (Post::Message(FromSeat::FirstSent(time)), Some(index)) => {
                if self.awaits_client(index) {
                    self.seats[index].backdate_input(time);
                }
            }
            (Post::Message(FromSeat::ClientCaughtUp(time)), Some(index)) => {
                self.note_resent(index, time)
            }
            (Post::Message(message), Some(index)) => {
                self.seats[index].receive(message, arrival, now)
            }
            (Post::Dated(dated), Some(index)) => {
                let (message, posted_at) = *dated;
                let posted_at = self.clock.now().saturating_sub(posted_at.elapsed());
                if let FromSeat::LastOutput(id, age) = message {
                    self.note_last_output(id, posted_at.saturating_sub(age));
                }
                self.seats[index].receive(message, arrival, posted_at);
            }
        }
    }

    /// Gives the seats and the dropped players their full time to return, counted from now.
    pub(super) fn restart_waits(&mut self) {
        let now = self.clock.now();
        let until = now.saturating_add(self.rules().reconnection_timeout);
        self.annex.roster.extend_places(until);
        self.seats.iter_mut().for_each(|seat| seat.restart_wait(now));
    }
}
