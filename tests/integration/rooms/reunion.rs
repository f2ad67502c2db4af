//! A match that goes on after its players have lost their seats, or while others join.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::counter::{KIND, run};
use super::sockets::Socket;
use super::*;

const PLAYERS: [&str; 2] = ["ann", "bob"];

/// Notes each input and leave with its tick, and answers `read` with the notes.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Minutes {
    tick: u64,
    notes: Vec<(String, u64)>,
}

impl Room for Minutes {
    type Input = String;
    type Output = Vec<(String, u64)>;
    const RECONNECTION_TIMEOUT: Duration = secs(60);
    const SAVE_INTERVAL: Duration = secs(3);

    async fn authenticate(join: &mut quorate::room::Join) -> Result<(), String> {
        if join.options() == Ok(true) {
            sleep(secs(8)).await;
        }
        if join.player() == "unknown" {
            return Err(join.try_later("the database is down"));
        }
        Ok(())
    }

    async fn on_auth(&mut self, room: &mut Context<Self>, _: &str) -> Result<(), String> {
        sleep(ms(room.options().unwrap_or(0))).await;
        Ok(())
    }

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<String>) -> Result<()> {
        assert!(event != Event::Dropped("cursed".into()), "planted");
        assert!(event != Event::Joined("doomed".into()), "planted");
        assert!(event != Event::Timer("fuse".into()), "planted");
        if matches!(event, Event::Created | Event::Restored) {
            room.every("tick", ms(50));
        } else if matches!(event, Event::Timer(_)) {
            self.tick += 1;
        } else if matches!(event, Event::Done(_)) {
            room.result::<()>().expect("planted");
        } else if let Event::Left(player) = event {
            self.notes.push((player, self.tick));
        } else if let Event::Input(_, input) = event {
            match input.as_str() {
                "read" => {}
                "finish" => room.finish(),
                "lock" => room.lock(),
                "fuse" => room.after("fuse", secs(5)),
                "panic" => panic!("planted"),
                "work" => room.spawn::<()>("work", std::future::pending())?,
                _ => self.notes.push((input, self.tick)),
            }
            room.reply(&self.notes)?;
        }
        Ok(())
    }
}

/// Runs the room on machine 0, with machine 1 as a spare host.
async fn start() -> (Fleet, Rooms<Minutes>) {
    let fleet = Fleet::start(3).await.unwrap();
    run::<Minutes>(&fleet, 0).await.create("0", Minutes::default()).await.unwrap();
    run::<Minutes>(&fleet, 1).await;
    let rooms = Rooms::client(&fleet.node(2), KIND).unwrap();
    (fleet, rooms)
}

async fn enter(fleet: &mut Fleet, machine: usize, player: usize, unsaved: &[Value]) -> Socket {
    let mut socket = Socket::connect_as(fleet, machine, "0", PLAYERS[player]);
    assert_eq!(socket.hear("joined").await["saved"], 0);
    unsaved.iter().for_each(|message| socket.send(message));
    socket.send(&json!({"caughtUp": 0}));
    socket
}

async fn read(socket: &mut Socket, earlier_outputs: usize) -> Vec<(String, u64)> {
    socket.send(&json!({"input": "read"}));
    for _ in 0..earlier_outputs {
        socket.hear("output").await;
    }
    serde_json::from_value(socket.hear("output").await).unwrap()
}

async fn note(seat: &mut Seat<Minutes>, input: &str) -> Vec<(String, u64)> {
    seat.send(input.to_owned()).await.unwrap();
    in_time(seat.next()).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_inputs_of_returning_clients_keep_their_order_and_their_ticks() {
    for rng_seed in 0..2 {
        let mut rng = StdRng::seed_from_u64(rng_seed);
        let (mut fleet, _) = start().await;
        let mut sockets = [enter(&mut fleet, 0, 0, &[]).await, enter(&mut fleet, 0, 1, &[]).await];
        let mut unsaved = [Vec::new(), Vec::new()];
        for input in (0..16).map(|number| number.to_string()) {
            sleep(ms(rng.random_range(20..150))).await;
            let player = rng.random_range(0..2_usize);
            sockets[player].send(&json!({"input": input}));
            let times = sockets[player].hear("arrivals").await;
            unsaved[player].push(json!({"resent": [times[0], input]}));
        }
        let before = read(&mut sockets[0], 0).await;
        fleet.kill(0).await;
        let _bob = enter(&mut fleet, 2, 1, &unsaved[1]).await;
        sleep(ms(rng.random_range(0..1500))).await;
        if rng_seed == 1 {
            run::<Minutes>(&fleet, 2).await;
            in_time(fleet.stop(1)).await;
        }
        let mut ann = enter(&mut fleet, 2, 0, &unsaved[0]).await;
        let after = read(&mut ann, unsaved[0].len()).await;
        let is_same = before.iter().zip(&after).all(|(a, b)| a.0 == b.0 && a.1.abs_diff(b.1) <= 1);
        assert!(is_same && after.len() == before.len(), "{before:?}\n{after:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn neither_an_absent_client_nor_absurd_times_stop_a_restored_room() {
    let (mut fleet, _) = start().await;
    let _sockets = [enter(&mut fleet, 0, 0, &[]).await, enter(&mut fleet, 0, 1, &[]).await];
    sleep(ms(500)).await;
    fleet.kill(0).await;
    let unsaved = [
        json!({"resent": [u64::MAX, "a"]}),
        json!({"resent": [0, "b"]}),
        json!({"caughtUp": u64::MAX}),
    ];
    let mut ann = enter(&mut fleet, 1, 0, &unsaved).await;
    assert!(read(&mut ann, 2).await.iter().map(|it| &it.0).eq(["a", "b"]));
    let end = Socket::connect_as(&mut fleet, 1, "0", "doomed").hear("end").await;
    assert!(end["code"] == "FAILED" && end["later"] == true, "{end}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_restored_room_stands_still_for_as_long_as_clients_try() {
    for (outage, has_left) in [(secs(100), false), (secs(400), true)] {
        let (mut fleet, _) = start().await;
        let _sockets = [enter(&mut fleet, 0, 0, &[]).await, enter(&mut fleet, 0, 1, &[]).await];
        sleep(ms(500)).await;
        fleet.kill(0).await;
        sleep(outage).await;
        let _bob = enter(&mut fleet, 1, 1, &[]).await;
        let mut ann = enter(&mut fleet, 1, 0, &[json!({"input": "back"})]).await;
        let notes = read(&mut ann, 1).await;
        let (_, tick) = notes.last().unwrap();
        assert_eq!((notes.len() > 1, *tick > 100), (has_left, has_left), "{notes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_output_after_finish_reaches_the_player() {
    let (_fleet, rooms) = start().await;
    let mut seat = rooms.join("0", "ann").await.unwrap();
    note(&mut seat, "last card").await;
    assert_eq!(note(&mut seat, "finish").await.len(), 1);
    assert!(in_time(seat.next()).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_client_tries_again_if_it_cannot_be_checked_now() {
    let (mut fleet, _) = start().await;
    for machine in [0, 2] {
        let end = Socket::connect_as(&mut fleet, machine, "0", "unknown").hear("end").await;
        assert!(end["code"] == "TIMEOUT" && end["retry"] == true, "{end}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_waits_for_a_fix_unless_its_own_input_has_failed() {
    for (input, later) in [("fuse", json!(true)), ("panic", Value::Null)] {
        let (mut fleet, _) = start().await;
        let end = enter(&mut fleet, 2, 0, &[json!({"input": input})]).await.hear("end").await;
        assert!(end["code"] == "FAILED" && end["later"] == later, "{end}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_player_who_searches_again_returns_only_to_an_unused_place() {
    for event in ["drop", "kill", "input", "leave", "stay"] {
        let (mut fleet, rooms) = start().await;
        let entrance = Rooms::client(&fleet.node(0), KIND).unwrap();
        let mut ann = entrance.join_or_create("ann", (), (), Minutes::default).await.unwrap();
        let mut bob = rooms.join_or_create("bob", (), (), Minutes::default).await.unwrap();
        note(&mut bob, "lock").await;
        sleep(secs(1)).await;
        match event {
            "kill" => fleet.kill(0).await,
            "input" => ann.send("move".to_owned()).await.unwrap(),
            "leave" => ann.leave().await.unwrap(),
            _ => {}
        }
        let _open_seat = (event == "stay").then_some(ann);
        sleep(secs(1)).await;
        let ann = rooms.join_or_create("ann", (), (), Minutes::default).await.unwrap();
        assert_eq!(ann.room_id() == bob.room_id(), matches!(event, "drop" | "kill"), "{event}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_row_of_slow_joins_costs_no_tick() {
    let (_fleet, rooms) = start().await;
    let mut seat = rooms.join("0", "ann").await.unwrap();
    note(&mut seat, "first").await;
    let joins = join_all(["b", "c", "d", "e"].map(|player| rooms.join_with("0", player, 420)));
    let _seats = tokio::join!(joins, sleep(secs(3)));
    let notes = note(&mut seat, "last").await;
    assert!((notes[1].1 - notes[0].1).abs_diff(60) <= 1, "{notes:?}");
}

#[tokio::test(start_paused = true)]
async fn a_panic_at_a_drop_or_at_interrupted_work_ends_no_seat() {
    let (mut fleet, rooms) = start().await;
    let mut seat = rooms.join("0", "ann").await.unwrap();
    drop(rooms.join("0", "cursed").await.unwrap());
    sleep(secs(2)).await;
    note(&mut seat, "work").await;
    in_time(fleet.stop(0)).await;
    assert_eq!(note(&mut seat, "on").await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_player_who_is_being_checked_keeps_only_their_own_place() {
    let fleet = Fleet::start(1).await.unwrap();
    let rooms = run::<Minutes>(&fleet, 0).await;
    rooms.create("0", Minutes::default()).await.unwrap();
    let mut seat = rooms.join("0", "ann").await.unwrap();
    for player in ["bob", "cy"] {
        drop(rooms.join("0", player).await.unwrap());
    }
    sleep(secs(58)).await;
    let look = async {
        sleep(secs(4)).await;
        note(&mut seat, "read").await
    };
    let (bob, left) = tokio::join!(rooms.join_with("0", "bob", true), look);
    assert!(bob.is_ok() && left.iter().map(|it| &it.0).eq(["cy"]), "{left:?}");
}
