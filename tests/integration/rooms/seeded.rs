//! Faults of the fleet and bugs of the game together, by a seed. Healthy rooms must lose nothing.
//!
//! `ROOM_SEEDS=40..50` chooses the seeds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::counter::*;
use super::*;

const HOSTS: usize = 4;
/// The machine that holds the seats. No fault hits it.
const FRONT: usize = 4;
const STAKE: u64 = 500;

/// The release after [`Good`], with one more field.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Next {
    #[serde(flatten)]
    counter: Good,
    #[serde(default)]
    stake: u64,
}

impl Room for Next {
    type Input = Order;
    type Output = u64;

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<Order>) -> Result<()> {
        if let Event::Call(Order::Total) = event {
            return room.reply(&self.stake);
        }
        self.counter.apply(room, event).await
    }
}

/// Starts a node on `machine`, with one of the two releases or a broken one.
async fn deploy(fleet: &mut Fleet, machine: usize, release: u32) {
    fleet.restart(machine).await.unwrap();
    fleet.settle().await.unwrap();
    match release {
        0 => drop(run::<Good>(fleet, machine).await),
        1 => drop(run::<Next>(fleet, machine).await),
        _ => drop(run::<Counter<FAILS_IN_TICK>>(fleet, machine).await),
    }
}

/// Sends numbered inputs until the end, and checks that each has counted once and in order.
async fn play_fairly(mut seat: Seat<Good>, is_over: Arc<AtomicBool>) {
    let mut sent = 0;
    while !is_over.load(Ordering::Relaxed) {
        seat.send(Order::Step(sent)).await.unwrap();
        sent += 1;
        while let Ok(output) = timeout(ms(200), seat.next()).await {
            output.expect("the seat stays").unwrap();
        }
    }
    assert_eq!(total(&mut seat).await, sent, "in room {}", seat.room_id());
}

/// Keeps joining a room and running into its bugs. Each seat must end with an error.
async fn play_badly(rooms: Rooms<Good>, id: &str, bug: Order, is_over: Arc<AtomicBool>) {
    while !is_over.load(Ordering::Relaxed) {
        sleep(secs(7)).await;
        if let Ok(mut seat) = rooms.join(id, "mallory").await {
            seat.send(bug).await.unwrap();
            let end = timeout(secs(300), seat.next()).await.expect("the wait ends");
            assert!(matches!(end, Some(Err(_))), "{end:?}");
        }
    }
}

async fn check(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut fleet = Fleet::builder().rng_seed(seed).start(HOSTS + 1).await.unwrap();
    for machine in 0..HOSTS {
        run::<Next>(&fleet, machine).await;
    }
    let creator = Rooms::<Next>::client(&fleet.node(FRONT), KIND).unwrap();
    let rooms = client(&fleet, FRONT);
    let is_over = Arc::new(AtomicBool::new(false));
    let mut players = Vec::new();
    let healthy = [
        ("plain", Order::Total),
        ("shared", Order::Total),
        ("ticking", Order::Tick { work: 0 }),
        ("slow", Order::Tick { work: 55 }),
        ("large", Order::Grow(100 << 10)),
    ];
    for (id, setup) in healthy {
        creator.create(id, Next { stake: STAKE, ..Next::default() }).await.unwrap();
        let mut seat = rooms.join(id, "ann").await.unwrap();
        order(&mut seat, setup).await;
        players.push(tokio::spawn(play_fairly(seat, Arc::clone(&is_over))));
    }
    creator.create("hanging", Next::default()).await.unwrap();
    for (id, bug) in [("shared", Order::Panic), ("hanging", Order::Hang)] {
        players.push(tokio::spawn(play_badly(rooms.clone(), id, bug, Arc::clone(&is_over))));
    }

    for _ in 0..6 {
        sleep(ms(rng.random_range(2000..6000))).await;
        let machine = rng.random_range(0..HOSTS);
        // Only the last two machines ever run the broken release.
        let release = rng.random_range(0..if machine < 2 { 2 } else { 3 });
        match rng.random_range(0..5) {
            0 | 1 => deploy(&mut fleet, machine, release).await,
            2 => {
                timeout(secs(120), fleet.stop(machine)).await.expect("the leave ends");
                deploy(&mut fleet, machine, release).await;
            }
            fault => {
                match fault {
                    3 => fleet.isolate(machine),
                    _ => fleet.lose(&[machine], &[FRONT], 0.3),
                }
                sleep(ms(rng.random_range(500..8000))).await;
                fleet.heal();
                fleet.settle().await.unwrap();
            }
        }
    }
    for machine in 0..HOSTS {
        timeout(secs(120), fleet.stop(machine)).await.expect("the leave ends");
        deploy(&mut fleet, machine, 1).await;
    }
    is_over.store(true, Ordering::Relaxed);
    for player in players {
        player.await.unwrap_or_else(|_| panic!("a player has failed with seed {seed}"));
    }
    for (id, _) in healthy {
        let stake = creator.remote_room_call(id, Order::Total).await;
        assert_eq!(stake, Ok(Some(STAKE)), "in room {id} with seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn healthy_rooms_lose_nothing_beside_faults_and_bugs() {
    let usual = if std::env::var_os("QUICK_TESTS").is_some() { "1..2" } else { "1..9" };
    let seeds = std::env::var("ROOM_SEEDS").unwrap_or_else(|_| usual.to_owned());
    let (first, end) = seeds.split_once("..").expect("ROOM_SEEDS is a range");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        Box::pin(check(seed)).await;
    }
}
