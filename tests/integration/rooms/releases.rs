//! Deploys of a game whose data has changed, and the spreading of rooms.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::counter::*;
use super::*;

/// A release whose state is `S`, and which answers each call with it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
struct Mirror<S, const VERSION: u32 = 0>(S);

impl<S: Serialize + DeserializeOwned + Send + 'static, const V: u32> Room for Mirror<S, V> {
    type Input = ();
    type Output = Value;
    const VERSION: u32 = V;

    async fn handle(&mut self, room: &mut Context<Self>, _: Event<()>) -> Result<()> {
        room.reply(&json!(self.0))
    }

    fn migrate(saved: &mut Value, version: u32) -> Result<()> {
        if version > V {
            return Err(quorate::Error::conversion("too new"));
        }
        saved["score"] = json!(saved["score"].as_u64().unwrap_or(0) * 100);
        Ok(())
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Old {
    score: u32,
    players: Vec<OldPlayer>,
}

#[derive(Debug, Serialize, Deserialize)]
struct OldPlayer {
    name: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct New {
    score: u32,
    #[serde(default)]
    stake: u32,
    players: Vec<NewPlayer>,
}

#[derive(Debug, Serialize, Deserialize)]
struct NewPlayer {
    name: String,
    #[serde(default)]
    gold: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct Renamed {
    #[serde(alias = "score")]
    points: u32,
    players: Vec<OldPlayer>,
}

fn rich() -> Value {
    json!({"score": 1, "stake": 500, "players": [{"name": "ann", "gold": 7}, {"name": "bob", "gold": 8}]})
}

async fn create<const V: u32>(fleet: &Fleet, id: &str) {
    let rooms = Rooms::<Mirror<New, V>>::client(&fleet.node(4), KIND).unwrap();
    assert!(rooms.create(id, serde_json::from_value(rich()).unwrap()).await.unwrap());
}

async fn state(fleet: &Fleet, id: &str) -> Value {
    let rooms = Rooms::<Mirror<Value>>::client(&fleet.node(4), KIND).unwrap();
    rooms.remote_room_call(id, ()).await.unwrap().unwrap()
}

async fn shares(fleet: &Fleet, machines: &[usize]) -> Vec<usize> {
    let all = client(fleet, machines[0]).list().await.unwrap();
    let share = |machine| all.iter().filter(|it| it.node() == fleet.node(machine).id()).count();
    machines.iter().copied().map(share).collect()
}

#[tokio::test(start_paused = true)]
async fn rooms_go_to_the_hosts_that_know_all_their_fields() {
    let fleet = Fleet::start(5).await.unwrap();
    run::<Mirror<Old>>(&fleet, 0).await;
    run::<Mirror<New>>(&fleet, 1).await;
    for id in ["a", "b", "c", "d"] {
        create::<0>(&fleet, id).await;
    }
    assert_eq!(shares(&fleet, &[0, 1]).await, [0, 4]);
}

#[tokio::test(start_paused = true)]
async fn new_fields_outlast_a_rollback() {
    let mut fleet = Fleet::start(5).await.unwrap();
    run::<Mirror<New>>(&fleet, 0).await;
    create::<0>(&fleet, "a").await;
    run::<Mirror<Old>>(&fleet, 1).await;
    in_time(fleet.stop(0)).await;
    assert_eq!(state(&fleet, "a").await["stake"], Value::Null);
    run::<Mirror<New>>(&fleet, 2).await;
    fleet.settle().await.unwrap();
    fleet.kill(1).await;
    assert_eq!(state(&fleet, "a").await, rich());
}

/// A release of [`Old`] that gives the first player's place to another when it arrives.
#[derive(Debug, Serialize, Deserialize)]
struct Swapping(Old);

impl Room for Swapping {
    type Input = ();
    type Output = Value;

    async fn handle(&mut self, _: &mut Context<Self>, _: Event<()>) -> Result<()> {
        self.0.players[0] = OldPlayer { name: "cy".into() };
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_field_does_not_pass_to_another_object() {
    let mut fleet = Fleet::start(5).await.unwrap();
    run::<Swapping>(&fleet, 0).await;
    create::<0>(&fleet, "a").await;
    run::<Mirror<New>>(&fleet, 1).await;
    in_time(fleet.stop(0)).await;
    let mut expected = rich();
    expected["players"][0] = json!({"name": "cy", "gold": 0});
    assert_eq!(state(&fleet, "a").await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_field_that_is_read_under_an_alias_is_not_set_aside() {
    let mut fleet = Fleet::start(5).await.unwrap();
    run::<Mirror<New>>(&fleet, 0).await;
    create::<0>(&fleet, "a").await;
    run::<Mirror<Renamed>>(&fleet, 1).await;
    in_time(fleet.stop(0)).await;
    assert_eq!(state(&fleet, "a").await["points"], 1);
    let save = fleet.node(4).saved(b"room:counter/a").await.unwrap().unwrap();
    let save = String::from_utf8_lossy(&save);
    assert!(save.contains("stake") && !save.contains("score"), "{save}");
}

#[tokio::test(start_paused = true)]
async fn rooms_go_to_the_highest_version_and_never_back() {
    let mut fleet = Fleet::start(5).await.unwrap();
    run::<Mirror<New>>(&fleet, 0).await;
    let rooms = run::<Mirror<New, 1>>(&fleet, 1).await;
    for id in ["a", "b", "c"] {
        create::<0>(&fleet, id).await;
    }
    assert_eq!(shares(&fleet, &[0, 1]).await, [0, 3]);
    assert_eq!(state(&fleet, "a").await["score"], 100);
    let save = fleet.node(4).saved(b"room:counter/a").await.unwrap().unwrap();
    assert_eq!(save[3], 0, "the state that release 0.5.0 would read is empty");
    let old = fleet.node(1);
    let leave = tokio::spawn(async move { old.leave().await });
    eventually(async || rooms.find("a").await.unwrap().unwrap().obstacle() == Some("too new"))
        .await;
    run::<Mirror<New, 1>>(&fleet, 2).await;
    in_time(leave).await.unwrap();
    fleet.kill(1).await;
    assert_eq!(state(&fleet, "a").await["score"], 100);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_large_room_moves_to_another_release_over_a_slow_link() {
    let mut fleet = Fleet::start(3).await.unwrap();
    run::<Good>(&fleet, 0).await;
    let mut seat = fill(&fleet, 2, 1).await.remove(0);
    order(&mut seat, Order::Grow(4 << 20)).await;
    order(&mut seat, Order::AddSaved).await;
    run::<Counter<FAILS_IN_TICK>>(&fleet, 1).await;
    fleet.delay(&[0], &[1, 2], ms(50));
    in_time(fleet.stop(0)).await;
    assert_eq!(total(&mut seat).await, 1);
}

#[tokio::test(start_paused = true)]
async fn rooms_spread_to_new_hosts_of_the_same_release() {
    let fleet = Fleet::start(4).await.unwrap();
    run::<Good>(&fleet, 0).await;
    let mut seats = fill(&fleet, 3, 18).await;
    run::<Good>(&fleet, 1).await;
    run::<Good>(&fleet, 2).await;
    run::<Counter<FAILS_IN_TICK>>(&fleet, 3).await;
    eventually(async || shares(&fleet, &[0, 1, 2, 3]).await == [6, 6, 6, 0]).await;
    for seat in &mut seats {
        assert_eq!(order(seat, Order::Add).await, 1);
    }
}

/// Release 0.5.0 must be able to take a room back.
#[tokio::test(start_paused = true)]
async fn a_save_keeps_the_layout_of_the_first_format() {
    type OutputId = (u64, u64);
    type Timers = Vec<(String, Duration, Option<Duration>)>;
    type Seats = Vec<(u64, String, u64, (u64, Option<u32>), Vec<OutputId>)>;
    type Save = (bool, bool, String, String, Vec<u32>, Timers, Seats, Vec<(OutputId, String)>);
    let (fleet, mut seat) = one_room().await;
    order(&mut seat, Order::Tick { work: 0 }).await;
    order(&mut seat, Order::AddSaved).await;
    let save = fleet.node(2).saved(b"room:counter/0").await.unwrap().unwrap();
    let save: Save = quorate_base::codec::decode(&save).unwrap();
    assert!(save.2.contains(r#""count":1"#) && save.6[0].1 == "ann", "{save:?}");
}
