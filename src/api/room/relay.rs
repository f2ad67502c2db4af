//! The task that keeps a player's connection (a *seat*) attached to its game room. It finds the
//! process that runs the room, and connects again whenever the room moves or is restored.
//!
//! It takes no part in the messages, which `channel.rs` handles.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdSet;
use quorate_net::tunnel::Listener;
use tokio::time::{Instant, sleep};

use super::channel::Break;
use super::failure::OF_WHOLE_ROOM;
use super::inbox::{Arrival, Post};
use super::kind::Kind;
use super::paths::{Path, Paths};
use super::port::RoomPort;
use super::queues::{Queues, RawSeat};
use super::response_timeout;
use super::save::Save;
use super::seat_liveness;
use super::wire::{BACKLOG_MAX, Ending, Request, Ticket};
use crate::api::{Effect, Error, ErrorKind, Result};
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
const FATAL_JOIN: &str = "two hosts have ended during this join";
const BLOCKS_ROOM: &str = "an event of this seat blocks the room's thread";

struct Relay {
    kind: Arc<Kind>,
    queues: Arc<Queues>,
    ticket: Ticket,
    options: Bytes,
    leave: LeaveDelay,
    /// Why the last attempt has reached no owner, if that is known.
    hindrance: Option<String>,
}

/// Starts a relay, and waits until the room has saved the seat.
pub(super) async fn join(
    kind: &Arc<Kind>,
    id: &str,
    player: &str,
    options: Bytes,
) -> Result<RawSeat> {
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
    let listener = kind.node.listen(&seat_liveness::service(ticket.seat))?;
    let raw_seat = RawSeat::new(id);
    let queues = Arc::clone(&raw_seat.queues);
    let relay = Relay { kind: Arc::clone(kind), queues, ticket, options, leave, hindrance: None };
    kind.node.spawn("seat", relay.run(listener));
    poll_fn(|context| raw_seat.queues.poll_joined(context)).await?;
    Ok(raw_seat)
}

impl Relay {
    async fn run(mut self, mut listener: Listener) {
        let kind = Arc::clone(&self.kind);
        let room = kind.path(&self.ticket.room);
        let queues = Arc::clone(&self.queues);
        let mut leave = self.leave.clone();
        let mut pass = kind.node.game_server().seat_pass();
        let closed_by_leave = async {
            leave.begun().await;
            queues.close();
            sleep(LEAVE_TIMEOUT).await;
        };
        let show_existence = async { while listener.accept().await.is_some() {} };
        let interruption = async {
            tokio::select! {
                biased;
                error = response_timeout::await_end(&kind, &room, &queues) => Some(Err(error)),
                () = pass.begun() => Some(Err(super::out_of_service::error())),
                () = closed_by_leave => None,
                () = show_existence => None,
                _reason = kind.node.stopped() => None,
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = self.follow_room() => Some(outcome),
            outcome = interruption => outcome,
        };
        // A node that leaves ends its seats with an error, so that their players join elsewhere.
        let outcome = outcome.filter(|_| !self.leave.has_begun());
        let mut outcome = outcome.unwrap_or_else(|| Err(node::Error::Stopped.into()));
        // Its client must not send that input to the next host too.
        if Paths::of(&kind.node).activity(&kind, &self.ticket.room).is_blocked_by(self.ticket.seat)
        {
            outcome = self.outcome(Ending::Harmful(BLOCKS_ROOM.to_owned()));
        }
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
        let queues = Arc::clone(&self.queues);
        let join_times_out = async {
            sleep(JOIN_TIMEOUT).await;
            let has_joined = queues.state.lock().earlier.is_some();
            if has_joined {
                std::future::pending::<()>().await;
            }
        };
        let ending = tokio::select! {
            biased;
            Err(ending) = self.visit_owners() => Some(ending),
            () = join_times_out => None,
        };
        if let Some(ending) = ending {
            return self.outcome(ending);
        }
        let room = self.kind.path(&self.ticket.room);
        let why = self.hindrance.as_ref().map(|why| format!("; {why}")).unwrap_or_default();
        let text = format!("the room '{room}' has not answered in {JOIN_TIMEOUT:?}{why}");
        Err(Error::new(ErrorKind::Unavailable, text).with_effect(Effect::Unknown))
    }

    /// Connects to one owner after the other, until the seat ends. The steps are boxed, so that they
    /// take no memory during play.
    async fn visit_owners(&mut self) -> Result<!, Ending> {
        let mut hint = None;
        let mut delay = RETRY_MIN;
        let mut inspected_at = Instant::now();
        let mut asked = OrdSet::new();
        loop {
            let owner = if hint.is_some() { hint.take() } else { Box::pin(self.look_up()).await? };
            let deaths =
                asked.iter().filter(|host| !seat_liveness::is_member(&self.kind.node, **host));
            if !self.ticket.is_returning && deaths.count() >= DEATHS_MAX {
                return Err(Ending::Harmful(FATAL_JOIN.to_owned()));
            }
            if let Some(owner) = owner
                && Box::pin(self.open_channel(owner)).await
            {
                match poll_fn(|context| self.queues.poll_break(context)).await {
                    (Break::Ended(ending), _) => return Err(ending),
                    (Break::Moved(successor), true) => {
                        self.ticket.is_returning = true;
                        // If only the link has broken, the same owner is reached without a leader.
                        hint = successor.or(Some(owner));
                        delay = RETRY_MIN;
                        inspected_at = Instant::now();
                        asked = OrdSet::new();
                        continue;
                    }
                    (Break::Moved(successor), false) => hint = successor,
                }
                asked.insert(owner);
            } else if owner.is_none() && inspected_at.elapsed() >= INSPECT_INTERVAL {
                Box::pin(self.inspect_save()).await?;
                inspected_at = Instant::now();
            }
            sleep(delay).await;
            delay = RETRY_MAX.min(delay * 2);
        }
    }

    /// Presents the ticket to `owner`. Returns `false` if that cannot be done now.
    async fn open_channel(&mut self, owner: NodeId) -> bool {
        let path = Paths::of(&self.kind.node).find(&self.kind, owner).await;
        self.hindrance = path.as_ref().err().map(ToString::to_string);
        self.ticket.received = self.queues.state.lock().received;
        match path {
            Ok(Path::Local(host)) => {
                let Some(inbox) = host.inbox(&self.ticket.room) else { return false };
                let Some(channel) = inbox.reserve() else { return false };
                let room = RoomPort::Local(Arc::clone(&inbox), channel);
                let arrival = Arrival {
                    ticket: self.ticket.clone(),
                    options: self.options.clone(),
                    node: owner,
                    port: self.queues.connect(room),
                };
                inbox.post(channel, Post::Attach(Box::new(arrival)));
            }
            Ok(Path::Remote(trunk)) => {
                let request = Request::Join(self.ticket.clone(), self.options.clone());
                let Some(channel) = trunk.reserve() else {
                    self.hindrance = Some(format!("the link to node {owner} is congested"));
                    return false;
                };
                let room = RoomPort::Remote(Arc::clone(&trunk), channel);
                trunk.open(channel, request, self.queues.connect(room));
            }
            Err(_) => return false,
        }
        true
    }

    /// Returns the room's owner, or `None` if it is worth asking again.
    async fn look_up(&mut self) -> Result<Option<NodeId>, Ending> {
        let id = &self.ticket.room;
        let owner = self.kind.node.owner(&self.kind.claim_name(id)).await;
        self.hindrance =
            (owner == Ok(None)).then(|| "no host takes it, and their logs say why".to_owned());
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
        if is_done || self.leave.has_begun() && self.has_no_other_host().await {
            return Err(Ending::Done);
        }
        if self.kind.exists(id).await == Ok(false) { Err(Ending::NoRoom) } else { Ok(None) }
    }

    async fn has_no_other_host(&self) -> bool {
        let hosts = self.kind.read_hosts().await;
        hosts.is_ok_and(|hosts| hosts.keys().all(|host| *host == self.kind.node.id()))
    }

    /// Fails if the room has failed, unless the seat is in its save and can wait for a rollback.
    async fn inspect_save(&self) -> Result<(), Ending> {
        let saved = self.kind.node.saved(&self.kind.claim_name(&self.ticket.room)).await;
        let Some(Ok(save)) = saved.ok().flatten().map(|it| Save::decode(&it)) else {
            return Ok(());
        };
        let Some(reason) = save.annex.history.last_reason() else { return Ok(()) };
        let own = save.seats.iter().find(|seat| seat.seat == self.ticket.seat);
        if let Some(failure @ Ending::Failed(_)) = own.and_then(|it| it.progress.ending.clone()) {
            return Err(failure);
        }
        if own.is_none() && save.annex.history.is_stopped() {
            return Err(Ending::Failed(format!("{reason}{OF_WHOLE_ROOM}")));
        }
        self.queues.state.lock().obstacle = Some(reason.to_owned());
        Ok(())
    }

    fn outcome(&self, ending: Ending) -> Result<()> {
        use ErrorKind::{Conversion, MessagesLost, Refused, Unavailable};
        let room = self.kind.path(&self.ticket.room);
        let limit = self.kind.rules.max_clients;
        let is_replaced = self.queues.state.lock().is_replaced;
        let blame = ending.blame();
        let (kind, text) = match ending {
            Ending::Done if is_replaced => return self.outcome(Ending::Replaced),
            Ending::Done => return Ok(()),
            Ending::NoRoom => (Refused, format!("NOROOM there is no room '{room}'")),
            Ending::Full => (Refused, format!("FULL '{room}' has its limit of {limit} players")),
            Ending::Locked => (Refused, format!("LOCKED '{room}' takes no more players")),
            Ending::Refused(why) => (Refused, format!("REFUSED {why}")),
            Ending::Unchecked => {
                (Unavailable, format!("TIMEOUT '{room}' has not authenticated the player in time"))
            }
            Ending::Replaced => (Refused, format!("REPLACED the player has joined '{room}' again")),
            Ending::TooSlow => {
                (MessagesLost, format!("unread outputs of '{room}' exceed {BACKLOG_MAX} bytes"))
            }
            Ending::Forgotten => (MessagesLost, format!("'{room}' has gone on without this seat")),
            Ending::Diverged => (MessagesLost, format!("the cluster has lost saves of '{room}'")),
            Ending::Failed(why) | Ending::Harmful(why) => {
                (Refused, format!("FAILED in '{room}': {why}"))
            }
            Ending::Unreadable(why) => {
                (Conversion, format!("UNREADABLE '{room}' refuses an input: {why}"))
            }
        };
        Err(Error::new(kind, text).with_blame(blame))
    }
}
