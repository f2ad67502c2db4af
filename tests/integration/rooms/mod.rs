//! Rooms and singletons on whole nodes, on an in-memory network under a paused clock.

mod bugs;
mod counter;
mod faults;
mod formats;
mod holding;
mod hosting;
mod matchmaking;
mod moves;
mod order;
mod ownership;
mod players;
mod releases;
mod reunion;
mod seats;
mod seeded;
mod sockets;
mod states;
mod time;
mod work;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::node::Parts;
use quorate::room::{Context, Event, Room, Rooms, Seat};
use quorate::testing::Fleet;
use quorate::time::{Clock, Timestamp};
use quorate::{Config, Effect, ErrorKind, Node, Result};
use quorate_disk::locks::Place;
use quorate_net::transport::{Link, MemoryNetwork, Secret, Socket};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

/// How long the input `nap` takes. It is less than the interval of saves.
const NAP: Duration = Duration::from_millis(500);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Reports each event to all players, and obeys some inputs. It counts the others.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Echo {
    count: u64,
    #[serde(serialize_with = "faults::write_nan_unreadably")]
    ratio: f64,
    #[serde(default)]
    trap: faults::Trap,
}

impl Room for Echo {
    type Input = String;
    type Output = String;
    // As in a game with a loop, its players see events that are not saved yet.
    const HOLD_OUTPUT: Option<bool> = Some(false);

    async fn handle(&mut self, room: &mut Context<Self>, event: Event<String>) -> Result<()> {
        let Event::Input(player, input) = event else {
            return room.broadcast(&format!("{event:?}").replace('"', ""));
        };
        match input.as_str() {
            "save" => room.save(),
            "timer" => room.after("bell", Duration::from_secs(20)),
            "label" => room.set_metadata(&"open")?,
            "spoil" => self.ratio = f64::NAN,
            "trap" => self.trap.0 = true,
            "nap" => sleep(NAP).await,
            "sleep" => sleep(Duration::from_secs(20)).await,
            "hang" => std::future::pending().await,
            "panic" => panic!("planted"),
            "dismiss" | "finish" => {}
            _ => self.count += 1,
        }
        room.broadcast(&format!("{input} {}", self.count))?;
        match input.as_str() {
            "dismiss" => room.dismiss(&player),
            "finish" => room.finish(),
            _ => {}
        }
        Ok(())
    }
}

/// A release of [`Echo`] that can read neither its saves nor its messages.
#[derive(Debug, Serialize, Deserialize)]
struct Unfit {
    score: u64,
}

impl Room for Unfit {
    type Input = u64;
    type Output = u64;

    async fn handle(&mut self, _: &mut Context<Self>, _: Event<u64>) -> Result<()> {
        Ok(())
    }
}

async fn fleet<const N: usize>() -> (MemoryNetwork, [Node; N]) {
    let network = MemoryNetwork::new(1);
    network.set_default(Link { delay: Duration::from_millis(1), ..Link::default() });
    let size = u8::try_from(N).unwrap();
    let address = |number: u8| SocketAddr::from(([10, 0, 0, number], 7000));
    let start = async |number| {
        let mut config = Config::default();
        config.cluster.secret = Some(Secret::generate([7; 32]));
        config.cluster.bootstrap_expect = size.into();
        config.node.listen = address(number);
        config.node.seeds =
            (1..=size).filter(|_| N > 1).map(|it| address(it).to_string()).collect();
        let parts = Parts {
            socket: Socket::Simulated(network.socket(address(number))),
            clock: Clock::simulated(Timestamp::from_millis(1_000_000)),
            rng_seed: [number; 32],
            locks: Place::Nowhere,
            disk: None,
            witness: None,
        };
        let node = Node::assemble(config, parts).await.unwrap();
        in_time(node.ready()).await;
        node
    };
    let nodes = join_all((1..=size).map(|number| Box::pin(start(number)))).await;
    (network, nodes.try_into().unwrap())
}

async fn in_time<T>(work: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(60), work).await.expect("done in time")
}

async fn eventually(mut holds: impl AsyncFnMut() -> bool) {
    in_time(async {
        while !holds().await {
            sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
}

async fn host(node: &Node) -> Rooms<Echo> {
    node.rooms("echo").await.unwrap()
}

/// Makes `node` a host, and creates the room `1`.
async fn open(node: &Node) -> Rooms<Echo> {
    let rooms = host(node).await;
    assert!(rooms.create("1", Echo::default()).await.unwrap());
    rooms
}

async fn join(node: &Node, player: &str) -> Seat<Echo> {
    let mut seat = Rooms::client(node, "echo").unwrap().join("1", player).await.unwrap();
    assert_eq!(hear(&mut seat).await, format!("Joined({player})"));
    seat
}

async fn hear(seat: &mut Seat<Echo>) -> String {
    in_time(seat.next()).await.unwrap().unwrap()
}

async fn ask(seat: &mut Seat<Echo>, input: &str) -> String {
    seat.send(input.to_owned()).await.unwrap();
    hear(seat).await
}

/// Skips to the error with which `seat` ends.
async fn failure<R: Room>(seat: &mut Seat<R>) -> quorate::Error {
    loop {
        if let Err(error) = in_time(seat.next()).await.expect("an error") {
            assert!(seat.next().await.is_none());
            return error;
        }
    }
}
