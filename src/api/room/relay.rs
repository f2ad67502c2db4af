//! The task behind a seat, which connects it to each owner of its room in turn.
//!
//! Invariant: an input is kept until it is in the room's save. Each owner says how many inputs it
//! has, and gets the rest, so an input takes effect once even if the room goes back to that save.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::absence;
use super::kind::Kind;
use super::patience;
use super::queues::{Line, QueueState, Queues};
use super::save::{Save, SavedSeat};
use super::wire::{BACKLOG_MAX, BURST_MAX, Ending, FromSeat, Request, Ticket, ToSeat, Wire, cost};
use crate::api::{Effect, Error, ErrorKind, Result};
use crate::base::ids::NodeId;
use crate::base::ordered::OrdSet;
use crate::net::tunnel::Listener;
use crate::node::{self, LeaveDelay, LeaveStep};

pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a node that leaves waits for the rooms to save the last inputs of its seats.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(250);
/// How often a seat whose room has no host looks into its save for a failure.
const INSPECT_INTERVAL: Duration = Duration::from_secs(3);
/// A join is given up when this many hosts have died after they got it, because it may be fatal.
const DEATHS_MAX: usize = 2;
/// Outputs are confirmed along with an input, or else when their cost reaches this.
const CONFIRM_AT: usize = 1024;

struct Relay {
    kind: Arc<Kind>,
    queues: Arc<Queues>,
    ticket: Ticket,
    options: Bytes,
    leave: LeaveDelay,
    /// How far the player may be behind, beyond [`BACKLOG_MAX`].
    allowance: usize,
    /// Whether an owner has said that the player has joined again.
    is_replaced: bool,
    /// Whether the room had no owner at the last look.
    has_no_host: bool,
}

struct Connection {
    wire: Wire,
    /// How many of the queued inputs this owner has been given.
    sent: usize,
    has_sent_farewell: bool,
    unconfirmed_cost: usize,
}

/// Why a connection is over.
enum Break {
    /// The stream is over. The owner may have named its successor.
    Moved(Option<NodeId>),
    Ended(Ending),
}

/// Starts a relay, and waits until the room has saved the seat.
pub(super) async fn join(kind: &Arc<Kind>, id: &str, player: &str, options: Bytes) -> Result<Line> {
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
    let line = Line::new(id);
    let queues = Arc::clone(&line.queues);
    let relay = Relay {
        kind: Arc::clone(kind),
        queues,
        ticket,
        options,
        leave,
        allowance: 0,
        is_replaced: false,
        has_no_host: false,
    };
    kind.node.spawn("seat", relay.run(listener));
    poll_fn(|context| line.queues.poll_joined(context)).await?;
    Ok(line)
}

impl Relay {
    async fn run(mut self, mut listener: Listener) {
        let kind = Arc::clone(&self.kind);
        let room = kind.path(&self.ticket.room);
        let queues = Arc::clone(&self.queues);
        let mut leave = self.leave.clone();
        let closed_by_leave = async {
            leave.begun().await;
            queues.close();
            sleep(LEAVE_TIMEOUT).await;
        };
        let show_existence = async { while listener.accept().await.is_some() {} };
        let interruption = async {
            tokio::select! {
                biased;
                error = patience::await_end(&kind, &room, &queues) => Some(Err(error)),
                () = closed_by_leave => None,
                () = show_existence => None,
                _reason = kind.node.stopped() => None,
            }
        };
        // In this set, it is polled only when it has been woken, and not for each message.
        let mut interruption = FuturesUnordered::from_iter([interruption]);
        let outcome = tokio::select! {
            biased;
            outcome = self.follow_room() => Some(outcome),
            outcome = interruption.next() => outcome.flatten(),
        };
        // A node that leaves ends its seats with an error, so that their players join elsewhere.
        let outcome = outcome.filter(|_| !self.leave.has_begun());
        let mut outcome = outcome.unwrap_or_else(|| Err(node::Error::Stopped.into()));
        let inputs = queues.state.lock().inputs.len();
        if let Err(error) = &mut outcome
            && inputs > 0
        {
            tracing::warn!(room, inputs, %error, "a seat has ended with inputs that may be lost");
            *error = error.clone().with_effect(Effect::Unknown);
        }
        queues.end(outcome);
    }

    async fn follow_room(&mut self) -> Result<()> {
        let mut owner = None;
        loop {
            let has_joined = self.ticket.is_returning;
            let connect = Box::pin(self.connect(owner));
            let answer =
                if has_joined { Ok(connect.await) } else { timeout(JOIN_TIMEOUT, connect).await };
            let mut connection = match answer {
                Ok(Ok(connection)) => connection,
                Ok(Err(ending)) => return self.outcome(ending),
                Err(_) => {
                    let room = self.kind.path(&self.ticket.room);
                    let why = if self.has_no_host {
                        "; no host takes it, and their logs say why"
                    } else {
                        ""
                    };
                    let text =
                        format!("the room '{room}' has not answered in {JOIN_TIMEOUT:?}{why}");
                    let error = Error::new(ErrorKind::Unavailable, text);
                    return Err(error.with_effect(Effect::Unknown));
                }
            };
            let end = poll_fn(|context| self.exchange(&mut connection, context)).await;
            self.queues.state.lock().is_connected = false;
            match end {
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
        let mut inspected_at = Instant::now();
        let mut asked = OrdSet::new();
        loop {
            let owner = if hint.is_some() { hint.take() } else { self.look_up().await? };
            let deaths = asked.iter().filter(|host| !absence::is_member(&self.kind.node, **host));
            if !self.ticket.is_returning && deaths.count() >= DEATHS_MAX {
                return Err(Ending::Failed("two hosts have ended during this join".to_owned()));
            }
            if let Some(owner) = owner
                && let Ok(mut wire) = self.kind.connect(owner).await
            {
                asked.insert(owner);
                wire.push(&self.request(&wire)?);
                match wire.receive().await {
                    Some(ToSeat::Welcome(handled)) => return self.resume(wire, handled, 0),
                    Some(ToSeat::Admitted { handled, earlier }) => {
                        return self.resume(wire, handled, earlier);
                    }
                    Some(ToSeat::End(ending)) => return Err(ending),
                    Some(ToSeat::Moved(successor)) => hint = Some(successor),
                    _ => {}
                }
            } else if owner.is_none() && inspected_at.elapsed() >= INSPECT_INTERVAL {
                self.inspect_save().await?;
                inspected_at = Instant::now();
            }
            sleep(delay).await;
            delay = RETRY_MAX.min(delay * 2);
        }
    }

    fn request(&self, wire: &Wire) -> Result<Request, Ending> {
        if !wire.is_legacy {
            return Ok(Request::Join(self.ticket.clone(), self.options.clone()));
        }
        let is_new = !self.ticket.is_returning;
        if self.ticket.player.is_empty() || is_new && self.options != "null" {
            let reason = "its host runs quorate 0.5.0, which knows no calls or options";
            return Err(Ending::Failed(reason.to_owned()));
        }
        Ok(Request::Attach(self.ticket.clone()))
    }

    /// Returns the room's owner, or `None` if it is worth asking again.
    async fn look_up(&mut self) -> Result<Option<NodeId>, Ending> {
        let id = &self.ticket.room;
        let owner = self.kind.node.owner(&self.kind.claim_name(id)).await;
        self.has_no_host = owner == Ok(None);
        match owner {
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

    /// Fails if the room has failed, unless the seat is in its save and can wait for a rollback.
    async fn inspect_save(&self) -> Result<(), Ending> {
        let saved = self.kind.node.saved(&self.kind.claim_name(&self.ticket.room)).await;
        let Some(Ok(save)) = saved.ok().flatten().map(|it| Save::decode(&it)) else {
            return Ok(());
        };
        let Some(reason) = save.annex.history.last_reason() else { return Ok(()) };
        let own = save.seats.iter().find(|seat| seat.seat == self.ticket.seat);
        let has_failed = |seat: &SavedSeat| matches!(seat.progress.ending, Some(Ending::Failed(_)));
        if own.map_or(save.annex.history.is_stopped(), has_failed) {
            return Err(Ending::Failed(reason.to_owned()));
        }
        self.queues.state.lock().obstacle = Some(reason.to_owned());
        Ok(())
    }

    /// Sends the inputs after the first `handled` again.
    fn resume(&mut self, mut wire: Wire, handled: u64, earlier: u64) -> Result<Connection, Ending> {
        let mut state = self.queues.state.lock();
        let sent = handled.checked_sub(state.saved).and_then(|count| usize::try_from(count).ok());
        let Some(mut sent) = sent.filter(|sent| *sent <= state.inputs.len()) else {
            wire.close_with(&FromSeat::Gone);
            return Err(Ending::Diverged);
        };
        if !wire.is_legacy {
            for (input, queued_at) in state.inputs.range(sent..) {
                wire.push(&FromSeat::Resent(queued_at.elapsed(), input.clone()));
            }
            sent = state.inputs.len();
            wire.push(&FromSeat::CaughtUp);
        }
        self.ticket.is_returning = true;
        state.earlier.get_or_insert(earlier);
        state.is_connected = true;
        state.obstacle = None;
        state.heard += 1;
        self.queues.writer.wake();
        Ok(Connection { wire, sent, has_sent_farewell: false, unconfirmed_cost: 0 })
    }

    /// Moves messages between the queues and the stream. It reads even if the player does not,
    /// because news of saves and moves comes on the same stream.
    fn exchange(&mut self, connection: &mut Connection, context: &mut Context<'_>) -> Poll<Break> {
        self.queues.relay.register(context.waker());
        let mut state = self.queues.state.lock();
        while let Poll::Ready(message) = connection.wire.poll_receive(context) {
            state.heard += 1;
            match message {
                Some(ToSeat::Output(..)) if state.output_cost > BACKLOG_MAX + self.allowance => {
                    return Poll::Ready(Break::Ended(Ending::TooSlow));
                }
                Some(ToSeat::Output(id, output)) => {
                    self.ticket.received = id;
                    connection.unconfirmed_cost += cost(&output);
                    if !state.is_dropped {
                        state.output_cost += cost(&output);
                        state.outputs.push_back(output);
                        self.queues.reader.wake();
                    }
                }
                Some(ToSeat::Saved(count)) => {
                    while state.saved < count
                        && connection.sent > 0
                        && let Some((input, _)) = state.inputs.pop_front()
                    {
                        state.input_cost -= cost(&input);
                        state.saved += 1;
                        connection.sent -= 1;
                    }
                    self.queues.writer.wake();
                }
                Some(ToSeat::Allowance(cost)) => {
                    self.allowance = self.allowance.max(cost.min(BURST_MAX));
                }
                Some(ToSeat::Replaced) => {
                    self.is_replaced = !state.is_leaving;
                    state.is_closed = true;
                }
                Some(ToSeat::Moved(successor)) => {
                    return Poll::Ready(Break::Moved(Some(successor)));
                }
                Some(ToSeat::End(ending)) => return Poll::Ready(Break::Ended(ending)),
                Some(ToSeat::Welcome(_) | ToSeat::Admitted { .. }) | None => {
                    return Poll::Ready(Break::Moved(None));
                }
            }
        }
        connection.write(&state, &self.ticket);
        connection.wire.flush(context);
        Poll::Pending
    }

    fn outcome(&self, ending: Ending) -> Result<()> {
        use ErrorKind::{Conversion, MessagesLost, Refused};
        let room = self.kind.path(&self.ticket.room);
        let limit = self.kind.rules.max_clients;
        let (kind, text) = match ending {
            Ending::Done if self.is_replaced => return self.outcome(Ending::Replaced),
            Ending::Done => return Ok(()),
            Ending::NoRoom => (Refused, format!("NOROOM there is no room '{room}'")),
            Ending::Full => (Refused, format!("FULL '{room}' has its limit of {limit} players")),
            Ending::Locked => (Refused, format!("LOCKED '{room}' takes no more players")),
            Ending::Refused(why) => (Refused, format!("REFUSED {why}")),
            Ending::Replaced => (Refused, format!("REPLACED the player has joined '{room}' again")),
            Ending::TooSlow => {
                (MessagesLost, format!("unread outputs of '{room}' exceed {BACKLOG_MAX} bytes"))
            }
            Ending::Forgotten => (MessagesLost, format!("'{room}' has gone on without this seat")),
            Ending::Diverged => (MessagesLost, format!("the cluster has lost saves of '{room}'")),
            Ending::Failed(why) => (Refused, format!("FAILED in '{room}': {why}")),
            Ending::Unreadable(why) => {
                (Conversion, format!("UNREADABLE '{room}' refuses an input: {why}"))
            }
        };
        Err(Error::new(kind, text))
    }
}

impl Connection {
    /// Queues what the room has yet to hear.
    fn write(&mut self, state: &QueueState, ticket: &Ticket) {
        let has_input = self.sent < state.inputs.len();
        if self.unconfirmed_cost >= CONFIRM_AT || has_input && self.unconfirmed_cost > 0 {
            self.unconfirmed_cost = 0;
            self.wire.push(&FromSeat::Received(ticket.received));
        }
        for (input, _) in state.inputs.range(self.sent..) {
            self.wire.push(&FromSeat::Input(input.clone()));
        }
        self.sent = state.inputs.len();
        if state.is_closed && !std::mem::replace(&mut self.has_sent_farewell, true) {
            let is_leave = state.is_leaving || self.wire.is_legacy;
            self.wire.push(&if is_leave { FromSeat::Leave } else { FromSeat::Drop });
        }
    }
}
