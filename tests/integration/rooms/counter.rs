//! A room that does what its inputs say, in several releases, and helpers to run it on a fleet.

use quorate::ids::NodeId;
use tokio::sync::mpsc;

use super::*;

pub(super) const KIND: &str = "counter";
pub(super) const FAILS_TO_START: u8 = 1;
pub(super) const FAILS_IN_TICK: u8 = 2;
pub(super) const KEEPS_DEADLINES: u8 = 3;

/// A resource through which a room has the test kill its node, as a stack overflow would.
#[derive(Clone)]
pub(super) struct Abort(pub(super) mpsc::Sender<NodeId>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Order {
    Add,
    /// Adds after a wait of this many milliseconds.
    AddAfter(u64),
    AddSaved,
    /// Adds, if the count is this number. Otherwise spoils it.
    Step(u64),
    /// Is answered with the count plus [`TOTAL`].
    Total,
    Grow(usize),
    /// Starts a tick of 50 ms, which takes `work` milliseconds.
    Tick {
        work: u64,
    },
    /// Finishes the room after this many milliseconds, and tells the count as a total.
    Deadline(u64),
    /// Sends this many outputs, as far as the room lets it.
    Flood(u64),
    Panic,
    Hang,
    Abort,
    AbortAtTick(u64),
    /// Aborts 12 s from now, and 12 s after each restore.
    AbortAfterEachStart,
    Finish,
}

pub(super) const TOTAL: u64 = 1 << 40;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Counter<const FAULT: u8> {
    count: u64,
    work: u64,
    fuse: Option<u64>,
    is_doomed: bool,
    world: String,
}

pub(super) type Good = Counter<0>;

impl<const FAULT: u8> Counter<FAULT> {
    /// Handles `event` for a room of any type.
    pub(super) async fn apply<R: Room<Output = u64>>(
        &mut self,
        room: &mut Context<R>,
        event: Event<Order>,
    ) -> Result<()> {
        match event {
            Event::Created | Event::Moved | Event::Restored => {
                assert!(FAULT != FAILS_TO_START, "planted");
                if self.is_doomed && matches!(event, Event::Restored) {
                    room.after("doom", secs(12));
                }
            }
            Event::Timer(name) if name == "doom" => abort(room).await?,
            Event::Timer(name) if name == "deadline" => {
                room.broadcast(&(TOTAL + self.count))?;
                room.finish();
            }
            Event::Timer(_) => {
                assert!(FAULT != FAILS_IN_TICK, "planted");
                self.fuse = self.fuse.map(|ticks| ticks - 1);
                if self.fuse == Some(0) {
                    abort(room).await?;
                }
                if self.work > 0 {
                    sleep(ms(self.work)).await;
                }
            }
            Event::Input(_, order) | Event::Call(order) => self.obey(room, order).await?,
            Event::Joined(_) | Event::Left(_) | Event::Dropped(_) => {}
            Event::Reconnected(_) | Event::Disposing | Event::Done(_) | _ => {}
        }
        Ok(())
    }

    async fn obey<R: Room<Output = u64>>(
        &mut self,
        room: &mut Context<R>,
        order: Order,
    ) -> Result<()> {
        match order {
            Order::Add => self.count += 1,
            Order::AddAfter(time) => {
                sleep(ms(time)).await;
                self.count += 1;
            }
            Order::AddSaved => {
                self.count += 1;
                room.save();
            }
            Order::Step(number) => self.count += if number == self.count { 1 } else { 1_000_000 },
            Order::Total => return room.reply(&(TOTAL + self.count)),
            Order::Grow(size) => self.world.push_str(&"x".repeat(size)),
            Order::Tick { work } => {
                self.work = work;
                room.every("tick", ms(50));
            }
            Order::Deadline(time) => room.after("deadline", ms(time)),
            Order::Flood(count) => {
                self.count = (0..count).take_while(|_| room.reply(&0).is_ok()).count() as u64;
                return Ok(());
            }
            Order::Panic => {
                self.count = 999;
                panic!("planted");
            }
            Order::Hang => std::future::pending().await,
            Order::Abort => abort(room).await?,
            Order::AbortAfterEachStart => {
                self.is_doomed = true;
                room.after("doom", secs(12));
            }
            Order::AbortAtTick(ticks) => self.fuse = Some(ticks),
            Order::Finish => room.finish(),
        }
        room.reply(&self.count)
    }
}

async fn abort<R: Room>(room: &mut Context<R>) -> Result<()> {
    room.resources::<Abort>()?.0.try_send(room.node().id()).unwrap();
    std::future::pending().await
}

impl<const FAULT: u8> Room for Counter<FAULT> {
    type Input = Order;
    type Output = u64;
    const TIMERS_RUN_WHILE_DOWN: bool = FAULT == KEEPS_DEADLINES;

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<Order>) -> Result<()> {
        self.apply(room, event).await
    }
}

/// Makes `machine` a host of the release `R`.
pub(super) async fn run<R: Room>(fleet: &Fleet, machine: usize) -> Rooms<R> {
    fleet.node(machine).rooms(KIND).await.unwrap()
}

pub(super) fn client(fleet: &Fleet, machine: usize) -> Rooms<Good> {
    Rooms::client(&fleet.node(machine), KIND).unwrap()
}

/// Creates rooms with the ids 0 and up, and joins each as `ann` from `machine`.
pub(super) async fn fill(fleet: &Fleet, machine: usize, count: usize) -> Vec<Seat<Good>> {
    let rooms = client(fleet, machine);
    let mut seats = Vec::new();
    for id in (0..count).map(|id| id.to_string()) {
        assert!(rooms.create(&id, Good::default()).await.unwrap());
        seats.push(rooms.join(&id, "ann").await.unwrap());
    }
    seats
}

/// Runs a room on machine 0, with machine 1 as a spare host, and a seat on machine 2.
pub(super) async fn one_room() -> (Fleet, Seat<Good>) {
    one_room_of::<Good>().await
}

pub(super) async fn one_room_of<R: Room>() -> (Fleet, Seat<Good>) {
    let fleet = Fleet::start(3).await.unwrap();
    run::<R>(&fleet, 0).await;
    let seat = fill(&fleet, 2, 1).await.remove(0);
    run::<R>(&fleet, 1).await;
    (fleet, seat)
}

pub(super) async fn order(seat: &mut Seat<Good>, order: Order) -> u64 {
    seat.send(order).await.unwrap();
    in_time(seat.next()).await.unwrap().unwrap()
}

/// Skips to the next total.
pub(super) async fn hear_total(seat: &mut Seat<Good>) -> u64 {
    loop {
        if let Some(count) = in_time(seat.next()).await.unwrap().unwrap().checked_sub(TOTAL) {
            return count;
        }
    }
}

/// Returns the count after all inputs so far.
pub(super) async fn total(seat: &mut Seat<Good>) -> u64 {
    seat.send(Order::Total).await.unwrap();
    hear_total(seat).await
}
