//! The rooms of one kind on this process: it accepts rooms, and leads seats to them.
//!
//! Invariant: a room is in the table from the offer on. So seats can queue for it while it is
//! claimed, and a process that leaves also hands over the rooms that are just arriving.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};

use super::game::Rules;
use super::placement::Kind;
use super::runner::{Mail, Runner};
use super::save::Save;
use super::stage::RoomClock;
use super::wire::{Answer, Request, Wire};
use super::{departure, recovery};
use crate::api::{Error, ErrorKind, Result};
use crate::base::ordered::OrdMap;
use crate::node::LeaveStep;

const MAILBOX_LEN: usize = 64;
/// How long a seat queues at a full mailbox before it must try again. Without this, the streams of
/// abandoned joins would pile up at a room that is stuck in an event.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time between two writes of the number of rooms.
const ADVERTISE_INTERVAL: Duration = Duration::from_millis(20);
/// How often a host checks that its row has not been deleted.
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Host {
    kind: Arc<Kind>,
    rules: Rules,
    table: Mutex<Table>,
    changed: Notify,
}

#[derive(Default)]
struct Table {
    rooms: OrdMap<String, mpsc::Sender<Mail>>,
    is_closed: bool,
}

/// A room's entry in the table, which is removed on drop.
struct Place<'a> {
    host: &'a Host,
    id: &'a str,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.host.table.lock().rooms.remove(self.id);
        self.host.changed.notify_one();
    }
}

impl Host {
    /// Hosts rooms of `kind` until the node leaves.
    pub(super) async fn start(kind: Arc<Kind>, rules: Rules) -> Result<()> {
        let node = kind.node.clone();
        let mut leave = node.delay_leave(LeaveStep::Rooms);
        let mut listener = node.listen(kind.hosts.as_bytes())?;
        node.db().bound().hset(&kind.hosts, node.id(), 0_usize).await?;
        recovery::start(&kind)?;
        let host = Arc::new(Self { kind, rules, table: Mutex::default(), changed: Notify::new() });
        node.spawn_until_end("number of rooms", Arc::clone(&host).advertise());
        let acceptor = Arc::clone(&host);
        node.spawn("rooms", async move {
            while let Some(stream) = listener.accept().await {
                // The game's `Drop` runs in this task, and must not fail the node.
                let serve =
                    AssertUnwindSafe(Arc::clone(&acceptor).serve(Wire::new(stream)).boxed());
                acceptor.kind.node.spawn("room", async move {
                    if serve.catch_unwind().await.is_err() {
                        tracing::error!("a room has panicked outside of an event");
                    }
                });
            }
        });
        node.spawn_until_end("departure of rooms", async move {
            leave.begun().await;
            host.table.lock().is_closed = true;
            host.changed.notify_one();
            departure::run(&host.kind, host.rooms()).await;
        });
        Ok(())
    }

    fn rooms(&self) -> OrdMap<String, mpsc::Sender<Mail>> {
        self.table.lock().rooms.clone()
    }

    fn load(&self) -> usize {
        self.table.lock().rooms.len()
    }

    /// Keeps this host's row up to date, and removes it when the host takes no more rooms.
    async fn advertise(self: Arc<Self>) {
        let Kind { node, hosts, .. } = &*self.kind;
        let db = node.db().bound();
        loop {
            let is_idle = timeout(REPAIR_INTERVAL, self.changed.notified()).await.is_err();
            if self.table.lock().is_closed {
                break;
            }
            if is_idle && db.hget(hosts, node.id()).await == Ok(Some(self.load())) {
                continue;
            }
            match db.hset(hosts, node.id(), self.load()).await {
                // The row was missing, so the listing probably is too.
                Ok(true) => {
                    for mailbox in self.rooms().into_values() {
                        let relist = async move { drop(mailbox.send(Mail::Relist).await) };
                        node.spawn("relisting of a room", relist);
                    }
                }
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "the number of rooms is not published"),
            }
            sleep(ADVERTISE_INTERVAL).await;
        }
        while db.hdel(hosts, node.id()).await.is_err() {
            sleep(REPAIR_INTERVAL).await;
        }
    }

    async fn serve(self: Arc<Self>, mut wire: Wire) {
        match wire.receive().await {
            Some(Request::Attach(ticket)) => {
                let mailbox = self.table.lock().rooms.get(&ticket.room).cloned();
                // If the room is not here, the stream closes and the seat looks for it again.
                if let Some(mailbox) = mailbox {
                    drop(timeout(ATTACH_TIMEOUT, mailbox.send(Mail::Attach(ticket, wire))).await);
                }
            }
            Some(Request::Offer { room, save }) => {
                let (sender, mailbox) = mpsc::channel(MAILBOX_LEN);
                match self.admit(&room, save, sender, &mut wire).await {
                    Ok((_place, runner)) => {
                        wire.close_with(&Answer::Ok(self.load()));
                        runner.run(mailbox).await;
                    }
                    Err(error) => wire.close_with(&Answer::Err(error.to_string())),
                }
            }
            Some(Request::Take(_)) | None => {}
        }
    }

    /// Answers offers of a room until it is told to take it.
    async fn admit<'a>(
        &'a self,
        id: &'a str,
        save: Bytes,
        mailbox: mpsc::Sender<Mail>,
        wire: &mut Wire,
    ) -> Result<(Place<'a>, Runner)> {
        let check = |save: Bytes| (self.rules.check)(&Save::decode(&save)?.state);
        check(save)?;
        let place = self.reserve(id, mailbox)?;
        let clock = RoomClock::read(&self.kind.node).await;
        let arrival = loop {
            wire.push(&Answer::Ok(self.load()));
            match wire.receive().await {
                Some(Request::Offer { save, .. }) => check(save)?,
                Some(Request::Take(arrival)) => break arrival,
                Some(Request::Attach(_)) | None => {
                    return Err(Error::new(ErrorKind::Refused, "the offer was withdrawn"));
                }
            }
        };
        let take = Runner::take(Arc::clone(&self.kind), self.rules, id, clock, arrival);
        Ok((place, Box::pin(take).await?))
    }

    fn reserve<'a>(&'a self, id: &'a str, mailbox: mpsc::Sender<Mail>) -> Result<Place<'a>> {
        let mut table = self.table.lock();
        if table.is_closed || table.rooms.contains_key(id) {
            let reason = if table.is_closed { "is leaving" } else { "still has the room" };
            let text = format!("node {} {reason}", self.kind.node.id());
            return Err(Error::new(ErrorKind::Refused, text));
        }
        table.rooms.insert(id.to_owned(), mailbox);
        self.changed.notify_one();
        Ok(Place { host: self, id })
    }
}
