//! Matchmaking, options, reconnection, calls and disposal.

use serde_json::json;
use tokio::sync::mpsc;

use super::counter::*;
use super::*;

/// A table for two, which writes its events to a log that is its resource.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Table;

type Log = mpsc::Sender<String>;

impl Room for Table {
    type Input = String;
    type Output = String;
    const MAX_CLIENTS: usize = 2;
    const RECONNECTION_TIMEOUT: Duration = secs(20);
    const AUTO_DISPOSE: Option<Duration> = Some(secs(1));

    async fn on_auth(&mut self, room: &mut Context<Self>, _: &str) -> Result<(), String> {
        let password: Option<String> = room.options().map_err(|error| error.to_string())?;
        assert!(password.as_deref() != Some("panic"), "planted");
        assert!(password.as_deref() != Some("shy") || room.players().is_empty(), "planted");
        if password.as_deref() == Some("wrong") { Err("wrong password".into()) } else { Ok(()) }
    }

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<String>) -> Result<()> {
        let _is_read =
            room.resources::<Log>()?.try_send(format!("{event:?}").replace('"', "")).is_ok();
        assert!(!matches!(&event, Event::Left(player) if player == "cursed"), "planted");
        let Event::Call(order) = event else { return Ok(()) };
        match order.as_str() {
            "lock" => room.lock(),
            "fail" => return Err(quorate::Error::conversion("planted")),
            player => room.dismiss(player),
        }
        room.reply(&room.players().join(","))
    }
}

async fn tables(fleet: &Fleet) -> (Rooms<Table>, mpsc::Receiver<String>) {
    let (log, events) = mpsc::channel::<String>(1024);
    for machine in [0, 1] {
        fleet.node(machine).rooms_with::<Table>("table", log.clone()).await.unwrap();
    }
    (Rooms::client(&fleet.node(2), "table").unwrap(), events)
}

async fn expect(events: &mut mpsc::Receiver<String>, expected: &str) {
    for event in expected.split(' ') {
        assert_eq!(in_time(events.recv()).await.unwrap(), event);
    }
}

#[tokio::test(start_paused = true)]
async fn players_who_come_together_fill_the_rooms_of_their_filter() {
    let fleet = Fleet::start(3).await.unwrap();
    let (rooms, _events) = tables(&fleet).await;
    let join = async |number: usize| {
        let rooms = Rooms::client(&fleet.node(number % 3), "table").unwrap();
        let filter = json!({"mode": number % 2});
        rooms.join_or_create(&number.to_string(), (), filter, || Table).await.unwrap()
    };
    let mut seats: Vec<Seat<Table>> = join_all((0..24).map(join)).await;
    let all = rooms.list().await.unwrap();
    assert!(all.len() == 12 && all.iter().all(|room| room.players() == 2), "{all:?}");
    for (number, seat) in seats.iter().enumerate() {
        let mut mates = seats.iter().enumerate().filter(|(_, it)| it.room_id() == seat.room_id());
        assert!(mates.all(|(mate, _)| mate % 2 == number % 2));
    }
    seats[0].leave().await.unwrap();
    assert_eq!(join(24).await.room_id(), seats[0].room_id());
}

#[tokio::test(start_paused = true)]
async fn matchmaking_passes_over_a_room_that_panics_at_a_join() {
    let fleet = Fleet::start(3).await.unwrap();
    let (rooms, _events) = tables(&fleet).await;
    let join = async |player, options| rooms.join_or_create(player, options, (), || Table).await;
    let ann = join("ann", "right").await.unwrap();
    let bob = join("bob", "shy").await.unwrap();
    assert_ne!(ann.room_id(), bob.room_id());
    assert_eq!(join("cy", "panic").await.unwrap_err().code(), Some("FAILED"));
    assert_eq!(join("di", "right").await.unwrap().room_id(), bob.room_id());
}

#[tokio::test(start_paused = true)]
async fn a_refused_join_says_why_and_replaces_nobody() {
    let fleet = Fleet::start(3).await.unwrap();
    let (rooms, mut events) = tables(&fleet).await;
    rooms.create("1", Table).await.unwrap();
    let mut ann = rooms.join_with("1", "ann", "right").await.unwrap();
    let refusal = async |player, options| rooms.join_with("1", player, options).await.unwrap_err();
    assert_eq!(refusal("ann", "wrong").await.to_string(), "REFUSED wrong password");
    assert_eq!(refusal("bob", "panic").await.code(), Some("FAILED"));
    let mut bob = rooms.join("1", "bob").await.unwrap();
    assert_eq!(refusal("cy", "right").await.code(), Some("FULL"));
    bob.leave().await.unwrap();
    assert_eq!(rooms.remote_room_call("1", "lock".into()).await, Ok(Some("ann".into())));
    assert_eq!(refusal("cy", "right").await.code(), Some("LOCKED"));
    assert!(rooms.find("1").await.unwrap().unwrap().is_locked());
    ann.leave().await.unwrap();
    let expected =
        "Created Joined(ann) Restored Joined(bob) Left(bob) Call(lock) Left(ann) Disposing";
    expect(&mut events, expected).await;
    eventually(async || rooms.list().await.unwrap().is_empty()).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_panic_at_the_end_of_a_kept_place_stops_a_busy_room() {
    let fleet = Fleet::start(3).await.unwrap();
    let (rooms, _events) = tables(&fleet).await;
    rooms.create("1", Table).await.unwrap();
    let mut ann = rooms.join("1", "ann").await.unwrap();
    drop(rooms.join("1", "cursed").await.unwrap());
    let play = async {
        while ann.send("move".into()).await.is_ok() {
            sleep(secs(1)).await;
        }
    };
    timeout(secs(120), play).await.expect("the room is rolled back without end");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_player_keeps_the_place_through_a_move() {
    let mut fleet = Fleet::start(3).await.unwrap();
    let (rooms, mut events) = tables(&fleet).await;
    rooms.create("1", Table).await.unwrap();
    let seats = [rooms.join("1", "ann").await.unwrap(), rooms.join("1", "bob").await.unwrap()];
    expect(&mut events, "Created Joined(ann) Joined(bob)").await;
    for (seat, event) in seats.into_iter().zip(["Dropped(ann)", "Dropped(bob)"]) {
        drop(seat);
        expect(&mut events, event).await;
    }
    let owner = rooms.find("1").await.unwrap().unwrap().node();
    in_time(fleet.stop(usize::from(fleet.node(1).id() == owner))).await;
    assert_eq!(rooms.join("1", "cy").await.unwrap_err().code(), Some("FULL"));
    let ann = rooms.join("1", "ann").await.unwrap();
    expect(&mut events, "Moved Reconnected(ann) Left(bob)").await;
    drop(ann);
    expect(&mut events, "Dropped(ann)").await;
    rooms.remote_room_call("1", "ann".into()).await.unwrap();
    expect(&mut events, "Call(ann) Left(ann) Disposing").await;
}

#[tokio::test(start_paused = true)]
async fn a_room_that_nobody_joins_is_disposed_of() {
    let fleet = Fleet::start(3).await.unwrap();
    let (rooms, mut events) = tables(&fleet).await;
    rooms.create("1", Table).await.unwrap();
    sleep(secs(10)).await;
    let error = rooms.remote_room_call("1", "fail".into()).await.unwrap_err();
    assert!(error.code() == Some("FAILED") && error.to_string().contains("planted"), "{error}");
    expect(&mut events, "Created Call(fail) Disposing").await;
    assert_eq!(
        rooms.remote_room_call("1", "lock".into()).await.unwrap_err().code(),
        Some("NOROOM")
    );
}

#[tokio::test(start_paused = true)]
async fn a_call_takes_effect_once_through_a_crash() {
    let (mut fleet, mut seat) = one_room().await;
    let rooms = client(&fleet, 2);
    let crash = async {
        sleep(ms(100)).await;
        fleet.kill(0).await;
    };
    let (reply, ()) = tokio::join!(rooms.remote_room_call("0", Order::AddAfter(200)), crash);
    assert_eq!((reply, total(&mut seat).await), (Ok(Some(1)), 1));
}
