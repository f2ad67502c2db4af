//! What a game does beside its room: checks of joins, and background work. Also its own errors.

use anyhow::Context as _;
use quorate::room::Join;

use super::counter::{KIND, run};
use super::*;

#[derive(Debug, Serialize, Deserialize)]
struct Shop;

/// Takes as many milliseconds as `order` says.
async fn fetch(order: String) -> Result<u64> {
    tokio::task::yield_now().await;
    assert!(order != "panic", "planted");
    let time = order.parse().context("no such item")?;
    sleep(ms(time)).await;
    Ok(time)
}

impl Room for Shop {
    type Input = String;
    type Output = String;

    async fn authenticate(join: &mut Join) -> Result<(), String> {
        let Ok(token) = join.options() else { return Ok(()) };
        let time = fetch(token).await.map_err(|error| error.to_string())?;
        join.set_options(&time).map_err(|error| error.to_string())
    }

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<String>) -> Result<()> {
        if let Event::Joined(player) = &event {
            room.broadcast_except(player, &format!("{player} {:?}", room.options::<u64>().ok()))?;
        } else if let Event::Input(_, order) = &event {
            room.spawn(order, fetch(order.clone()))?;
        } else if let Event::Done(name) = &event {
            let result = room.result::<u64>();
            room.broadcast(&format!("{name} {:?}", result.as_ref().map_err(|it| it.code())))?;
        } else if let Event::Call(key) = event {
            key.chars().next().ok_or_else(|| std::io::Error::other("no key"))?;
            let db = room.node().db();
            room.spawn("report", async move {
                sleep(secs(1)).await;
                db.incr_by(key, 1).await
            })?;
            room.finish();
        }
        Ok(())
    }
}

async fn shop(size: usize) -> (Fleet, Rooms<Shop>, Seat<Shop>) {
    let fleet = Fleet::start(size).await.unwrap();
    run::<Shop>(&fleet, 0).await.create("1", Shop).await.unwrap();
    let rooms = Rooms::client(&fleet.node(size - 1), KIND).unwrap();
    let seat = rooms.join("1", "ann").await.unwrap();
    (fleet, rooms, seat)
}

async fn expect(seat: &mut Seat<Shop>, output: &str) {
    assert_eq!(in_time(seat.next()).await.unwrap().unwrap().replace('"', ""), output);
}

#[tokio::test(start_paused = true)]
async fn the_check_of_a_join_holds_up_neither_the_room_nor_other_joins() {
    let (_fleet, rooms, mut ann) = shop(1).await;
    ann.send("200".into()).await.unwrap();
    let tries = [("bob", "900"), ("cy", "300"), ("bob", "100"), ("di", "x"), ("ed", "panic")];
    let joins = join_all(tries.map(|(player, token)| rooms.join_with("1", player, token))).await;
    let codes: Vec<_> = joins.iter().map(|join| join.as_ref().err()?.code()).collect();
    assert_eq!(codes, [Some("REPLACED"), None, None, Some("REFUSED"), Some("FAILED")]);
    for output in ["bob Some(100)", "200 Ok(200)", "cy Some(300)"] {
        expect(&mut ann, output).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_background_task_ends_in_one_event() {
    let (mut fleet, _rooms, mut seat) = shop(3).await;
    for (order, output) in [("x", "x Err(None)"), ("panic", "panic Err(Some(FAILED))")] {
        seat.send(order.into()).await.unwrap();
        expect(&mut seat, output).await;
    }
    run::<Shop>(&fleet, 1).await;
    for order in ["50000", "1000", "0"] {
        seat.send(order.into()).await.unwrap();
    }
    expect(&mut seat, "0 Ok(0)").await;
    in_time(fleet.stop(0)).await;
    expect(&mut seat, "1000 Ok(1000)").await;
    expect(&mut seat, "50000 Err(Some(INTERRUPTED))").await;
}

#[tokio::test(start_paused = true)]
async fn background_work_outlives_a_room_that_finishes() {
    let (fleet, rooms, _seat) = shop(1).await;
    let error = rooms.remote_room_call("1", String::new()).await.unwrap_err();
    assert!(error.to_string().contains("no key"), "{error}");
    rooms.remote_room_call("1", "reports".into()).await.unwrap();
    eventually(async || fleet.node(0).db().exists("reports").await == Ok(true)).await;
}

#[tokio::test(start_paused = true)]
async fn a_check_that_times_out_does_not_hide_the_room() {
    let (_fleet, rooms, _seat) = shop(1).await;
    let join = async |player, token| rooms.join_or_create(player, token, (), || Shop).await;
    let ann = join("ann", "0").await.unwrap();
    assert_eq!(join("bob", "50000").await.unwrap_err().code(), Some("TIMEOUT"));
    assert_eq!(join("cy", "0").await.unwrap().room_id(), ann.room_id());
}
