//! Makes this process a host for one kind of game room. It advertises its load, accepts and starts
//! the rooms that are offered to it, and routes players' connections to them.
//!
//! Invariant: a room is in the host's table from the offer on. So connections can queue for it
//! while the host takes ownership, and a process that leaves also hands over the rooms that are
//! just arriving.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use quorate_net::tunnel::Listener;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::host_shared::{HostShared, Resources};
use super::inbox::Inbox;
use super::kind::Kind;
use super::paths::{self, Paths};
use super::placement::Release;
use super::room_core::RoomClock;
use super::runner::{Mail, Runner};
use super::save::Save;
use super::saver::RETRY_DELAY;
use super::trunk::Pump;
use super::wire::{Answer, Request, Wire};
use super::{balance, departure, fields, out_of_service, recovery, takeover};
use crate::api::{Error, ErrorKind, Json, Result};
use crate::node::{LeaveDelay, LeaveStep};

const MAILBOX_LEN: usize = 64;
/// How long an offer waits for a room of the same id that is just ending here.
const END_TIMEOUT: Duration = Duration::from_millis(200);
/// The least time between two writes of the host's rows.
const ADVERTISE_INTERVAL: Duration = Duration::from_millis(20);
/// How often a host checks that its row has not been deleted.
const REPAIR_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Host {
    shared: Arc<HostShared>,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    rooms: OrdMap<String, mpsc::Sender<Mail>>,
    inboxes: OrdMap<String, Arc<Inbox>>,
    is_closed: bool,
}

/// A room's entry in the table, which is removed on drop. Only then does its mailbox close.
struct Place<'a> {
    host: &'a Host,
    id: &'a str,
    mailbox: mpsc::Receiver<Mail>,
    inbox: Arc<Inbox>,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut table = self.host.table.lock();
        table.rooms.remove(self.id);
        table.inboxes.remove(self.id);
        drop(table);
        self.inbox.close();
        self.host.shared.changed.notify_one();
    }
}

impl Host {
    /// Hosts rooms of `kind` until the node leaves.
    pub(super) async fn start(kind: Arc<Kind>, resources: Resources) -> Result<()> {
        takeover::yield_to_predecessor(&kind).await;
        let node = kind.node.clone();
        let leave = node.delay_leave(LeaveStep::Rooms);
        let listener = node.listen(kind.releases.as_bytes())?;
        let trunk_listener = node.listen(&paths::service(&kind))?;
        let started = RoomClock::read(&node).await.now();
        let shared = Arc::new(HostShared::new(Arc::clone(&kind), resources, started));
        let host = Arc::new(Self { shared, table: Mutex::default() });
        let release = host.release();
        while let Err(error) = host.register(release).await {
            if error.kind() != ErrorKind::Unavailable || leave.has_begun() {
                return Err(error);
            }
            tracing::warn!(kind = kind.name, %error, "a new host of rooms waits for the cluster");
            sleep(RETRY_DELAY).await;
        }
        Paths::of(&node).add_host(&host);
        recovery::start(&kind)?;
        node.spawn_until_end("number of rooms", Arc::clone(&host).advertise(release));
        node.spawn_until_end("balance of rooms", balance::run(Arc::clone(&host)));
        node.spawn_until_end("pause of rooms", Arc::clone(&host.shared).watch_leader());
        node.spawn("rooms", Arc::clone(&host).accept(listener));
        node.spawn("trunks", Arc::clone(&host).accept_trunks(trunk_listener));
        node.spawn_until_end("departure of rooms", host.give_up_rooms(leave));
        Ok(())
    }

    async fn register(&self, release: Release) -> Result<()> {
        let Kind { node, hosts, releases, .. } = self.kind();
        node.db().bound().hset(releases, node.id(), Json(release)).await?;
        node.db().bound().hset(hosts, node.id(), 0_usize).await.map(drop)
    }

    /// Releases the rooms each time that the game goes out of service, and hands them over at the
    /// leave.
    async fn give_up_rooms(self: Arc<Self>, mut leave: LeaveDelay) {
        let node = &self.kind().node;
        loop {
            let mut pass = node.game_server().host_pass();
            let depart = async {
                leave.begun().await;
                self.table.lock().is_closed = true;
                self.shared.changed.notify_one();
                departure::run(self.kind(), self.rooms()).await;
            };
            tokio::select! {
                biased;
                () = pass.begun() => {}
                () = depart => return,
            }
            out_of_service::release_rooms(&self).await;
            drop(pass);
            tokio::select! {
                biased;
                // The node may have a new state, which lacks this host's rows.
                () = node.game_server().serves() => self.shared.changed.notify_one(),
                () = leave.begun() => return,
            }
        }
    }

    pub(super) fn kind(&self) -> &Kind {
        &self.shared.kind
    }

    pub(super) fn rooms(&self) -> OrdMap<String, mpsc::Sender<Mail>> {
        self.table.lock().rooms.clone()
    }

    pub(super) fn load(&self) -> usize {
        self.table.lock().rooms.len()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.table.lock().is_closed
    }

    pub(super) fn inbox(&self, id: &str) -> Option<Arc<Inbox>> {
        self.table.lock().inboxes.get(id).cloned()
    }

    fn mailbox(&self, id: &str) -> Option<mpsc::Sender<Mail>> {
        self.table.lock().rooms.get(id).cloned()
    }

    fn release(&self) -> Release {
        let rules = &self.kind().rules;
        Release { id: rules.release, version: rules.version, is_failing: self.shared.is_failing() }
    }

    /// Keeps this host's rows up to date, and removes them when the host takes no more rooms.
    async fn advertise(self: Arc<Self>, release: Release) {
        let Kind { node, hosts, releases, .. } = self.kind();
        let db = node.db().bound();
        let mut published = Some(release);
        loop {
            let is_idle = timeout(REPAIR_INTERVAL, self.shared.changed.notified()).await.is_err();
            if self.is_closed() {
                break;
            }
            let release = self.release();
            if published != Some(release) {
                published = db.hset(releases, node.id(), Json(release)).await.ok().map(|_| release);
            }
            if is_idle && db.hget(hosts, node.id()).await == Ok(Some(self.load())) {
                continue;
            }
            match db.hset(hosts, node.id(), self.load()).await {
                // The row was missing, so the other rows probably are too.
                Ok(true) => {
                    published = None;
                    self.shared.changed.notify_one();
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

    async fn accept(self: Arc<Self>, mut listener: Listener) {
        while let Some(stream) = listener.accept().await {
            self.kind().node.spawn("room", Arc::clone(&self).serve(Wire::new(stream)));
        }
    }

    async fn accept_trunks(self: Arc<Self>, mut listener: Listener) {
        while let Some(stream) = listener.accept().await {
            let pump = Pump::new(Wire::new(stream), Some(Arc::clone(&self)));
            self.kind().node.spawn("trunk", pump.run());
        }
    }

    async fn serve(self: Arc<Self>, mut wire: Wire) {
        match wire.receive().await {
            Some(Request::Propose { room, save, needs_all_fields }) => {
                self.spawn_room(room, save, needs_all_fields, wire);
            }
            Some(Request::Vacate(room)) => wire.close_with(&self.vacate(&room).await),
            Some(Request::Take(_) | Request::Join(..) | Request::Unused0 | Request::Unused1)
            | None => {}
        }
    }

    async fn vacate(&self, id: &str) -> Answer {
        let mailbox = self.mailbox(id).ok_or("the room is not here")?;
        let (sender, refusal) = oneshot::channel();
        mailbox.send(Mail::Vacate(sender)).await.map_err(|error| error.to_string())?;
        if refusal.await.is_ok() {
            return Err("the room has not finished".to_owned());
        }
        mailbox.closed().await;
        Ok(self.load())
    }

    fn spawn_room(
        self: Arc<Self>,
        id: String,
        save: Option<Bytes>,
        needs_all_fields: bool,
        wire: Wire,
    ) {
        let node = self.kind().node.clone();
        node.spawn_game(format!("room {}", self.kind().path(&id)), async move {
            Box::pin(self.run_room(&id, save, needs_all_fields, wire)).await;
        });
    }

    /// Answers an offer, and runs the room if it is told to take it.
    async fn run_room(
        &self,
        id: &str,
        save: Option<Bytes>,
        needs_all_fields: bool,
        mut wire: Wire,
    ) {
        let admit = async {
            self.check(id, save, needs_all_fields).await?;
            let place = self.reserve(id).await?;
            Result::<_>::Ok((self.take(id, &place.inbox, &mut wire).await?, place))
        };
        let (runner, mut place) = match Box::pin(admit).await {
            Ok(admitted) => admitted,
            Err(error) => return wire.close_with(&Answer::Err(error.to_string())),
        };
        wire.close_with(&Answer::Ok(self.load()));
        let finished = runner.run(&mut place.mailbox).await;
        drop(place);
        if let Some(finished) = finished {
            finished.see_off().await;
        }
    }

    /// Fails unless this host can run `save`, or else the room's save in the cluster.
    async fn check(&self, id: &str, save: Option<Bytes>, needs_all_fields: bool) -> Result<()> {
        let kind = self.kind();
        let refused = |text| Error::new(ErrorKind::Refused, text);
        let save =
            if save.is_some() { save } else { kind.node.saved(&kind.claim_name(id)).await? };
        let save = Save::decode(&save.ok_or_else(|| refused("the room is gone".to_owned()))?)?;
        save.annex.history.check(kind.rules.release, self.shared.started)?;
        let unknown = fields::fit(&kind.rules, &save)?.unknown;
        // What the last host did not know either, or a new version has removed, is no reason.
        let is_known = unknown.len() <= save.annex.unknown.len();
        if needs_all_fields && !is_known && kind.rules.version <= save.annex.version {
            let fields = fields::describe(&unknown);
            return Err(refused(format!("node {} does not know {fields}", kind.node.id())));
        }
        Ok(())
    }

    /// Answers further offers of a room until it is told to take it.
    async fn take(&self, id: &str, inbox: &Arc<Inbox>, wire: &mut Wire) -> Result<Runner> {
        let clock = RoomClock::read(&self.kind().node).await;
        loop {
            wire.push(&Answer::Ok(self.load()));
            match wire.receive().await {
                Some(Request::Propose { save, needs_all_fields, .. }) => {
                    self.check(id, save, needs_all_fields).await?;
                }
                Some(Request::Take(arrival)) => {
                    let shared = Arc::clone(&self.shared);
                    return Box::pin(Runner::take(shared, id, clock, Arc::clone(inbox), arrival))
                        .await;
                }
                Some(
                    Request::Join(..) | Request::Vacate(_) | Request::Unused0 | Request::Unused1,
                )
                | None => {
                    return Err(Error::new(ErrorKind::Refused, "the offer was withdrawn"));
                }
            }
        }
    }

    async fn reserve<'a>(&'a self, id: &'a str) -> Result<Place<'a>> {
        if let Some(mailbox) = self.mailbox(id) {
            let _has_ended = timeout(END_TIMEOUT, mailbox.closed()).await.is_ok();
        }
        let mut table = self.table.lock();
        let is_closed = table.is_closed || self.kind().node.game_server().is_out_of_service();
        if is_closed || table.rooms.contains_key(id) {
            let reason = if is_closed { "is leaving" } else { "still has the room" };
            let text = format!("node {} {reason}", self.kind().node.id());
            return Err(Error::new(ErrorKind::Refused, text));
        }
        let (sender, mailbox) = mpsc::channel(MAILBOX_LEN);
        table.rooms.insert(id.to_owned(), sender);
        let inbox = Arc::<Inbox>::default();
        table.inboxes.insert(id.to_owned(), Arc::clone(&inbox));
        self.shared.changed.notify_one();
        Ok(Place { host: self, id, mailbox, inbox })
    }
}
