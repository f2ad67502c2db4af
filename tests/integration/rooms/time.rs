//! Ticks and timers across a crash, a panic and a time without a host.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::counter::{KIND, run};
use super::*;

/// Notes the tick at which each mark comes, and at which the timer of that mark fires.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Diary {
    tick: u64,
    frame_size: usize,
    notes: Vec<String>,
}

#[derive(Serialize, Deserialize)]
enum Entry {
    /// Starts a tick of 50 ms, which sends a frame of this size unless that is 0.
    Start(usize),
    Mark(String),
    Turn,
    Read,
    Panic,
}

#[derive(Serialize, Deserialize)]
enum Page {
    Frame(String),
    Notes(Vec<String>, Option<Duration>),
}

const TURN: Duration = secs(20);

impl Room for Diary {
    type Input = Entry;
    type Output = Page;

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<Entry>) -> Result<()> {
        match &event {
            Event::Timer(name) if name == "tick" => {
                self.tick += 1;
                if self.frame_size > 0 {
                    room.broadcast(&Page::Frame("x".repeat(self.frame_size)))?;
                }
            }
            Event::Timer(name) => self.notes.push(format!("end of {name} at {}", self.tick)),
            Event::Input(_, Entry::Start(size)) => {
                self.frame_size = *size;
                room.every("tick", ms(50));
                room.save();
            }
            Event::Input(_, Entry::Mark(name)) => {
                self.notes.push(format!("{name} at {}", self.tick));
                room.after(name, ms(110));
            }
            Event::Input(_, Entry::Turn) => room.after("turn", TURN),
            Event::Input(_, Entry::Read) => {
                room.reply(&Page::Notes(self.notes.clone(), room.remaining("turn")))?;
            }
            Event::Input(_, Entry::Panic) => panic!("planted"),
            Event::Created | Event::Moved | Event::Restored | Event::Joined(_) | Event::Left(_) => {
            }
            Event::Dropped(_) | Event::Reconnected(_) | Event::Call(_) | Event::Disposing => {}
            Event::Done(_) | _ => {}
        }
        Ok(())
    }
}

async fn read(seat: &mut Seat<Diary>) -> (Vec<String>, Option<Duration>) {
    seat.send(Entry::Read).await.unwrap();
    loop {
        if let Page::Notes(notes, turn) = in_time(seat.next()).await.unwrap().unwrap() {
            return (notes, turn);
        }
    }
}

/// Makes marks at random ticks, of which the room has saved none when this returns.
async fn make_marks(seats: &mut [Seat<Diary>], rng: &mut StdRng, frame_size: usize) -> Vec<String> {
    let mut expected = Vec::new();
    seats[0].send(Entry::Start(frame_size)).await.unwrap();
    sleep(ms(20)).await;
    for tick in 0..16 {
        if rng.random_bool(0.5) {
            let seat = &mut seats[rng.random_range(0..2)];
            seat.send(Entry::Mark(tick.to_string())).await.unwrap();
            expected.push((tick, false, format!("{tick} at {tick}")));
            expected.push((tick + 2, true, format!("end of {tick} at {}", tick + 2)));
        }
        watch(seats, ms(50)).await;
    }
    expected.sort();
    expected.into_iter().map(|(.., note)| note).collect()
}

/// Reads frames for `time`.
async fn watch(seats: &mut [Seat<Diary>], time: Duration) {
    let watch = async |seat: &mut Seat<Diary>| while seat.next().await.unwrap().is_ok() {};
    timeout(time, join_all(seats.iter_mut().map(watch))).await.expect_err("the seats stay");
}

#[tokio::test(start_paused = true)]
async fn ticks_timers_and_inputs_run_again_in_their_order() {
    let mut fleet = Fleet::start(3).await.unwrap();
    let host = run::<Diary>(&fleet, 0).await;
    let rooms = Rooms::<Diary>::client(&fleet.node(2), KIND).unwrap();
    let mut tables = Vec::new();
    for id in (0..8).map(|id: u8| id.to_string()) {
        host.create(&id, Diary::default()).await.unwrap();
        let seats = [rooms.join(&id, "ann").await.unwrap(), rooms.join(&id, "bob").await.unwrap()];
        tables.push((seats, rooms.join(&id, "cy").await.unwrap()));
    }
    run::<Diary>(&fleet, 1).await;
    let play = async |rng_seed: u64, (mut seats, mut third): ([Seat<Diary>; 2], Seat<Diary>)| {
        let mut rng = StdRng::seed_from_u64(rng_seed);
        let expected = make_marks(&mut seats, &mut rng, usize::from(rng_seed < 4)).await;
        if rng_seed.is_multiple_of(2) {
            third.send(Entry::Panic).await.unwrap();
        }
        watch(&mut seats, secs(8)).await;
        assert_eq!(read(&mut seats[0]).await.0, expected, "with seed {rng_seed}");
    };
    let crash = async {
        sleep(ms(900)).await;
        fleet.kill(0).await;
    };
    tokio::join!(join_all((0..).zip(tables).map(|(seed, table)| play(seed, table))), crash);
}

#[tokio::test(start_paused = true)]
async fn the_frames_of_a_replay_do_not_make_a_player_too_slow() {
    let fleet = Fleet::start(1).await.unwrap();
    let rooms = run::<Diary>(&fleet, 0).await;
    rooms.create("1", Diary::default()).await.unwrap();
    let mut seats = [rooms.join("1", "ann").await.unwrap(), rooms.join("1", "bob").await.unwrap()];
    let expected = make_marks(&mut seats, &mut StdRng::seed_from_u64(1), 100_000).await;
    seats[1].send(Entry::Panic).await.unwrap();
    watch(&mut seats[..1], ms(200)).await;
    assert_eq!(read(&mut seats[0]).await.0, expected);
}

#[tokio::test(start_paused = true)]
async fn a_timer_stands_still_while_its_room_is_down() {
    for is_crash in [false, true] {
        let mut fleet = Fleet::start(1).await.unwrap();
        let rooms = run::<Diary>(&fleet, 0).await;
        rooms.create("1", Diary::default()).await.unwrap();
        let mut seat = rooms.join("1", "ann").await.unwrap();
        seat.send(Entry::Turn).await.unwrap();
        sleep(TURN / 2).await;
        if is_crash {
            fleet.kill(0).await
        } else {
            fleet.stop(0).await
        }
        sleep(TURN).await;
        fleet.restart(0).await.unwrap();
        fleet.settle().await.unwrap();
        let mut seat = run::<Diary>(&fleet, 0).await.join("1", "bob").await.unwrap();
        let left = read(&mut seat).await.1.expect("the turn goes on");
        let gift = if is_crash { TURN / 5 } else { Duration::ZERO };
        assert!((TURN / 2 - secs(1)..=TURN / 2 + gift).contains(&left), "{left:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_timer_stands_still_while_its_host_is_cut_off() {
    let (network, [node, _other]) = fleet().await;
    let rooms = node.rooms::<Diary>(KIND).await.unwrap();
    rooms.create("1", Diary::default()).await.unwrap();
    let mut seat = rooms.join("1", "ann").await.unwrap();
    seat.send(Entry::Turn).await.unwrap();
    network.isolate(node.address());
    sleep(TURN).await;
    network.heal();
    assert!(read(&mut seat).await.1.unwrap() > TURN / 2);
}
