//! The task behind a seat, which connects it to each owner of its room in turn.
//!
//! Invariant: an input is kept until it is in the room's save. Each owner says how many inputs it
//! has, and gets the rest, so an input takes effect once even if the room goes back to that save.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::absence;
use super::placement::Kind;
use super::seat::Queues;
use super::wire::{BACKLOG_MAX, Ending, FromSeat, Request, SEATS_MAX, Ticket, ToSeat, Wire, cost};
use crate::api::{Effect, Error, ErrorKind, Result};
use crate::base::ids::NodeId;
use crate::net::tunnel::Listener;
use crate::node::{self, LeaveDelay, LeaveStep};

const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a node that leaves waits for the rooms to save the last inputs of its seats.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(250);
/// Outputs are confirmed along with an input, or else when their cost reaches this.
const CONFIRM_AT: usize = 1024;

struct Relay {
    kind: Arc<Kind>,
    queues: Arc<Queues>,
    ticket: Ticket,
    leave: LeaveDelay,
    /// The number of inputs in the room's save, which have left the queue.
    saved: u64,
}

struct Connection {
    wire: Wire,
    /// How many of the queued inputs this owner has been given.
    sent: usize,
    has_sent_leave: bool,
    unconfirmed_cost: usize,
}

/// Why a connection is over.
enum Break {
    /// The stream is over. The owner may have named its successor.
    Moved(Option<NodeId>),
    Ended(Ending),
}

pub(super) fn start(kind: &Arc<Kind>, id: &str, player: &str, queues: Arc<Queues>) -> Result<()> {
    let leave = kind.node.delay_leave(LeaveStep::Seats);
    if leave.has_begun() {
        return Err(node::Error::Stopped.into());
    }
    let ticket = Ticket {
        room: id.to_owned(),
        player: player.to_owned(),
        seat: node::random()?.iter().fold(0, |bits, byte| (bits << 8) | u64::from(*byte)),
        is_returning: false,
        received: (0, 0),
    };
    let listener = kind.node.listen(&absence::service(ticket.seat))?;
    let relay = Relay { kind: Arc::clone(kind), queues, ticket, leave, saved: 0 };
    kind.node.spawn("seat", relay.run(listener));
    Ok(())
}

impl Relay {
    async fn run(mut self, mut listener: Listener) {
        let node = self.kind.node.clone();
        let queues = Arc::clone(&self.queues);
        let mut leave = self.leave.clone();
        let closed_by_leave = async {
            leave.begun().await;
            queues.close();
            sleep(LEAVE_TIMEOUT).await;
        };
        let show_existence = async { while listener.accept().await.is_some() {} };
        let outcome = tokio::select! {
            biased;
            outcome = self.follow_room() => Some(outcome),
            () = closed_by_leave => None,
            () = show_existence => None,
            _reason = node.stopped() => None,
        };
        // A node that leaves ends its seats with an error, so that their players join elsewhere.
        let outcome = outcome.filter(|_| !self.leave.has_begun());
        let mut outcome = outcome.unwrap_or_else(|| Err(node::Error::Stopped.into()));
        let inputs = queues.state.lock().inputs.len();
        if let Err(error) = &mut outcome
            && inputs > 0
        {
            let room = self.kind.path(&self.ticket.room);
            tracing::info!(room, inputs, %error, "a seat has ended with inputs that may be lost");
            *error = error.clone().with_effect(Effect::Unknown);
        }
        queues.end(outcome);
    }

    async fn follow_room(&mut self) -> Result<()> {
        let mut owner = None;
        loop {
            // A seat that has joined waits for as long as its room exists.
            let has_joined = self.ticket.is_returning;
            let connect = Box::pin(self.connect(owner));
            let answer =
                if has_joined { Ok(connect.await) } else { timeout(JOIN_TIMEOUT, connect).await };
            let mut connection = match answer {
                Ok(Ok(connection)) => connection,
                Ok(Err(ending)) => return self.outcome(ending),
                Err(_) => {
                    let room = self.kind.path(&self.ticket.room);
                    let text = format!("the room '{room}' has not answered in {JOIN_TIMEOUT:?}");
                    let error = Error::new(ErrorKind::Unavailable, text);
                    return Err(error.with_effect(Effect::Unknown));
                }
            };
            match poll_fn(|context| self.exchange(&mut connection, context)).await {
                // If only the link has broken, the same owner is reached without a leader.
                Break::Moved(successor) => owner = successor.or(Some(connection.wire.peer())),
                Break::Ended(ending) => {
                    connection.wire.close_with(&FromSeat::Gone);
                    return self.outcome(ending);
                }
            }
        }
    }

    /// Tries until an owner welcomes or refuses the seat. It starts with `hint`, if there is one.
    async fn connect(&mut self, mut hint: Option<NodeId>) -> Result<Connection, Ending> {
        let mut delay = RETRY_MIN;
        loop {
            let owner = if hint.is_some() { hint.take() } else { self.look_up().await? };
            if let Some(owner) = owner
                && let Ok(mut wire) = self.kind.connect(owner).await
            {
                wire.push(&Request::Attach(self.ticket.clone()));
                match wire.receive().await {
                    Some(ToSeat::Welcome(handled)) => return self.resume(wire, handled),
                    Some(ToSeat::End(ending)) => return Err(ending),
                    Some(ToSeat::Moved(successor)) => hint = Some(successor),
                    Some(ToSeat::Output(..) | ToSeat::Saved(_)) | None => {}
                }
            }
            sleep(delay).await;
            delay = RETRY_MAX.min(delay * 2);
        }
    }

    /// Returns the room's owner, or `None` if it is worth asking again.
    async fn look_up(&self) -> Result<Option<NodeId>, Ending> {
        let id = &self.ticket.room;
        match self.kind.node.owner(&self.kind.claim_name(id)).await {
            Ok(Some(owner)) => return Ok(Some(owner.node)),
            Ok(None) => {}
            Err(_) => return Ok(None),
        }
        // A seat that leaves and has nothing to deliver must not wait for a room without a host.
        let is_done = {
            let state = self.queues.state.lock();
            state.inputs.is_empty() && (state.is_dropped || self.leave.has_begun())
        };
        if is_done {
            return Err(Ending::Done);
        }
        if self.kind.exists(id).await == Ok(false) { Err(Ending::NoRoom) } else { Ok(None) }
    }

    fn resume(&mut self, wire: Wire, handled: u64) -> Result<Connection, Ending> {
        let mut state = self.queues.state.lock();
        let sent = handled.checked_sub(self.saved).and_then(|count| usize::try_from(count).ok());
        let Some(sent) = sent.filter(|sent| *sent <= state.inputs.len()) else {
            wire.close_with(&FromSeat::Gone);
            return Err(Ending::Diverged);
        };
        self.ticket.is_returning = true;
        state.has_joined = true;
        self.queues.writer.wake();
        Ok(Connection { wire, sent, has_sent_leave: false, unconfirmed_cost: 0 })
    }

    /// Moves messages between the queues and the stream. It reads even if the player does not,
    /// because news of saves and moves comes on the same stream.
    fn exchange(&mut self, connection: &mut Connection, context: &mut Context<'_>) -> Poll<Break> {
        let Connection { wire, sent, has_sent_leave, unconfirmed_cost } = connection;
        self.queues.relay.register(context.waker());
        let mut state = self.queues.state.lock();
        while let Poll::Ready(message) = wire.poll_receive(context) {
            match message {
                Some(ToSeat::Output(..)) if state.output_cost > BACKLOG_MAX => {
                    return Poll::Ready(Break::Ended(Ending::TooSlow));
                }
                Some(ToSeat::Output(id, output)) => {
                    self.ticket.received = id;
                    *unconfirmed_cost += cost(&output);
                    if !state.is_dropped {
                        state.output_cost += cost(&output);
                        state.outputs.push_back(output);
                        self.queues.reader.wake();
                    }
                }
                Some(ToSeat::Saved(count)) => {
                    while self.saved < count
                        && *sent > 0
                        && let Some(input) = state.inputs.pop_front()
                    {
                        state.input_cost -= cost(&input);
                        self.saved += 1;
                        *sent -= 1;
                    }
                    self.queues.writer.wake();
                }
                Some(ToSeat::Moved(successor)) => {
                    return Poll::Ready(Break::Moved(Some(successor)));
                }
                Some(ToSeat::End(ending)) => return Poll::Ready(Break::Ended(ending)),
                Some(ToSeat::Welcome(_)) | None => return Poll::Ready(Break::Moved(None)),
            }
        }
        let has_input = *sent < state.inputs.len();
        if *unconfirmed_cost >= CONFIRM_AT || has_input && *unconfirmed_cost > 0 {
            *unconfirmed_cost = 0;
            wire.push(&FromSeat::Received(self.ticket.received));
        }
        for input in state.inputs.range(*sent..) {
            wire.push(&FromSeat::Input(input.clone()));
        }
        *sent = state.inputs.len();
        if state.is_closed && !std::mem::replace(has_sent_leave, true) {
            wire.push(&FromSeat::Leave);
        }
        wire.flush(context);
        Poll::Pending
    }

    fn outcome(&self, ending: Ending) -> Result<()> {
        use ErrorKind::{Conversion, MessagesLost, Refused};
        let room = self.kind.path(&self.ticket.room);
        let (kind, text) = match ending {
            Ending::Done => return Ok(()),
            Ending::NoRoom => (Refused, format!("NOROOM there is no room '{room}'")),
            Ending::Full => (Refused, format!("FULL '{room}' has the limit of {SEATS_MAX} seats")),
            Ending::Replaced => (Refused, format!("REPLACED the player has joined '{room}' again")),
            Ending::TooSlow => {
                (MessagesLost, format!("unread outputs of '{room}' exceed {BACKLOG_MAX} bytes"))
            }
            Ending::Forgotten => (MessagesLost, format!("'{room}' has gone on without this seat")),
            Ending::Diverged => (MessagesLost, format!("the cluster has lost saves of '{room}'")),
            Ending::Failed(why) => (Refused, format!("FAILED '{room}' has ended: {why}")),
            Ending::Unreadable(why) => (Conversion, format!("'{room}' refuses an input: {why}")),
        };
        Err(Error::new(kind, text))
    }
}
