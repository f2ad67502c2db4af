//! A call to a Colyseus room keeps the guarantees of a message while the room changes its owner.

use std::net::SocketAddr;
use std::time::Duration;

use quorate::node::Parts;
use quorate::presence::colyseus::{self, Calls};
use quorate::pubsub::{Kind, Subscriber};
use quorate::time::{Clock, Timestamp};
use quorate::{Config, Node};
use quorate_disk::locks::Place;
use quorate_net::transport::{MemoryNetwork, Secret, Socket};
use tokio::time::{sleep, timeout};

const DEADLINE: Duration = Duration::from_secs(60);

fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 7000))
}

async fn start(network: &MemoryNetwork, number: u8) -> Node {
    let mut config = Config::default();
    config.bind = colyseus::bind();
    config.cluster.secret = Some(Secret::generate([7; 32]));
    config.node.listen = address(number);
    config.node.seeds = (1..number).map(|seed| address(seed).to_string()).collect();
    let parts = Parts {
        socket: Socket::Simulated(network.socket(address(number))),
        clock: Clock::simulated(Timestamp::from_millis(1_000_000)),
        rng_seed: [number; 32],
        locks: Place::Nowhere,
        disk: None,
        witness: None,
    };
    let node = Node::assemble(config, parts).await.unwrap();
    timeout(DEADLINE, node.ready()).await.unwrap();
    node
}

/// Lists the room on `node`, and subscribes to its calls and to the channel `later`.
async fn open_room(node: &Node) -> Subscriber {
    node.db().call::<()>(("HDEL", "roomcaches", "room")).await.unwrap();
    node.db().call::<()>(("HSET", "roomcaches", "room", "{}")).await.unwrap();
    let room = node.subscriber();
    for channel in [b"$room", b"later"] {
        room.subscribe(Kind::Channel, channel).unwrap().in_effect().await;
    }
    room
}

/// Waits until the state on `node` has all earlier writes.
async fn catch_up(node: &Node) {
    node.db().call::<()>(("SET", "key", "value")).await.unwrap();
}

async fn call(node: &Node, channel: &str) {
    let replies = node.subscriber();
    replies.subscribe(Kind::Channel, b"ipc:1").unwrap().in_effect().await;
    let calls = Calls::new(node.pubsub().clone());
    calls.publish(channel.as_bytes(), r#"["method","1",[]]"#.into()).unwrap();
}

struct Fleet {
    network: MemoryNetwork,
    leader: Node,
    _first_owner: Node,
    caller: Node,
}

impl Fleet {
    /// Starts three voters and the room. The caller has already called many other rooms.
    async fn start() -> (Self, Subscriber) {
        let network = MemoryNetwork::new(1);
        let leader = start(&network, 1).await;
        let owner = start(&network, 2).await;
        let caller = start(&network, 3).await;
        let all_vote = async {
            while leader.status().voters.len() < 3 {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, all_vote).await.unwrap();
        for number in 0..20 {
            call(&caller, &format!("$other{number}")).await;
        }
        let room = open_room(&owner).await;
        catch_up(&caller).await;
        (Self { network, leader, _first_owner: owner, caller }, room)
    }

    /// Opens the room on the leader, while the caller gets no entries.
    async fn move_room_unnoticed(&self) -> Subscriber {
        self.network.isolate(address(3));
        let room = open_room(&self.leader).await;
        self.network.heal();
        room
    }

    /// Checks that each of `rooms` gets a call once, and before the caller's next message.
    async fn check_call_reaches(&self, rooms: &[Subscriber]) {
        call(&self.caller, "$room").await;
        self.caller.publish(Kind::Channel, b"later", "".into()).unwrap().await;
        for room in rooms {
            let mut channels = Vec::new();
            while let Ok(delivery) = timeout(Duration::from_secs(2), room.receive()).await {
                channels.push(delivery.unwrap().message().unwrap().channel);
            }
            assert_eq!(channels, ["$room", "later"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_to_a_room_that_has_just_moved_is_not_overtaken() {
    let (fleet, former) = Fleet::start().await;
    drop(former);
    let successor = fleet.move_room_unnoticed().await;
    fleet.check_call_reaches(&[successor]).await;
}

#[tokio::test(start_paused = true)]
async fn a_successor_gets_a_call_that_the_former_owner_also_gets() {
    let (fleet, former) = Fleet::start().await;
    let successor = fleet.move_room_unnoticed().await;
    fleet.check_call_reaches(&[former, successor]).await;
}

#[tokio::test(start_paused = true)]
async fn a_former_owner_gets_calls_before_it_learns_of_its_successor() {
    let (fleet, former) = Fleet::start().await;
    fleet.network.isolate(address(2));
    let successor = open_room(&fleet.leader).await;
    catch_up(&fleet.caller).await;
    fleet.network.heal();
    fleet.check_call_reaches(&[successor, former]).await;
}
