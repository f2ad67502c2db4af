//! A game's process on a host: its threads, its exit and its health.

use std::sync::{Arc, Barrier};

use tokio::runtime::{Builder, Runtime};

use super::counter::*;
use super::*;

/// The runtime of `#[tokio::main]` in a container with one CPU.
fn one_worker() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Answers each input. At `true`, it first blocks its thread at a barrier. Ends with a player.
#[derive(Serialize, Deserialize)]
struct Blocker {}

impl Room for Blocker {
    type Input = bool;
    type Output = ();

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<bool>) -> Result<()> {
        if matches!(event, Event::Left(_)) {
            room.finish();
        }
        let Event::Input(_, blocks) = event else { return Ok(()) };
        if blocks {
            room.resources::<Arc<Barrier>>()?.wait();
        }
        room.reply(&())
    }
}

#[test]
fn rooms_that_block_every_core_stop_no_other_room() {
    let blocked = std::thread::available_parallelism().unwrap().get() + 2;
    let play = async move {
        let node = Node::builder().alone().start().await.unwrap();
        let barrier = Arc::new(Barrier::new(blocked + 1));
        let rooms = node.rooms_with::<Blocker>(KIND, barrier).await.unwrap();
        let mut seats = Vec::new();
        // Each room starts and plays while all earlier ones block. The last frees them.
        for id in (0..=blocked).map(|id| id.to_string()) {
            rooms.create(&id, Blocker {}).await.unwrap();
            let mut seat = rooms.join(&id, "ann").await.unwrap();
            seat.send(false).await.unwrap();
            in_time(seat.next()).await.unwrap().unwrap();
            seat.send(true).await.unwrap();
            seats.push(seat);
        }
        for seat in &mut seats {
            in_time(seat.next()).await.unwrap().unwrap();
        }
        node.leave().await;
    };
    let runtime = one_worker();
    runtime.block_on(runtime.spawn(play)).unwrap();
}

#[test]
fn a_node_leaves_when_the_runtime_of_its_program_ends() {
    let folder = tempfile::tempdir().unwrap();
    let start = || Node::builder().folder(folder.path()).keep_state(Duration::ZERO).start();
    let staying = one_worker();
    let failing = one_worker();
    let old = staying.block_on(start()).unwrap();
    let new = failing.block_on(start()).unwrap();
    let db = new.db();
    new.on_leave(async move { drop(db.incr("leaves").await) });
    drop(failing);
    assert!(!new.health().is_ready());
    assert_eq!(staying.block_on(old.db().get("leaves").into_future()), Ok(Some(1_u32)));
}

#[test]
fn the_end_of_a_program_does_not_look_to_its_rooms_as_if_their_players_left() {
    let folder = tempfile::tempdir().unwrap();
    let host = async || {
        let node = Node::builder().folder(folder.path()).start().await.unwrap();
        node.rooms::<Blocker>(KIND).await.unwrap()
    };
    one_worker().block_on(async {
        let rooms = host().await;
        rooms.create("0", Blocker {}).await.unwrap();
        let mut seat = rooms.join("0", "ann").await.unwrap();
        tokio::spawn(async move { seat.next().await });
    });
    one_worker().block_on(async { drop(host().await.join("0", "bob").await.unwrap()) });
}

#[tokio::test(start_paused = true)]
async fn health_fails_in_a_lasting_halt_and_in_a_leave() {
    let mut fleet = Fleet::start(3).await.unwrap();
    let node = fleet.node(0);
    assert!(node.health().is_ready());
    fleet.isolate(0);
    sleep(secs(4)).await;
    assert!(node.health().is_ready());
    sleep(secs(10)).await;
    assert_eq!(node.health().text(), "not ready: the cluster is unavailable");
    fleet.heal();
    fleet.settle().await.unwrap();
    assert!(node.health().is_ready());
    fleet.stop(0).await;
    assert_eq!(node.health().text(), "not ready: shutting down");
}

#[tokio::test(start_paused = true)]
async fn a_new_host_waits_for_the_end_of_a_halt() {
    let mut fleet = Fleet::start(3).await.unwrap();
    let node = fleet.node(0);
    fleet.isolate(0);
    let heal = async {
        sleep(secs(25)).await;
        fleet.heal();
    };
    tokio::join!(in_time(open(&node)), heal);
}

/// Adds its inputs up, and starts endless work at each. A sum of 1 is slowly saved as 2.
#[derive(Serialize, Deserialize)]
struct Heavy(#[serde(serialize_with = "write_slowly")] u32);

#[expect(clippy::disallowed_methods, reason = "it stands for the work on a large state")]
fn write_slowly<S: serde::Serializer>(sum: &u32, serializer: S) -> Result<S::Ok, S::Error> {
    if *sum == 1 {
        std::thread::sleep(secs(6));
        return serializer.serialize_u32(2);
    }
    serializer.serialize_u32(*sum)
}

impl Room for Heavy {
    type Input = u32;
    type Output = u32;
    const SAVE_INTERVAL: Duration = secs(3600);

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<u32>) -> Result<()> {
        let Event::Input(_, number) = event else { return Ok(()) };
        self.0 += number;
        room.spawn::<()>("work", std::future::pending())?;
        room.reply(&self.0)
    }
}

#[test]
fn the_end_of_a_program_waits_for_a_slow_save_but_not_for_work_or_a_blocked_room() {
    let folder = tempfile::tempdir().unwrap();
    let start = || Node::builder().folder(folder.path()).start();
    let barrier = Arc::new(Barrier::new(2));
    let (_seat, mut culprit) = one_worker().block_on(async {
        let node = start().await.unwrap();
        let blockers = node.rooms_with::<Blocker>("blocker", Arc::clone(&barrier)).await.unwrap();
        blockers.create("0", Blocker {}).await.unwrap();
        let mut culprit = blockers.join("0", "bob").await.unwrap();
        culprit.send(true).await.unwrap();
        let rooms = node.rooms::<Heavy>(KIND).await.unwrap();
        rooms.create("0", Heavy(0)).await.unwrap();
        let mut seat = rooms.join("0", "ann").await.unwrap();
        seat.send(1).await.unwrap();
        assert_eq!(in_time(seat.next()).await, Some(Ok(1)));
        (seat, culprit)
    });
    one_worker().block_on(async {
        assert_eq!(failure(&mut culprit).await.code(), Some("FAILED"));
        barrier.wait();
        let rooms = start().await.unwrap().rooms::<Heavy>(KIND).await.unwrap();
        let mut seat = rooms.join("0", "cy").await.unwrap();
        seat.send(0).await.unwrap();
        assert_eq!(in_time(seat.next()).await, Some(Ok(2)));
    });
}
