//! Follows hashes and sets on replicas and light nodes, on an in-memory network with a paused clock.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::node::{Event, Parts};
use quorate::time::{Clock, Timestamp};
use quorate::{Change, Config, ErrorKind, Follower, Json, Node};
use quorate_cluster::CopyMode;
use quorate_data::command::eviction::EvictionPolicy;
use quorate_disk::locks::Place;
use quorate_net::transport::{Link, MemoryNetwork, Secret, Socket};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

const DEADLINE: Duration = Duration::from_secs(60);

type Fields = BTreeMap<String, String>;

fn is_quick() -> bool {
    std::env::var_os("QUICK_TESTS").is_some_and(|value| value == "1")
}

fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 7000))
}

async fn in_time<T>(work: impl Future<Output = T>) -> T {
    timeout(DEADLINE, work).await.expect("done in time")
}

async fn until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline);
        sleep(Duration::from_millis(20)).await;
    }
}

async fn start(
    network: &MemoryNetwork,
    number: u8,
    copy: CopyMode,
    adjust: fn(&mut Config),
) -> Node {
    let mut config = Config::default();
    config.cluster.secret = Some(Secret::generate([7; 32]));
    config.node.listen = address(number);
    config.node.seeds = (1..number.min(4)).map(|seed| address(seed).to_string()).collect();
    adjust(&mut config);
    let parts = Parts {
        socket: Socket::Simulated(network.socket(address(number))),
        clock: Clock::simulated(Timestamp::from_millis(1_000_000)),
        rng_seed: [number; 32],
        locks: Place::Nowhere,
        disk: None,
        witness: None,
    };
    let node = Node::assemble_with_copy(config, parts, copy).await.unwrap();
    in_time(node.ready()).await;
    node
}

/// Starts `voters` replicas, and then `light` nodes that never have a copy.
async fn fleet(voters: u8, light: u8) -> (MemoryNetwork, Vec<Node>) {
    let network = MemoryNetwork::new(1);
    let mut nodes = Vec::new();
    for number in 1..=voters + light {
        let copy = if number <= voters { CopyMode::Count(3) } else { CopyMode::Never };
        nodes.push(start(&network, number, copy, |_| ()).await);
    }
    until(|| nodes[0].status().voters.len() == usize::from(voters)).await;
    (network, nodes)
}

async fn run(node: &Node, line: &str) {
    node.db().call::<()>(line.split(' ').collect::<Vec<_>>()).await.unwrap();
}

/// Reads the key `k` as a follower should see it.
async fn read(node: &Node) -> Fields {
    let members: Vec<String> = node.db().call(("SMEMBERS", "k")).await.unwrap_or_default();
    let as_set = members.into_iter().map(|member| (member, String::new())).collect();
    node.db().call(("HGETALL", "k")).await.unwrap_or(as_set)
}

/// A follower of the key `k`, and what it has seen.
struct View {
    follower: Follower<String>,
    fields: Fields,
    snapshots: usize,
}

impl View {
    async fn open(node: &Node) -> Self {
        let follower = node.db().follow("k").await.unwrap();
        let mut view = Self { follower, fields: Fields::new(), snapshots: 0 };
        assert_eq!(view.next_write().await, "snapshot");
        view
    }

    /// Applies the next snapshot or write, and describes it.
    async fn next_write(&mut self) -> String {
        let mut words = Vec::new();
        while words.is_empty() || self.follower.is_mid_write() {
            let change = in_time(self.follower.next()).await.unwrap().unwrap();
            if let Change::Snapshot(entries) = change {
                self.fields = entries.into_iter().collect();
                self.snapshots += 1;
                words.push("snapshot".to_owned());
            } else if let Change::Set { field, value } = change {
                words.push(format!("{field}={value}"));
                assert_ne!(self.fields.insert(field, value.clone()), Some(value));
            } else if let Change::Removed { field } = change {
                words.push(format!("-{field}"));
                assert!(self.fields.remove(&field).is_some());
            }
        }
        words.join(" ")
    }

    async fn catch_up(&mut self, node: &Node) {
        let expected = read(node).await;
        while self.fields != expected {
            self.next_write().await;
        }
    }

    /// Checks that the follower catches up, and comes to get single changes again.
    async fn check_live(&mut self, writer: &Node) {
        for _ in 0..20 {
            let snapshots = self.snapshots;
            run(writer, "HINCRBY k n 1").await;
            self.catch_up(writer).await;
            if self.snapshots == snapshots {
                return;
            }
        }
        panic!("the follower gets only snapshots");
    }
}

/// Commands in which `K` stands for a random key, `F` for a field and `N` for a number.
const COMMANDS: &str = "HSET K F N F N,HSET K F N,HSET K F N F N F N,HSETNX K F N,HDEL K F F,\
    HINCRBY K F N,HINCRBYFLOAT K F 0.5,HGETDEL K FIELDS 2 F F,HSETEX K EX 9999 FIELDS 1 F N,\
    HSETEX K PXAT 1 FIELDS 1 F N,HEXPIRE K 0 FIELDS 1 F,HEXPIRE K 9999 FIELDS 1 F,\
    HPERSIST K FIELDS 1 F,HGETEX K PXAT 1 FIELDS 1 F,SADD K F F F,SADD K N N,SADD K F N,SREM K F N,\
    SPOP K,SPOP K 2,SMOVE K K F,SUNIONSTORE K K K,SDIFFSTORE K K K,DEL K,UNLINK K,EXPIRE K 0,\
    EXPIRE K 9999,RENAME K K,COPY K K REPLACE,COPY K K DB 1 REPLACE,MOVE K 1,SWAPDB 0 1,FLUSHDB,\
    SET K N,INCR K";

fn random_command(rng: &mut StdRng) -> Vec<&'static str> {
    let mut pick = |choices: &[&'static str]| choices[rng.random_range(0..choices.len())];
    let template = pick(&COMMANDS.split(',').collect::<Vec<_>>());
    let fill = |word| match word {
        "K" => pick(&["k", "k", "other"]),
        "F" => pick(&["a", "b", "c", "d"]),
        "N" => pick(&["1", "2", "3"]),
        _ => word,
    };
    template.split(' ').map(fill).collect()
}

#[tokio::test(start_paused = true)]
async fn each_command_and_transaction_arrives_as_its_exact_effect() {
    let (_network, nodes) = fleet(1, 1).await;
    let mut views = join_all(nodes.iter().map(View::open)).await;
    let mut rng = StdRng::seed_from_u64(1);
    let mut changed = 0;
    for _ in 0..if is_quick() { 1000 } else { 10_000 } {
        let db = if rng.random_bool(0.3) { nodes[0].db().bound() } else { nodes[0].db() };
        let commands = [(); 3].map(|()| random_command(&mut rng));
        let [first, second, third] = commands.clone().map(|words| db.call::<()>(words));
        let result = match rng.random_bool(0.7) {
            true => first.await,
            false => db.transaction((first, second, third)).await.map(drop),
        };
        assert!(result.err().is_none_or(|it| it.kind() == ErrorKind::Refused), "{commands:?}");
        let expected = read(&nodes[0]).await;
        for view in views.iter_mut().filter(|view| view.fields != expected) {
            assert_ne!(view.next_write().await, "snapshot", "{commands:?}");
            assert_eq!(view.fields, expected, "{commands:?}");
            changed += 1;
        }
    }
    assert!(changed > 300, "{changed}");
}

#[tokio::test(start_paused = true)]
async fn scripts_expiry_restore_and_flush_arrive_as_changes() {
    let (_network, nodes) = fleet(1, 1).await;
    let node = &nodes[1];
    let mut view = View::open(node).await;
    let script = "redis.call('hset', 'k', 'a', 0, 'x', 0) redis.call('hdel', 'k', 'x')
        redis.call('hset', 'k', 'a', 1, 'b', 2, 'c', 3)";
    node.db().eval::<()>(script, (), ()).await.unwrap();
    assert_eq!(view.next_write().await, "a=1 b=2 c=3");
    let dump: Bytes = node.db().call(("DUMP", "k")).await.unwrap();
    run(node, "HPEXPIRE k 100 FIELDS 1 c").await;
    assert_eq!(view.next_write().await, "-c");
    run(node, "PEXPIRE k 100").await;
    assert_eq!(view.next_write().await, "-a -b");
    node.db().call::<()>(("RESTORE", "k", 0, dump)).await.unwrap();
    assert_eq!(view.next_write().await, "a=1 b=2 c=3");
    run(node, "FLUSHALL").await;
    assert_eq!(view.next_write().await, "-a -b -c");
    // Writes that share a log entry stay apart.
    join_all((0..20).map(|_| run(node, "HINCRBY k n 1"))).await;
    for count in 1..=20 {
        assert_eq!(view.next_write().await, format!("n={count}"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_evicted_key_loses_its_fields() {
    let as_cache = |config: &mut Config| {
        config.cluster.eviction_policy = EvictionPolicy::VolatileLru;
        config.cluster.state_max = "1MiB".parse().unwrap();
    };
    let node = &start(&MemoryNetwork::new(1), 1, CopyMode::Always, as_cache).await;
    run(node, "HSET k a 1").await;
    run(node, "EXPIRE k 9999").await;
    let mut view = View::open(node).await;
    for number in 0..100 {
        node.db().call::<()>(("SETEX", number, 9999, "v".repeat(50_000))).await.unwrap();
    }
    assert_eq!(view.next_write().await, "-a");
}

#[tokio::test(start_paused = true)]
async fn bound_fields_go_and_return_with_their_program() {
    let (_network, nodes) = fleet(1, 1).await;
    let owner = &nodes[1];
    run(owner, "HSET k count 1").await;
    owner.db().bound().hset("k", "ann", "lobby").await.unwrap();
    owner.db().bound().call::<()>(("HINCRBY", "k", "count", 2)).await.unwrap();
    let mut view = View::open(&nodes[0]).await;
    let mut own = View::open(owner).await;
    let before = view.fields.clone();
    owner.stall_program(Instant::now());
    assert_eq!(view.next_write().await, "-ann count=1");
    own.catch_up(&nodes[0]).await;
    owner.resume_program().await;
    view.catch_up(owner).await;
    own.catch_up(owner).await;
    assert_eq!((&view.fields, view.snapshots), (&before, 1));
    owner.leave().await;
    assert_eq!(view.next_write().await, "-ann count=1");
    assert!(in_time(own.follower.next()).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_tick_loop_finds_all_changes_since_its_last_tick() {
    let (_network, nodes) = fleet(1, 1).await;
    let mut view = View::open(&nodes[1]).await;
    for _ in 0..50 {
        run(&nodes[1], "HINCRBY k n 1").await;
    }
    sleep(Duration::from_millis(100)).await;
    assert_eq!(std::iter::from_fn(|| view.follower.try_receive()).count(), 50);
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_gets_a_new_snapshot() {
    let (_network, nodes) = fleet(1, 1).await;
    let views = join_all(nodes.iter().map(View::open)).await;
    for round in 0..100 {
        let value = format!("{round:04}").repeat(25_000);
        nodes[0].db().hset("k", "a", value).await.unwrap();
    }
    for mut view in views {
        view.check_live(&nodes[0]).await;
        assert_eq!(view.snapshots, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn large_writes_and_snapshots_arrive_whole() {
    let (_network, nodes) = fleet(1, 1).await;
    run(&nodes[0], "HSET k a 1").await;
    let mut views = join_all(nodes.iter().map(View::open)).await;
    let pairs: Vec<_> = (0..20_000).map(|number| (number, number)).collect();
    nodes[0].db().call::<()>(("HSET", "k", pairs)).await.unwrap();
    for view in &mut views {
        view.next_write().await;
    }
    views.extend(join_all(nodes.iter().map(View::open)).await);
    run(&nodes[0], "HDEL k a").await;
    run(&nodes[0], "DEL k").await;
    for mut view in views {
        assert_eq!((view.fields.len(), view.snapshots), (20_001, 1));
        assert_eq!(view.next_write().await, "-a");
        assert_eq!(view.next_write().await, "snapshot");
        assert!(view.fields.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_outlives_the_loss_of_each_gateway() {
    let (network, nodes) = fleet(3, 1).await;
    let mut views = join_all(nodes.iter().map(View::open)).await;
    for replica in &nodes[..3] {
        network.isolate(replica.address());
        sleep(Duration::from_secs(3)).await;
        views[3].check_live(&nodes[3]).await;
        network.heal();
        for view in &mut views {
            view.check_live(&nodes[3]).await;
        }
    }
    assert!(views[3].snapshots > 1);
}

#[tokio::test(start_paused = true)]
async fn a_follower_outlives_promotion_and_demotion() {
    let network = MemoryNetwork::new(1);
    let mut nodes = Vec::new();
    for number in 1..=5 {
        nodes.push(
            start(&network, number, CopyMode::Count(4), |it| it.cluster.voters_target = 3).await,
        );
    }
    until(|| nodes.iter().filter(|node| node.has_copy()).count() == 4).await;
    let mut views = join_all(nodes.iter().map(View::open)).await;
    let light = nodes.iter().find(|node| !node.has_copy()).unwrap();
    // With one more replica, the spare gives up its copy.
    assert!(light.keep_copy());
    until(|| light.has_copy() && !nodes.iter().all(Node::has_copy)).await;
    for view in &mut views {
        view.check_live(light).await;
    }
    assert_eq!(views.iter().filter(|view| view.snapshots > 1).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_skips_entries_sends_a_new_snapshot() {
    let short_log = |config: &mut Config| {
        config.consensus.snapshot_log_bytes = "2KiB".parse().unwrap();
    };
    let network = MemoryNetwork::new(1);
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(start(&network, number, CopyMode::Always, short_log).await);
    }
    until(|| nodes[0].status().voters.len() == 3).await;
    let mut view = View::open(&nodes[2]).await;
    network.isolate(address(3));
    for round in 0..100 {
        nodes[0].db().hset("k", "a", round.to_string().repeat(1000)).await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }
    network.heal();
    view.check_live(&nodes[0]).await;
    assert!(view.snapshots > 1);
}

#[tokio::test(start_paused = true)]
async fn bad_keys_and_values_are_errors() {
    let (network, nodes) = fleet(1, 1).await;
    run(&nodes[0], "SET text 1").await;
    for node in &nodes {
        let db = node.db();
        assert_eq!(db.follow::<()>("text").await.unwrap_err().code(), Some("WRONGTYPE"));
        assert_eq!(db.select(16).follow::<()>("k").await.unwrap_err().kind(), ErrorKind::Invalid);
        let too_long = db.follow::<()>("k".repeat(1 << 20)).await;
        assert_eq!(too_long.unwrap_err().kind(), ErrorKind::Invalid);

        let db = db.select(3);
        db.call::<()>(("HSET", "k", 1, "[1]", 2, "{")).await.unwrap();
        let mut typed = db.follow_as::<Json<[u32; 1]>, u32>("k").await.unwrap();
        assert_eq!(typed.next().await, Some(Ok(Change::Snapshot(vec![(1, Json([1]))]))));
        let error = typed.try_receive().unwrap().unwrap_err().to_string();
        assert!(error.starts_with("the snapshot lacks 1 of 2 fields; field '2'"), "{error}");
        db.call::<()>(("HSET", "k", 1, "{", 2, "[2]")).await.unwrap();
        assert_eq!(typed.next().await.unwrap().unwrap_err().kind(), ErrorKind::Conversion);
        assert_eq!(typed.try_receive(), Some(Ok(Change::Set { field: 2, value: Json([2]) })));
        assert_eq!(typed.try_receive(), None);
    }
    network.isolate(address(2));
    assert_eq!(nodes[1].db().follow::<()>("k").await.unwrap_err().kind(), ErrorKind::Unavailable);
}

/// The times are simulated, so they do not depend on the machine's load.
#[tokio::test(start_paused = true)]
async fn a_hundred_followers_see_the_players_of_a_dead_process_leave() {
    let (network, mut nodes) = fleet(3, if is_quick() { 8 } else { 98 }).await;
    network.set_default(Link { delay: Duration::from_millis(5), ..Link::default() });
    // A replica, so that some followers lose their gateway too.
    let victim = nodes.remove(2);
    let players: Vec<_> = (0..200).map(|number| (number, "lobby")).collect();
    victim.db().bound().call::<()>(("HSET", "k", players)).await.unwrap();
    let mut views = join_all(nodes.iter().cycle().take(100).map(View::open)).await;
    assert!(views.iter().all(|view| view.fields.len() == 200));
    let mut events = nodes[0].events();
    network.isolate(victim.address());
    let ended = async {
        while !matches!(events.next().await.unwrap(), Event::BoundTaken { .. }) {}
        Instant::now()
    };
    let reported = join_all(views.iter_mut().map(async |view| {
        while !view.fields.is_empty() {
            view.next_write().await;
        }
    }));
    let (ended, _) = tokio::join!(in_time(ended), reported);
    let delay = ended.elapsed();
    println!("figure: the last of 100 followers on {} nodes knew after {delay:?}", nodes.len());
    assert!(delay < Duration::from_secs(1));
}
