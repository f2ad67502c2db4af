//! Tests of a node that has no copy of the data (a light node), and sends its calls to a replica.
//! They must also work when that replica changes, or when the node gets a copy.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate_cluster::CopyMode;
use quorate_data::command::entry::{Binding, Watched};
use quorate_data::command::{Command, Operation, Reply, Request, ScriptCommand};
use quorate_net::pubsub::Kind;
use quorate_net::transport::{Link, MemoryNetwork};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::bound::{bulk, until};
use super::{TEST_TIMEOUT, address, command, config, exec, parts};
use crate::node::game_rooms::rooms::RoomTable;
use crate::node::listings::{Conditions, Order, Row, Search, Sort, Table};
use crate::node::redis_clients::functions::acknowledge_function;
use crate::node::*;

const AUTO: CopyMode = CopyMode::Count(3);

/// Three replicas, and two light nodes.
struct TestFleet {
    network: MemoryNetwork,
    replicas: Vec<Node>,
    light: Node,
    other: Node,
}

impl TestFleet {
    async fn start(mode: CopyMode) -> Self {
        let network = MemoryNetwork::new(1);
        let mut nodes = join_all([1, 2, 3].map(|number| join(&network, number, AUTO))).await;
        nodes.extend(join_all([4, 5].map(|number| join(&network, number, mode))).await);
        eventually(|| nodes.iter().filter(|node| node.has_copy()).count() == 3).await;
        let (replicas, light): (Vec<_>, Vec<_>) = nodes.into_iter().partition(Node::has_copy);
        let [light, other] = light.try_into().unwrap();
        Self { network, replicas, light, other }
    }

    /// Takes the gateway of `light` out of `replicas`.
    fn take_gateway(&mut self) -> Node {
        let id = self.light.consensus().gateway().borrow().as_ref().unwrap().id;
        let at = self.replicas.iter().position(|node| Some(node.id()) == id);
        self.replicas.remove(at.unwrap())
    }
}

pub(super) async fn join(network: &MemoryNetwork, number: u8, mode: CopyMode) -> Node {
    let config = config(number, &[1, 2, 3], 3);
    let parts = parts(network, number);
    let node = Box::pin(Node::assemble_with_copy(config, parts, mode)).await.unwrap();
    in_time(node.ready()).await;
    node
}

#[track_caller]
fn in_time<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = std::panic::Location::caller();
    let work = timeout(TEST_TIMEOUT, Box::pin(work));
    work.map(move |result| result.unwrap_or_else(|_| panic!("timed out at {caller}")))
}

#[track_caller]
fn eventually(condition: impl Fn() -> bool) -> impl Future<Output = ()> {
    in_time(async move {
        while !condition() {
            sleep(Duration::from_millis(20)).await;
        }
    })
}

fn request(words: &str) -> Request {
    Request::One(Operation::new(0, command(words)))
}

/// Starts a blocking command, and checks that it blocks.
async fn block(node: &Node, words: &str) -> JoinHandle<Reply> {
    let node = node.clone();
    let operation = Operation::new(0, command(words));
    let mut task = tokio::spawn(async move { node.wait(operation, pending()).await.unwrap() });
    assert!(timeout(Duration::from_millis(200), &mut task).await.is_err());
    task
}

/// Checks that all kinds of calls on `node` carry on through `change`, in the same session.
async fn check_calls_survive(node: &Node, other: &Node, change: impl Future<Output = ()>) {
    let session = node.consensus().session();
    exec(node, "DEL n s").await;
    node.bound().command(command("SET mine 1")).await.unwrap();
    let own = node.claim(b"own").await.unwrap().unwrap();
    let room = other.claim(b"room:1").await.unwrap().unwrap();
    let mut vacant = node.vacant(b"room:");
    let vacancy = tokio::spawn(async move { vacant.next().await });
    let pop = block(node, "BLPOP l 0").await;
    let entries = block(node, "XREAD BLOCK 0 STREAMS s $").await;

    let is_over = std::cell::Cell::new(false);
    let count = async {
        let mut count = 0;
        while !is_over.get() {
            count += 1;
            let replies = node.execute(["INCR n", "GET n"].map(request).into()).await;
            assert_eq!(replies, [Ok(Reply::Integer(count)), Ok(bulk(&count.to_string()))]);
            assert_eq!(exec(other, "GET n").await, bulk(&count.to_string()));
            assert_eq!(exec(node, "GET mine").await, bulk("1"));
            sleep(Duration::from_millis(60)).await;
        }
    };
    let change = async {
        in_time(change).await;
        exec(other, "XADD s 1-1 f v").await;
        exec(other, "RPUSH l job").await;
        room.release(Some("state".into())).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        is_over.set(true);
    };
    tokio::join!(Box::pin(count), Box::pin(change));

    // A session that is no longer renewed would end within this time.
    sleep(node.config().cluster.session_timeout * 4).await;
    assert_eq!(node.consensus().session(), session);
    assert_eq!(in_time(pop).await.unwrap(), Reply::Array(vec![bulk("l"), bulk("job")]));
    assert_eq!(in_time(entries).await.unwrap(), exec(other, "XREAD STREAMS s 0").await);
    assert_eq!(in_time(vacancy).await.unwrap().unwrap(), "room:1");
    node.claim(b"room:1").await.unwrap().unwrap().finish().await.unwrap();
    own.finish().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn reads_and_transactions_run_at_the_gateway() {
    let TestFleet { replicas, light, other, .. } = TestFleet::start(CopyMode::Never).await;
    exec(&replicas[0], "SET k 1").await;
    let replies = light.execute(["GET k", "INCR k", "TYPE k"].map(request).into()).await;
    assert_eq!(replies, [bulk("1"), Reply::Integer(2), Reply::Status("string")].map(Ok));
    assert_eq!(light.read(&[request("GET k")], Consistency::Local).await, Ok(vec![bulk("2")]));
    assert!(light.consensus().require_copy().await.is_err() && !light.has_copy());

    let revision = light.watch(0, &["k".into()]).await.unwrap();
    let watched = vec![Watched { database: 0, key: "k".into(), revision }];
    let transaction =
        Request::Transaction { watched, operations: vec![Operation::new(0, command("INCR k"))] };
    for expected in [Reply::Array(vec![Reply::Integer(3)]), Reply::NilArray] {
        assert_eq!(light.execute(vec![transaction.clone()]).await, [Ok(expected)]);
    }
    exec(&other, "PEXPIRE k 100").await;
    until(&light, "GET k", &Reply::Nil).await;

    light.set_notify_flags("Em".parse().unwrap());
    let subscriber = light.subscriber();
    subscriber.subscribe(Kind::Channel, b"__keyevent@0__:keymiss").unwrap().in_effect().await;
    exec(&light, "GET absent").await;
    assert_eq!(in_time(subscriber.receive()).await.unwrap().message().unwrap().payload, "absent");

    exec(&light, "SETRANGE large 500000 x").await;
    let reply = exec(&light, &format!("MGET{}", " large".repeat(1000))).await;
    assert!(matches!(reply, Reply::Error(error) if error.to_string().contains("light node")));
}

#[tokio::test(start_paused = true)]
async fn rooms_are_searched_at_the_gateway() {
    let TestFleet { light, other, .. } = TestFleet::start(CopyMode::Never).await;
    let table = Table::DEFAULT;
    for (id, clients, locked) in [("a", 1, false), ("b", 4, true), ("c", 3, false)] {
        let row =
            format!(r#"{{"roomId":"{id}","processId":"p","clients":{clients},"locked":{locked}}}"#);
        other.bound().command(command(&format!("HSET roomcaches {id} {row}"))).await.unwrap();
    }
    let open = Conditions::none().and("locked", false);
    let fullest = Sort::none().by("clients", Order::Descending);
    let find = async |search| {
        let rows = RoomTable { node: &light, table: &table }
            .find_rooms(&search, light.consensus().deadline())
            .await
            .unwrap();
        rows.map(|rows| rows.iter().map(Row::room_id).collect::<String>())
    };
    assert_eq!(find(Search::first(&open, &fullest)).await.unwrap(), "c");
    let sessions = RoomTable { node: &light, table: &table }
        .room_sessions("p", light.consensus().deadline())
        .await;
    assert_eq!(sessions, Ok(Ok(vec![other.consensus().session().unwrap()])));
    exec(&other, "EXPIRE roomcaches 100").await;
    assert_eq!(find(Search::all(&open, &fullest)).await.unwrap(), "ca");
    exec(&other, "SET roomcaches text").await;
    assert_eq!(find(Search::of_process("p")).await, Err(quorate_data::command::Error::WrongType));
}

#[tokio::test(start_paused = true)]
async fn each_table_is_searched_at_the_gateway_and_numeric_ids_arrive_unchanged() {
    let TestFleet { light, other, .. } = TestFleet::start(CopyMode::Never).await;
    let tables = [Table::DEFAULT, Table::new(2, ""), Table::new(2, "prod:")];
    let row = |id: usize| format!(r#"{{"roomId":{id},"processId":"p"}}"#);
    for (id, Table { database, key }) in tables.iter().enumerate() {
        let command = command(&format!("HSET {} {id} {}", String::from_utf8_lossy(key), row(id)));
        let write = Operation { database: *database, binding: Binding::Node, command };
        let replies = other.execute_by(vec![Request::One(write)], other.consensus().deadline());
        assert_eq!(replies.await, [Ok(Reply::Integer(1))]);
    }
    for (id, table) in tables.iter().enumerate() {
        let deadline = light.consensus().deadline();
        let rows = RoomTable { node: &light, table }
            .locate_rooms(&Search::of_process("p"), deadline)
            .await;
        assert_eq!(rows, Ok(Ok(vec![Row::parse(row(id)).unwrap()])));
        let sessions = RoomTable { node: &light, table }.room_sessions("p", deadline).await;
        assert_eq!(sessions, Ok(Ok(vec![other.consensus().session().unwrap()])));
    }
}

#[tokio::test(start_paused = true)]
async fn stored_scripts_and_functions_work_without_their_source() {
    let TestFleet { replicas, light, other, .. } = TestFleet::start(CopyMode::Never).await;
    let subscriber = other.subscriber();
    subscriber.subscribe(Kind::Channel, b"c").unwrap().in_effect().await;
    for source in ["return(1)", "return(redis.call('pubsub','numsub','c')[2])"] {
        let Reply::Bulk(name) = exec(&other, &format!("SCRIPT LOAD {source}")).await else {
            panic!("the script was refused");
        };
        for count in [1, 3] {
            let runs = vec![request(&format!("EVALSHA {} 0", name.escape_ascii())); count];
            assert_eq!(light.execute(runs).await, vec![Ok(Reply::Integer(1)); count]);
        }
    }
    let code = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";
    let load = Command::parse(&["FUNCTION", "LOAD", code].map(Bytes::from)).unwrap();
    let Command::Script(ScriptCommand::Function(change)) = &load else { panic!("{load:?}") };
    for is_first in [true, false] {
        for node in replicas.iter().chain([&light, &other]) {
            let mut reply = node.command(load.clone()).await.unwrap();
            acknowledge_function(node, change, &mut reply).await;
            assert_eq!(reply == bulk("lib"), is_first, "it succeeds once on each node");
        }
    }
    assert_eq!(exec(&light, "FCALL f 0").await, Reply::Integer(7));
}

#[tokio::test(start_paused = true)]
async fn all_nodes_list_the_redis_ports_of_light_nodes() {
    let TestFleet { replicas, light, other, .. } = TestFleet::start(CopyMode::Never).await;
    light.redis_directory().advertise_redis_access(Some("light.example"), false).await;
    for node in [&replicas[0], &light] {
        node.advertise_redis_endpoint(Some(node.address())).await;
    }
    let lists = async |node: &Node, expected: &[&Node]| {
        let ids = || expected.iter().map(|node| node.id());
        while !node.all_redis_endpoints().await.iter().map(|it| it.node).eq(ids()) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    for node in [&replicas[1], &light, &other] {
        in_time(lists(node, &[&replicas[0], &light])).await;
        assert_eq!(node.redis_directory().redis_host(light.id()).unwrap(), "light.example");
        let port = PortNumber::Redis(address(1).port());
        let is_announced = node.is_announced_locally(port, node.consensus().deadline()).await;
        assert_eq!(is_announced, Ok(node.id() == light.id()));
    }
    light.advertise_redis_endpoint(None).await;
    in_time(lists(&other, &[&replicas[0]])).await;
}

#[tokio::test(start_paused = true)]
async fn a_cut_ends_claims_and_bound_state_comes_back() {
    let TestFleet { network, light, other, .. } = TestFleet::start(CopyMode::Never).await;
    exec(&other, "SET players 10").await;
    for words in ["SET mine 1", "HSET h f v", "INCRBY players 3"] {
        light.bound().command(command(words)).await.unwrap();
    }
    let claim = light.claim(b"room:1").await.unwrap().unwrap();
    claim.save("one".into()).await.unwrap();
    assert!(light.claim(b"room:1").await.unwrap().is_none());
    let owner = other.owner(b"room:1").await.unwrap().unwrap();
    assert_eq!((owner.node, owner.epoch), (light.id(), claim.epoch()));
    assert_eq!(other.saved(b"room:1").await, Ok(Some("one".into())));
    let pop = block(&light, "BLPOP l 0").await;
    let entries = block(&light, "XREAD BLOCK 0 STREAMS s $").await;

    network.isolate(light.address());
    // A caller that only polls must get the name too.
    let vacant = std::cell::RefCell::new(other.vacant(b"room:"));
    eventually(|| vacant.borrow_mut().next().now_or_never() == Some(Some("room:1".into()))).await;
    let successor = other.claim(b"room:1").await.unwrap().unwrap();
    assert!(successor.epoch() > claim.epoch() && successor.saved().is_some());
    assert_eq!(exec(&other, "MGET mine players").await, Reply::Array(vec![Reply::Nil, bulk("10")]));
    exec(&other, "XADD s 1-1 f v").await;
    exec(&other, "RPUSH l job").await;
    assert!(in_time(light.command(command("GET mine"))).await.is_err());

    network.heal();
    in_time(claim.lost()).await;
    until(&other, "MGET mine players", &Reply::Array(vec![bulk("1"), bulk("13")])).await;
    until(&light, "HGET h f", &bulk("v")).await;
    assert_eq!(in_time(pop).await.unwrap(), Reply::Array(vec![bulk("l"), bulk("job")]));
    assert!(matches!(in_time(entries).await.unwrap(), Reply::Keyed(_)));
}

#[tokio::test(start_paused = true)]
async fn a_value_deleted_during_a_cut_stays_deleted_if_the_node_fetches_a_copy() {
    let TestFleet { network, light, other, .. } = TestFleet::start(AUTO).await;
    eventually(|| !*light.consensus().watch_following().borrow()).await;
    for words in ["SET kept 1", "SET deleted 1"] {
        light.bound().command(command(words)).await.unwrap();
    }
    network.isolate(light.address());
    assert_eq!(exec(&other, "DEL deleted").await, Reply::Integer(1));
    until(&other, "GET kept", &Reply::Nil).await;
    assert!(light.consensus().follow());
    network.heal();
    until(&other, "GET kept", &bulk("1")).await;
    assert_eq!(exec(&other, "GET deleted").await, Reply::Nil);
}

#[tokio::test(start_paused = true)]
async fn a_value_deleted_during_a_cut_stays_deleted_if_all_replicas_are_replaced() {
    let TestFleet { network, replicas, light, other } = TestFleet::start(AUTO).await;
    for words in ["SET kept 1", "SET deleted 1"] {
        light.bound().command(command(words)).await.unwrap();
    }
    network.isolate(light.address());
    assert_eq!(exec(&other, "DEL deleted").await, Reply::Integer(1));
    until(&other, "GET kept", &Reply::Nil).await;
    join_all(replicas.iter().map(Node::leave)).await;
    // The light node knows only the old addresses.
    network.remove(address(1));
    let mut config = config(1, &[], 1);
    config.node.seeds = vec![other.address().to_string()];
    let parts = Parts { rng_seed: [9; 32], ..parts(&network, 1) };
    let successor = Box::pin(Node::assemble_with_copy(config, parts, AUTO)).await.unwrap();
    in_time(successor.ready()).await;
    network.heal();
    until(&other, "GET kept", &bulk("1")).await;
    assert_eq!(exec(&other, "GET deleted").await, Reply::Nil);
}

#[tokio::test(start_paused = true)]
async fn a_program_that_hangs_loses_its_bound_state_until_it_resumes() {
    let TestFleet { light, other, .. } = TestFleet::start(CopyMode::Never).await;
    light.bound().command(command("SET mine 1")).await.unwrap();
    light.stall_program(tokio::time::Instant::now());
    until(&other, "GET mine", &Reply::Nil).await;
    light.resume_program().await;
    until(&other, "GET mine", &bulk("1")).await;
    in_time(light.leave()).await;
    assert_eq!(exec(&other, "GET mine").await, Reply::Nil);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_a_gateway_passes_on_before_it_loses_its_leader_is_unknown() {
    let mut fleet = TestFleet::start(CopyMode::Never).await;
    exec(&fleet.light, "SET n 0").await;
    let _gateway = fleet.take_gateway();
    for replica in &fleet.replicas {
        fleet.network.isolate(replica.address());
    }
    let replies = fleet.light.execute(vec![request("INCR n")]).await;
    assert_eq!(replies, [Err(Error::Unknown)]);
}

#[tokio::test(start_paused = true)]
async fn a_leave_ends_a_blocked_pop_as_stopped() {
    let fleet = TestFleet::start(CopyMode::Never).await;
    for node in [&fleet.light].into_iter().chain(&fleet.replicas) {
        let mut pop = Box::pin(node.wait(Operation::new(0, command("BLPOP l 0")), pending()));
        assert!(timeout(Duration::from_secs(1), &mut pop).await.is_err());
        in_time(node.leave()).await;
        assert_eq!(in_time(pop).await, Err(Error::Stopped));
    }
}

#[tokio::test(start_paused = true)]
async fn calls_survive_the_death_of_the_gateway() {
    let mut fleet = TestFleet::start(CopyMode::Never).await;
    let gateway = fleet.take_gateway();
    let death = async {
        // The gateway passes on a write, and dies before the light node learns of the outcome.
        fleet.network.cut(gateway.address(), fleet.light.address());
        sleep(Duration::from_millis(100)).await;
        fleet.network.isolate(gateway.address());
    };
    check_calls_survive(&fleet.light, &fleet.other, death).await;
}

#[tokio::test(start_paused = true)]
async fn calls_survive_the_leave_of_the_gateway() {
    let mut fleet = TestFleet::start(CopyMode::Never).await;
    let gateway = fleet.take_gateway();
    check_calls_survive(&fleet.light, &fleet.other, gateway.leave()).await;
}

#[tokio::test(start_paused = true)]
async fn a_local_read_promotes_the_node() {
    let TestFleet { network, light, other, .. } = TestFleet::start(AUTO).await;
    let read = async || {
        let replies = light.read(&[request("GET mine")], Consistency::Local).await;
        assert_eq!(replies, Ok(vec![bulk("1")]));
    };
    let promotion = async {
        read().await;
        eventually(|| light.has_copy()).await;
    };
    check_calls_survive(&light, &other, promotion).await;
    network.isolate(light.address());
    read().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn calls_survive_a_demotion() {
    let TestFleet { replicas, light, other, .. } = TestFleet::start(AUTO).await;
    assert!(replicas.iter().all(Node::keep_copy));
    drop(in_time(light.consensus().require_copy()).await.unwrap());
    // The node keeps a copy for 15 s after its last use.
    sleep(Duration::from_secs(15)).await;
    assert!(light.has_copy());
    check_calls_survive(&light, &other, eventually(|| !light.has_copy())).await;
    assert!(light.keep_copy());
    check_calls_survive(&light, &other, eventually(|| light.has_copy())).await;
}

#[tokio::test(start_paused = true)]
async fn calls_survive_when_all_replicas_leave_at_once() {
    let TestFleet { network, replicas, light, .. } = TestFleet::start(AUTO).await;
    let never = join(&network, 6, CopyMode::Never).await;
    check_calls_survive(&never, &light, join_all(replicas.iter().map(Node::leave)).map(drop)).await;
    assert!(light.has_copy() && !never.has_copy());
}

#[tokio::test(start_paused = true)]
async fn a_far_region_gets_one_replica_as_its_gateway() {
    let network = MemoryNetwork::new(1);
    let slow = Link { delay: Duration::from_millis(30), ..Link::default() };
    for near in [1, 2, 3].map(address) {
        for far in [4, 5].map(address) {
            network.set_link(near, far, slow);
            network.set_link(far, near, slow);
        }
    }
    let _near = join_all([1, 2, 3].map(|number| join(&network, number, AUTO))).await;
    let mut far = Vec::new();
    for number in [4, 5] {
        // A node that may bootstrap would start as a replica.
        let mut config = config(number, &[1, 2, 3], Config::default().cluster.bootstrap_expect);
        config.cluster.join_only = true;
        let node = Node::assemble_with_copy(config, parts(&network, number), AUTO).await.unwrap();
        in_time(node.ready()).await;
        far.push(node);
    }
    assert!(!far.iter().any(Node::has_copy));
    eventually(|| far.iter().any(Node::has_copy)).await;
    far.sort_by_key(Node::has_copy);
    let [light, replica] = far.try_into().unwrap();
    let is_served = || replica.consensus().light_nodes() == [light.id()];
    eventually(is_served).await;
    // Long enough for a demotion, or for the leader to accept a second volunteer.
    assert!(timeout(Duration::from_secs(35), eventually(|| !is_served())).await.is_err());
    assert_eq!(exec(&light, "INCR n").await, Reply::Integer(1));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn light_nodes_of_a_small_fleet_move_from_observers_to_voters() {
    let network = MemoryNetwork::new(1);
    let replicas = join_all([1, 2, 3, 4, 5].map(|it| join(&network, it, CopyMode::Always))).await;
    eventually(|| replicas.iter().filter(|it| it.consensus().votes()).count() == 3).await;
    let is_at_voter = |node: &Node| {
        let gateway = node.consensus().gateway().borrow().and_then(|it| it.id);
        replicas.iter().any(|it| Some(it.id()) == gateway && it.consensus().votes())
    };
    // Chance decides where a light node begins.
    let mut light = Vec::new();
    for number in 6..=10 {
        if light.iter().all(is_at_voter) {
            light.push(join(&network, number, CopyMode::Never).await);
        }
    }
    let mover = light.iter().find(|it| !is_at_voter(it)).expect("a node at an observer");
    check_calls_survive(mover, &replicas[0], eventually(|| light.iter().all(is_at_voter))).await;
}
