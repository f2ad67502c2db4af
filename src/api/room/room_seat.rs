//! A game room's record of one player's connection (a *seat*): its unhandled inputs, its
//! unconfirmed outputs, and how far its join has got. `channel.rs` is the player's end.
//!
//! Invariants: an output is kept until the seat confirms it. The seat hears that it has joined or
//! ended only once that is saved, so every later owner of the room agrees.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use tokio::task::JoinSet;

use super::inbox::Arrival;
use super::port::SeatPort;
use super::room_core::RoomClock;
use super::save::{Annex, Progress, SavedSeat};
use super::seat_liveness;
use super::trunk::Trunk;
use super::wire::{
    BACKLOG_MAX, BURST_MAX, Ending, Frame, FromSeat, MESSAGE_MAX, OutputId, ToSeat, cost,
};
use super::work::SideTask;
use crate::node::Node;

/// A seat's inputs wait while this much output is unconfirmed. Otherwise a burst of inputs could
/// cause outputs faster than they can be sent.
const CONGESTED: usize = 64 * 1024;
/// How long the room waits for the inputs of a seat that has lost its channel, if its process is
/// still in the cluster. That needs a broken link between just these two.
const RETURN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a replaced seat has to send its last inputs.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(10);

/// How far the game has checked a join.
#[derive(Debug, Default)]
pub(super) enum AuthState {
    #[default]
    None,
    /// `Room::authenticate` runs in this task.
    Pending {
        _task: SideTask,
    },
    Authenticated,
    /// `Room::on_auth` has accepted the player too.
    Authorized,
}

#[derive(Debug, Default)]
pub(super) struct RoomSeat {
    pub(super) seat: u64,
    /// Is empty for a call.
    pub(super) player: String,
    pub(super) options: Option<Bytes>,
    pub(super) auth_state: AuthState,
    /// Whether this seat replaces another, and so needs no free place.
    pub(super) had_place: bool,
    /// Whether the game has been told of this seat.
    pub(super) has_joined: bool,
    /// The number of inputs from the player's earlier seats.
    pub(super) earlier_inputs: u64,
    /// Whether the first inputs are yet to come, which a returning client has sent before.
    pub(super) has_backlog: bool,
    /// Whether the client returns with its inputs and their times, if this seat dies.
    pub(super) resends: bool,
    /// Whether the seat has said that it will not connect again.
    is_gone: bool,
    /// The node that holds the other end.
    node: NodeId,
    /// While there is no connection, the task that finds out whether the seat has ended.
    liveness_check: Option<JoinSet<()>>,
    /// Until when deadlines wait for the inputs that the seat may send again.
    awaited_until: Option<Duration>,
    /// Once the player has joined again, when this seat ends at the latest.
    replaced_at: Option<Duration>,
    pub(super) progress: Progress,
    /// The seat hears of its end only once this output of the room may be sent.
    pub(super) ends_after: OutputId,
    /// The progress in the latest save that was begun, and in the latest that succeeded.
    saving: Option<Progress>,
    saved: Option<Progress>,
    outputs: VecDeque<(OutputId, Bytes)>,
    output_cost: usize,
    /// The cost of the present event's outputs.
    pub(super) burst: usize,
    /// The largest burst so far. A player who has had no time to read it is not slow.
    allowance: usize,
    connection: Option<Connection>,
    /// Whether the seat may have to be told something other than outputs.
    has_news: bool,
}

/// The state of one channel. The seat sends its unhandled inputs again on the next one.
#[derive(Debug)]
struct Connection {
    /// The number of its posts in the inbox.
    number: u64,
    port: SeatPort,
    inputs: VecDeque<Input>,
    input_cost: usize,
    farewell: Option<Farewell>,
    /// How many of the kept outputs have been sent.
    written: usize,
    /// What the seat has been told is saved. `None` before the welcome.
    told: Option<Progress>,
    told_allowance: usize,
    is_told_of_successor: bool,
}

#[derive(Debug)]
struct Input {
    json: Bytes,
    /// When it arrived, or would have but for a move or a crash.
    arrival: Duration,
    is_resent: bool,
}

/// How a seat that sends no more inputs is to end.
#[derive(Clone, Copy, Debug)]
pub(super) enum Farewell {
    Leave,
    /// The player may reconnect.
    Drop,
}

impl RoomSeat {
    pub(super) fn new(seat: u64, player: String, options: Option<Bytes>) -> Self {
        Self { seat, player, options, ..Self::default() }
    }

    pub(super) fn restore(
        saved: SavedSeat,
        all: &OrdMap<OutputId, Bytes>,
        annex: &Annex,
        now: Duration,
    ) -> Self {
        let outputs: VecDeque<_> =
            saved.outputs.iter().filter_map(|id| Some((*id, all.get(id)?.clone()))).collect();
        let output_cost = outputs.iter().map(|(_, output)| cost(output)).sum();
        // The roster already counts the inputs of a seat that has ended.
        let counted = if saved.progress.ending.is_some() { saved.progress.handled } else { 0 };
        Self {
            has_joined: true,
            resends: annex.resending.contains(&saved.seat),
            earlier_inputs: annex.roster.inputs(&saved.player).saturating_sub(counted),
            node: saved.node,
            awaited_until: Some(now + RETURN_TIMEOUT),
            saved: Some(saved.progress.clone()),
            progress: saved.progress,
            output_cost,
            allowance: output_cost,
            outputs,
            ..Self::new(saved.seat, saved.player, None)
        }
    }

    pub(super) fn begin_save(&mut self, all: &mut OrdMap<OutputId, Bytes>) -> SavedSeat {
        self.saving = Some(self.progress.clone());
        all.extend(self.outputs.iter().cloned());
        SavedSeat {
            seat: self.seat,
            player: self.player.clone(),
            node: self.node,
            progress: self.progress.clone(),
            outputs: self.outputs.iter().map(|(id, _)| *id).collect(),
        }
    }

    pub(super) fn confirm_save(&mut self) {
        self.saved = self.saving.take();
        self.has_news = true;
    }

    /// Returns `true` if the seat has yet to hear that it has joined or ended.
    pub(super) fn waits_for_save(&self) -> bool {
        self.has_joined && self.saved.as_ref().is_none_or(|it| it.ending != self.progress.ending)
    }

    /// Lets the seat hear its whole progress, in a room that has been deleted.
    pub(super) fn confirm_all(&mut self) {
        self.saved = Some(self.progress.clone());
        self.has_news = true;
    }

    pub(super) const fn is_seated(&self) -> bool {
        self.has_joined && self.progress.ending.is_none()
    }

    pub(super) const fn is_player(&self) -> bool {
        self.is_seated() && !self.player.is_empty()
    }

    pub(super) const fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    pub(super) fn channel(&self) -> Option<u64> {
        self.connection.as_ref().map(|connection| connection.number)
    }

    pub(super) const fn is_being_authenticated(&self) -> bool {
        matches!(self.auth_state, AuthState::Pending { .. })
    }

    pub(super) const fn is_authorized(&self) -> bool {
        matches!(self.auth_state, AuthState::Authorized)
    }

    /// Returns `true` if the seat is expected to send inputs again.
    pub(super) const fn is_awaited(&self) -> bool {
        self.is_seated() && self.awaited_until.is_some()
    }

    /// Stops waiting for a seat whose process has left the cluster, or whose time is up.
    pub(super) fn check_return(&mut self, host: &Node, now: Duration) {
        if self
            .awaited_until
            .is_some_and(|until| until <= now || !seat_liveness::is_member(host, self.node))
        {
            self.awaited_until = None;
        }
    }

    pub(super) fn restart_wait(&mut self, now: Duration) {
        if self.awaited_until.is_some() && self.connection.is_none() {
            self.awaited_until = Some(now + RETURN_TIMEOUT);
        }
    }

    /// Asks the seat for its last inputs, because its player has joined again.
    pub(super) fn replace(&mut self, now: Duration) {
        self.replaced_at = Some(now + REPLACE_TIMEOUT);
        self.has_news = true;
    }

    pub(super) const fn is_replaced(&self) -> bool {
        self.is_seated() && self.replaced_at.is_some()
    }

    /// Is ready once it is known that the seat will not connect again.
    pub(super) fn poll_gone(
        &mut self,
        context: &mut Context<'_>,
        host: &Node,
        timeout: Duration,
    ) -> Poll<()> {
        if self.is_gone {
            return Poll::Ready(());
        }
        if self.connection.is_some() {
            return Poll::Pending;
        }
        // The game knows nothing of this join yet, so it can begin anew if the seat returns.
        if !self.has_joined && !self.is_authorized() {
            return Poll::Ready(());
        }
        let liveness_check = self.liveness_check.get_or_insert_default();
        if liveness_check.is_empty() {
            let end = seat_liveness::await_end(host.clone(), self.node, self.seat, timeout);
            liveness_check.spawn(host.task("absent seat").watch(end));
        }
        liveness_check.poll_join_next(context).map(drop)
    }

    pub(super) fn attach(&mut self, number: u64, arrival: Arrival, now: Duration) {
        self.confirm_outputs(arrival.ticket.received);
        self.liveness_check = None;
        self.node = arrival.node;
        self.has_news = true;
        // The verdict would come under the number of the old channel.
        if self.is_being_authenticated() {
            self.auth_state = AuthState::None;
        }
        self.awaited_until = self.has_joined.then(|| now + RETURN_TIMEOUT);
        self.connection = Some(Connection {
            number,
            port: arrival.port,
            inputs: VecDeque::new(),
            input_cost: 0,
            farewell: None,
            written: 0,
            told: None,
            told_allowance: MESSAGE_MAX,
            is_told_of_successor: false,
        });
    }

    /// Ends the seat at once. The room's save must not say otherwise.
    pub(super) fn refuse(self, ending: Ending) {
        if let Some(connection) = self.connection {
            connection.port.send(ToSeat::End(ending));
        }
    }

    /// Points the seat to the room's next owner. A seat that misses this looks the owner up.
    pub(super) fn redirect(
        &mut self,
        successor: Option<NodeId>,
        clock: RoomClock,
        limit: OutputId,
    ) {
        flush(std::slice::from_mut(self), clock, limit);
        let Some(Connection { port, .. }) = self.connection.take() else { return };
        port.send(successor.map_or(ToSeat::Saved(self.progress.handled), ToSeat::Moved));
    }

    /// Queues an output. Returns `false`, and drops all of them, if the seat is too far behind. The
    /// outputs of a replay count as one burst, because they are sent together.
    pub(super) fn push_output(&mut self, id: OutputId, output: Bytes, is_replay: bool) -> bool {
        self.output_cost += cost(&output);
        self.burst += cost(&output);
        let burst = if is_replay { self.output_cost.min(BURST_MAX) } else { self.burst };
        if burst > self.allowance {
            self.allowance = burst;
            self.has_news = true;
        }
        self.outputs.push_back((id, output));
        let fits = self.output_cost <= BACKLOG_MAX + self.allowance;
        if !fits {
            self.confirm_outputs(id);
        }
        fits
    }

    fn confirm_outputs(&mut self, received: OutputId) {
        while let Some((_, output)) = self.outputs.pop_front_if(|(id, _)| *id <= received) {
            self.output_cost -= cost(&output);
            if let Some(connection) = &mut self.connection {
                connection.written = connection.written.saturating_sub(1);
            }
        }
    }

    fn first_input(&self) -> Option<&Input> {
        self.connection.as_ref().filter(|_| self.is_seated())?.inputs.front()
    }

    pub(super) fn first_arrival(&self) -> Option<Duration> {
        self.first_input().map(|input| input.arrival)
    }

    pub(super) fn arrivals(&self) -> impl Iterator<Item = Duration> {
        self.connection.iter().flat_map(|it| &it.inputs).map(|input| input.arrival)
    }

    pub(super) fn has_resent_input(&self) -> bool {
        self.first_input().is_some_and(|input| input.is_resent)
    }

    /// Returns how the seat is to end after the inputs that have arrived, if no more will.
    pub(super) fn farewell(&self, now: Duration) -> Option<Farewell> {
        let said = self.connection.as_ref().and_then(|connection| connection.farewell);
        let is_over = |at| at <= now || self.connection.is_none() && !self.is_awaited();
        said.or_else(|| self.replaced_at.is_some_and(is_over).then_some(Farewell::Drop))
    }

    /// Returns `true` if an input, or the end of the seat, can be handled now.
    pub(super) fn has_request(&self, now: Duration) -> bool {
        // A room that catches up holds its outputs back.
        let congested =
            if self.has_resent_input() { BACKLOG_MAX / 2 + self.allowance } else { CONGESTED };
        match self.first_input() {
            Some(_) => self.output_cost < congested,
            None => self.is_seated() && self.farewell(now).is_some(),
        }
    }

    pub(super) fn take_input(&mut self) -> Option<Bytes> {
        let connection = self.connection.as_mut()?;
        let input = connection.inputs.pop_front()?.json;
        connection.input_cost -= cost(&input);
        self.progress.handled += 1;
        Some(input)
    }

    /// Takes a message that has come since `arrival`. An age in it counts back from `now`.
    pub(super) fn receive(&mut self, message: FromSeat, arrival: Duration, now: Duration) {
        let Some(connection) = &mut self.connection else { return };
        // A seat stops sending at this limit, so only a faulty one is disconnected.
        let has_space = connection.input_cost < BACKLOG_MAX;
        match message {
            FromSeat::Input(json) if has_space => {
                connection.push(Input { json, arrival, is_resent: false });
            }
            FromSeat::Resent(age, json) if has_space => {
                connection.push(Input { json, arrival: now.saturating_sub(age), is_resent: true });
            }
            FromSeat::Input(_) | FromSeat::Resent(..) => self.disconnect(now),
            FromSeat::CaughtUp => self.awaited_until = None,
            FromSeat::Received(id) | FromSeat::LastOutput(id, _) => self.confirm_outputs(id),
            FromSeat::Leave => connection.farewell = Some(Farewell::Leave),
            FromSeat::Drop => connection.farewell = Some(Farewell::Drop),
            FromSeat::FirstSent(_) | FromSeat::ClientCaughtUp(_) => {}
            FromSeat::Gone => self.is_gone = true,
        }
    }

    /// Notes that the newest input was first sent at `time`.
    pub(super) fn backdate_input(&mut self, time: Duration) {
        if let Some(input) = self.connection.as_mut().and_then(|it| it.inputs.back_mut()) {
            input.arrival = input.arrival.min(time);
            input.is_resent = true;
        }
    }

    pub(super) fn disconnect(&mut self, now: Duration) {
        self.connection = None;
        self.awaited_until = Some(now + RETURN_TIMEOUT);
    }

    /// Sends what must come before the outputs.
    fn send_welcome(&mut self, clock: RoomClock) {
        let Some(connection) = self.connection.as_mut().filter(|_| self.saved.is_some()) else {
            return;
        };
        let Connection { port, told, told_allowance, .. } = connection;
        if told.is_none() {
            *told = Some(Progress::default());
            port.send(ToSeat::Greeting { time: clock.now(), knows_player: self.has_backlog });
            let handled = self.progress.handled;
            port.send(ToSeat::Admitted { handled, earlier: self.earlier_inputs });
        }
        if self.allowance > *told_allowance {
            *told_allowance = self.allowance;
            port.send(ToSeat::Allowance(self.allowance));
        }
    }

    /// Returns the next output to send, unless it comes after `limit`, and its port.
    fn unsent(&self, limit: OutputId) -> Option<(OutputId, &Bytes, &SeatPort)> {
        let connection = self.connection.as_ref()?;
        let (id, output) = self.outputs.get(connection.written)?;
        (connection.told.is_some() && *id <= limit).then_some((*id, output, &connection.port))
    }

    const fn mark_sent(&mut self) {
        if let Some(connection) = &mut self.connection {
            connection.written += 1;
        }
    }

    fn send_local_outputs(&mut self, limit: OutputId) {
        while let Some((id, output, port @ SeatPort::Local(..))) = self.unsent(limit) {
            if port.send(ToSeat::Output(id, output.clone())) {
                self.confirm_outputs(id);
            } else {
                self.mark_sent();
            }
        }
    }

    /// Returns the seat's channel, and counts the output `id` as sent, if that is next on `trunk`.
    fn share_output(&mut self, id: OutputId, trunk: &Arc<Trunk>) -> Option<u64> {
        let (next, _, SeatPort::Remote(own, channel)) = self.unsent(id)? else { return None };
        let channel = (next == id && Arc::ptr_eq(own, trunk)).then_some(*channel)?;
        self.mark_sent();
        Some(channel)
    }

    /// Sends what must come after the outputs.
    fn send_progress(&mut self, limit: OutputId) {
        self.has_news = false;
        let (Some(connection), Some(saved)) = (&mut self.connection, &self.saved) else { return };
        let Connection { port, told, is_told_of_successor, written, .. } = connection;
        let Some(told) = told else { return };
        if told.handled < saved.handled {
            port.send(ToSeat::Saved(saved.handled));
        }
        if self.replaced_at.is_some() && !*is_told_of_successor {
            *is_told_of_successor = true;
            port.send(ToSeat::Replaced);
        }
        told.handled = saved.handled;
        if let (None, Some(ending)) = (&told.ending, &saved.ending) {
            // The end comes after the outputs that are withheld.
            self.has_news = *written < self.outputs.len() || self.ends_after > limit;
            if !self.has_news {
                port.send(ToSeat::End(ending.clone()));
                told.ending = Some(ending.clone());
            }
        }
    }
}

/// Sends the seats what is due, up to the output `limit`. An output crosses each trunk once, however
/// many seats get it.
pub(super) fn flush(seats: &mut [RoomSeat], clock: RoomClock, limit: OutputId) {
    let mut has_more = false;
    for seat in &mut *seats {
        if seat.has_news {
            seat.send_welcome(clock);
        }
        seat.send_local_outputs(limit);
        has_more |= seat.has_news || seat.unsent(limit).is_some();
    }
    if !has_more {
        return;
    }
    while let Some(oldest) = seats.iter().filter_map(|seat| Some(seat.unsent(limit)?.0)).min() {
        let mut rest = &mut *seats;
        while let Some((seat, others)) = rest.split_first_mut() {
            if let Some((id, output, SeatPort::Remote(trunk, channel))) = seat.unsent(limit)
                && id == oldest
            {
                let first = (*channel, Frame::ToSeat(ToSeat::Output(id, output.clone())));
                let channels = others.iter_mut().filter_map(|it| it.share_output(id, trunk));
                trunk
                    .send(std::iter::once(first).chain(channels.map(|it| (it, Frame::SameOutput))));
                seat.mark_sent();
            }
            rest = others;
        }
    }
    seats.iter_mut().filter(|seat| seat.has_news).for_each(|seat| seat.send_progress(limit));
}

impl Connection {
    fn push(&mut self, input: Input) {
        self.input_cost += cost(&input.json);
        self.inputs.push_back(input);
    }
}
