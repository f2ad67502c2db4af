//! Tests of waiting until writes would survive the loss of a machine. They compare with what a new
//! cluster would load from the backup bucket.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use quorate_cluster::{Remote, Service, StoreAccess, StoreOptions};
use quorate_data::command::{Command, Operation, Request};
use quorate_disk::object_store::{Bucket, Fault, Location, Memory};

use super::*;
use crate::node::{Claim, ClaimError, DurableError, Hosting};

const ADDRESS: &str = "s3://simulated";

#[derive(Debug)]
struct WithStore(Arc<Memory>, &'static str);

impl Machine for WithStore {
    fn attach(&self, _: &Node) {}

    fn neighbours(&self) -> Vec<SocketAddr> {
        Vec::new()
    }

    fn folder(&self) -> &std::path::Path {
        "".as_ref()
    }

    fn keeps_journals(&self) -> bool {
        false
    }

    fn hosting(&self) -> Hosting {
        Hosting::default()
    }

    fn store(&self) -> (Option<Location>, Option<Bucket>) {
        (Some(self.1.parse().unwrap()), Some(Bucket::new(self.0.clone())))
    }

    fn store_options(&self) -> StoreOptions {
        StoreOptions::default()
    }

    fn keep_copy<'a>(&'a self, _: &'a Node) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }

    fn admit<'a>(&'a self, _: &'a Node) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

struct Setup {
    world: World,
    nodes: Vec<Node>,
    memory: Arc<Memory>,
    /// Reads the store without its faults.
    remote: Arc<Remote>,
}

/// Starts a fleet with a store. The nodes after the third are light.
async fn setup(locations: &[MachinePort]) -> Setup {
    let memory = Memory::default().handle();
    let mut world = World::new(&[1]);
    world.machine = Some(Arc::new(WithStore(Arc::clone(&memory), ADDRESS)));
    let mut nodes = Vec::new();
    for location in locations {
        world.copy = if nodes.len() < 3 { CopyMode::Count(3) } else { CopyMode::Never };
        nodes.push(Box::pin(world.start(*location)).await);
        until_one_cluster(&nodes).await;
    }
    wait_until("the votes are given", || nodes[0].status().voters.len() >= nodes.len().min(3))
        .await;
    let access = StoreAccess {
        cluster: None,
        secrets: vec![world.config.cluster.secret.clone().unwrap()],
        options: StoreOptions::default(),
        service: Service::default(),
        clock: Clock::simulated(Timestamp::ZERO),
        variables: Variables::current(),
        simulated: Some(Bucket::new(memory.handle())),
    };
    Setup { world, nodes, memory, remote: access.open(ADDRESS).unwrap() }
}

/// Takes a claim whose plain saves do not wait for the store.
async fn room_claim(node: &Node, name: &str) -> Claim {
    node.take_claim(name.as_bytes(), Claim::KEEP, true).await.unwrap().unwrap()
}

async fn try_exec(node: &Node, line: &str) -> Result<Reply, crate::node::Error> {
    let words: Vec<_> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    node.command(Command::parse(&words).unwrap()).await
}

impl Setup {
    async fn stored_reply(&self, line: &str) -> Reply {
        let words: Vec<_> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let request = Request::One(Operation::new(0, Command::parse(&words).unwrap()));
        Box::pin(self.remote.load_newest()).await.apply_request(Timestamp::ZERO, &request)
    }

    async fn stored(&self, name: &str) -> Option<Bytes> {
        Box::pin(self.remote.load_newest()).await.claims().saved(name.as_bytes())
    }

    async fn save_and_check(&self, node: &Node, name: String) {
        let claim = room_claim(node, &name).await;
        claim.save_durable("prize".into()).await.unwrap();
        assert_eq!(self.stored(&name).await, Some("prize".into()), "{name}");
    }

    fn puts(&self) -> u64 {
        self.nodes.iter().map(|it| it.consensus().store_status().unwrap().writes).sum()
    }
}

#[tokio::test(start_paused = true)]
async fn saves_of_all_roles_on_one_machine_share_uploads() {
    let fleet = setup(&[(1, 0), (1, 1), (1, 2), (1, 3)]).await;
    fleet.memory.set_fault(Some(Fault::Slow(Duration::from_millis(40))));
    for (number, node) in fleet.nodes.iter().enumerate() {
        assert!(node.needs_upload());
        let started = Instant::now();
        fleet.save_and_check(node, format!("alone-{number}")).await;
        assert!(started.elapsed() < Duration::from_secs(1), "it waits for no interval");
    }
    let before = fleet.puts();
    join_all((0..80).map(|it| fleet.save_and_check(&fleet.nodes[it % 4], it.to_string()))).await;
    assert!(fleet.puts() - before < 20);
}

#[tokio::test(start_paused = true)]
async fn the_store_has_each_permanent_write_that_one_machine_acknowledges() {
    let fleet = setup(&[(1, 0), (1, 1), (1, 2), (1, 3)]).await;
    fleet.memory.set_fault(Some(Fault::Slow(Duration::from_millis(40))));
    let before = fleet.puts();
    let write = async |number: usize| {
        let node = &fleet.nodes[number % 4];
        sleep(Duration::from_millis(3) * u32::try_from(number).unwrap()).await;
        exec(node, &format!("RPUSH jobs:{number} a")).await;
        assert_eq!(fleet.stored_reply(&format!("LLEN jobs:{number}")).await, Reply::Integer(1));
        let claim = node.claim(format!("room:{number}").as_bytes()).await.unwrap().unwrap();
        claim.save("bids".into()).await.unwrap();
        assert_eq!(fleet.stored(&format!("room:{number}")).await, Some("bids".into()));
        claim.finish().await.unwrap();
        assert_eq!(fleet.stored(&format!("room:{number}")).await, None);
    };
    join_all((0..80).map(write)).await;
    assert!(fleet.puts() - before < 40, "concurrent writes share an upload");
}

#[tokio::test(start_paused = true)]
async fn in_an_outage_no_permanent_write_succeeds_and_matchmaking_goes_on() {
    let fleet = setup(&[(1, 0), (1, 1)]).await;
    for node in &fleet.nodes {
        let claim = node.claim(node.id().to_string().as_bytes()).await.unwrap().unwrap();
        let online = Command::parse(&["SADD", "online", "ann"].map(Bytes::from)).unwrap();
        node.bound().command(online).await.unwrap();
        exec(node, "DEL jobs").await;
        exec(node, "RPUSH jobs a b").await;
        fleet.memory.set_fault(Some(Fault::Down));
        assert_eq!(try_exec(node, "INCR gold").await, Err(crate::node::Error::Unknown));
        let Reply::Error(refusal) = exec(node, "LPOP jobs").await else { panic!("it has popped") };
        assert!(refusal.to_string().starts_with("MISCONF"), "{refusal}");
        assert_eq!(exec(node, "LLEN jobs").await, Reply::Integer(2));
        let words = ["BLMOVE", "jobs", "active", "LEFT", "LEFT", "0"].map(Bytes::from);
        let operation = Operation::new(0, Command::parse(&words).unwrap());
        assert!(matches!(node.wait(operation, std::future::pending()).await, Ok(Reply::Error(_))));
        assert!(matches!(exec(node, "SREM online ann").await, Reply::Error(_)));
        let is_removed = async {
            while exec(node, "SCARD online").await != Reply::Integer(0) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), is_removed).await.unwrap();
        assert!(matches!(claim.save("bids".into()).await, Err(ClaimError::Refused(_))));
        assert_eq!(exec(node, "HSET roomcaches a b").await, Reply::Integer(1));
        assert_eq!(exec(node, "HDEL roomcaches a").await, Reply::Integer(1));
        room_claim(node, "room").await.release(Some("save".into())).await.unwrap();

        fleet.memory.set_fault(None);
        let is_back = || fleet.nodes.iter().all(|it| it.store_refusal().is_none());
        wait_until("the store is back", is_back).await;
        assert_eq!(exec(node, "LPOP jobs").await, Reply::Bulk("a".into()));
        assert_eq!(fleet.stored_reply("LLEN jobs").await, Reply::Integer(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_brief_outage_only_delays_a_write() {
    let fleet = setup(&[(1, 0)]).await;
    fleet.memory.set_fault(Some(Fault::Down));
    let mend = async {
        sleep(Duration::from_secs(7)).await;
        fleet.memory.set_fault(None);
    };
    assert_eq!(tokio::join!(exec(&fleet.nodes[0], "INCR gold"), mend).0, Reply::Integer(1));
    assert_eq!(fleet.stored_reply("GET gold").await, Reply::Bulk("1".into()));
}

#[tokio::test(start_paused = true)]
async fn without_a_store_only_several_machines_are_durable() {
    let mut world = World::new(&[1]);
    let mut nodes = world.fleet(&[1]).await;
    assert_eq!(nodes[0].durable().await, Err(DurableError::NoStore));
    assert_eq!(nodes[0].await_slow_upload().await, Ok(()));
    for machine in 2..=4 {
        world.copy = if machine < 4 { CopyMode::Count(3) } else { CopyMode::Never };
        nodes.push(Box::pin(world.start((machine, 0))).await);
        until_one_cluster(&nodes).await;
    }
    wait_until("all vote", || nodes.iter().all(|it| it.status().voters.len() == 3)).await;
    for node in &nodes {
        exec(node, "INCR gold").await;
        assert_eq!(node.durable().await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_outlasts_the_leader() {
    let fleet = setup(&[(1, 0), (1, 1), (1, 2)]).await;
    let leader = fleet.nodes.iter().position(|it| it.status().raft.role == Role::Leader).unwrap();
    let node = &fleet.nodes[(leader + 1) % 3];
    let claim = room_claim(node, "room").await;
    fleet.memory.set_fault(Some(Fault::Down));
    claim.save("prize".into()).await.unwrap();
    let crash = async {
        sleep(Duration::from_millis(200)).await;
        fleet.world.kill(&fleet.nodes[leader]).await;
        fleet.memory.set_fault(None);
    };
    assert_eq!(tokio::join!(node.durable(), crash).0, Ok(()));
    assert_eq!(fleet.stored("room").await, Some("prize".into()));
}

#[tokio::test(start_paused = true)]
async fn three_machines_do_not_wait_for_the_store() {
    let fleet = setup(&[(1, 0), (2, 0), (3, 0), (4, 0)]).await;
    wait_until("the votes are spread", || !fleet.nodes[..3].iter().any(Node::needs_upload)).await;
    fleet.memory.set_fault(Some(Fault::Down));
    for node in &fleet.nodes {
        exec(node, "INCR gold").await;
        assert!(!node.needs_upload(), "a light node asks only once");
        assert_eq!(node.durable().await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_machine_without_a_vote_does_not_replace_the_store() {
    let mut fleet = setup(&[(1, 0)]).await;
    fleet.world.config.node.vote = false;
    fleet.nodes.push(Box::pin(fleet.world.start((2, 0))).await);
    until_one_cluster(&fleet.nodes).await;
    for node in &fleet.nodes {
        fleet.save_and_check(node, node.id().to_string()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_delays_only_the_first_save() {
    let fleet = setup(&[(1, 0)]).await;
    let node = &fleet.nodes[0];
    let claim = room_claim(node, "room").await;
    fleet.memory.set_fault(Some(Fault::Down));
    let started = Instant::now();
    for number in 0..10 {
        let error = claim.save_durable(number.to_string().into()).await.unwrap_err();
        assert!(matches!(error, ClaimError::NotDurable(DurableError::NotStored(_))), "{error}");
    }
    assert!(started.elapsed() < Duration::from_secs(7));
    fleet.memory.set_fault(None);
    while node.durable().await.is_err() {
        assert!(started.elapsed() < Duration::from_secs(60));
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(fleet.stored("room").await, Some("9".into()));
}

#[tokio::test(start_paused = true)]
async fn many_uploads_keep_the_chain_short_and_the_sequence_number_slow() {
    let fleet = setup(&[(1, 0)]).await;
    let claim = room_claim(&fleet.nodes[0], "room").await;
    let first = fleet.remote.read_head().await.unwrap();
    let started = Instant::now();
    for number in 0..1_000 {
        claim.save_durable(number.to_string().into()).await.unwrap();
    }
    assert_eq!(fleet.stored("room").await, Some("999".into()));
    let head = fleet.remote.read_head().await.unwrap();
    assert!(head.chain.entries.iter().map(|it| it.objects).sum::<u64>() <= 64);
    // A successor's notice expires by this number.
    assert!(head.sequence - first.sequence <= started.elapsed().as_secs() + 5);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_successor_in_the_holders_place_loses_nothing_that_another_node_has() {
    // The store fails, a second node arrives, and the holder is restarted in its place.
    for tenths in [0, 5, 20, 45, 80] {
        let mut fleet = setup(&[(1, 0)]).await;
        let holder = fleet.nodes.remove(0);
        while fleet.remote.read_head().await.unwrap().mark.is_none() {
            exec(&holder, "INCR swept:stored").await;
            sleep(Duration::from_millis(100)).await;
        }
        fleet.memory.set_fault(Some(Fault::Down));
        exec(&holder, "SET swept:unstored 1").await;
        let other = Box::pin(fleet.world.start((2, 0))).await;
        sleep(Duration::from_millis(100) * tenths).await;
        let has_copy = other.consensus().session().is_some();
        assert!(has_copy || tenths < 80, "an outage keeps the copy for too long");
        fleet.world.kill(&holder).await;
        fleet.memory.set_fault(None);
        // The other node's call takes a while to arrive.
        fleet.world.set_round_trip(&[1], &[2], 200);
        let nodes = [Box::pin(fleet.world.start((1, 0))).await, other];
        until_one_cluster(&nodes).await;
        let expected = Reply::Integer(has_copy.into());
        assert_eq!(exec(&nodes[0], "EXISTS swept:unstored").await, expected, "{tenths}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn every_node_waits_for_a_slow_store_and_none_for_one_that_is_down() {
    let fleet = setup(&[(1, 0), (1, 1), (1, 2), (1, 3)]).await;
    let reads = |node: &Node| node.consensus().store_status().unwrap().reads;
    for (number, node) in fleet.nodes.iter().enumerate() {
        let claim = room_claim(node, &number.to_string()).await;
        fleet.memory.set_fault(Some(Fault::Slow(Duration::from_secs(6))));
        claim.save("slow".into()).await.unwrap();
        assert!(matches!(node.durable().await, Err(DurableError::NotStored(_))));
        let before = reads(node);
        assert_eq!(node.await_slow_upload().await, Ok(()), "{number}");
        assert_eq!(fleet.stored(&number.to_string()).await, Some("slow".into()));
        assert!(node.has_copy() || reads(node) == before, "the light node has read the store");

        fleet.memory.set_fault(Some(Fault::Down));
        claim.save("down".into()).await.unwrap();
        let outcome = tokio::time::timeout(Duration::from_secs(30), node.await_slow_upload()).await;
        assert!(matches!(outcome, Ok(Err(DurableError::NotStored(_)))), "{number}: {outcome:?}");
        wait_until("the report", || has_problem(node, "the simulated store is down")).await;
        fleet.memory.set_fault(None);
        wait_until("its end", || !has_problem(node, "the simulated store is down")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_upload_leads_to_no_further_refusal_of_a_store_that_limits_rewrites() {
    let fleet = setup(&[(1, 0)]).await;
    fleet.memory.limit_rewrites(Duration::from_secs(1));
    let claim = room_claim(&fleet.nodes[0], "room").await;
    let mut refusals = Vec::new();
    for number in 0..40 {
        let millis = if number % 10 == 4 { 900 } else { 30 };
        fleet.memory.set_fault(Some(Fault::Slow(Duration::from_millis(millis))));
        claim.save_durable(number.to_string().into()).await.unwrap();
        refusals.push(fleet.memory.refused_rewrites());
    }
    // The first refusal shows the limit.
    assert_eq!((refusals[3], refusals[39]), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn nodes_with_different_stores_never_form_one_cluster() {
    let mut fleet = setup(&[(1, 0), (2, 0)]).await;
    exec(&fleet.nodes[0], "SET production 1").await;
    let production = fleet.nodes.remove(0);
    fleet.world.kill(&fleet.nodes[0]).await;
    fleet.world.machine = Some(Arc::new(WithStore(Memory::default().handle(), "s3://preview")));

    // Production keeps dialling the address at which the preview starts.
    fleet.world.config.node.seeds.clear();
    let preview = Box::pin(fleet.world.start((2, 0))).await;
    wait_until("both serve", || is_ready(&preview) && is_ready(&production)).await;
    assert_eq!(exec(&preview, "EXISTS production").await, Reply::Integer(0));
    assert_eq!(exec(&production, "EXISTS production").await, Reply::Integer(1));

    // A node whose seed has another store says so, and begins no empty cluster.
    fleet.world.machine = Some(Arc::new(WithStore(Memory::default().handle(), "s3://typo")));
    fleet.world.config.node.seeds = [1, 3].map(|it| address((it, 0)).to_string()).into();
    let mistaken = Box::pin(fleet.world.start((3, 0))).await;
    wait_until("the report", || has_problem(&mistaken, "has the store s3://typo/, and")).await;
    assert_holds("it waits", 30, || !is_ready(&mistaken)).await;
    assert_eq!(formations(&[production, preview]).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_light_newcomer_whose_key_is_refused_is_not_ready() {
    let mut fleet = setup(&[(1, 0), (2, 0), (3, 0)]).await;
    let own = fleet.memory.handle();
    own.set_fault(Some(Fault::Refused));
    fleet.world.machine = Some(Arc::new(WithStore(Arc::clone(&own), ADDRESS)));
    fleet.world.copy = CopyMode::Count(3);
    let newcomer = Box::pin(fleet.world.start((1, 1))).await;
    wait_until("the report", || has_problem(&newcomer, "so it is not ready")).await;
    assert!(!newcomer.has_copy());
    assert_holds("it waits", 20, || !is_ready(&newcomer)).await;
    own.set_fault(None);
    wait_until("it is ready", || is_ready(&newcomer)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_serve_an_old_copy_beside_a_seed_with_another_store() {
    let mut fleet = setup(&[(1, 0)]).await;
    let copy = Memory::default().handle();
    copy.set_image(fleet.memory.image());
    fleet.world.machine = Some(Arc::new(WithStore(copy, "s3://copy")));
    let newcomer = Box::pin(fleet.world.start((2, 0))).await;
    wait_until("the report", || has_problem(&newcomer, "has the store s3://copy/, and")).await;
    assert_holds("it waits", 40, || !is_ready(&newcomer)).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_that_was_never_used_does_not_keep_out_the_correct_one() {
    let mut world = World::new(&[1]);
    let mut nodes = world.fleet(&[1]).await;
    let missing = Memory::default().handle();
    missing.set_fault(Some(Fault::Down));
    for (machine, store) in
        [(2, WithStore(missing, "s3://typo")), (3, WithStore(Memory::default().handle(), ADDRESS))]
    {
        world.machine = Some(Arc::new(store));
        nodes.push(Box::pin(world.start((machine, 0))).await);
        until_one_cluster(&nodes).await;
    }
    wait_until("all vote", || nodes[0].status().voters.len() == 3).await;
    world.kill(&nodes[0]).await;
    assert_eq!(exec(&nodes[2], "INCR count").await, Reply::Integer(1));
}

#[tokio::test(start_paused = true)]
async fn a_light_node_with_a_mistyped_store_stays_until_it_is_replaced() {
    let mut world = World::new(&[1]);
    let mut nodes = world.fleet(&[1]).await;
    let store = Memory::default().handle();
    for (machine, copy, setting) in [
        (2, CopyMode::Never, WithStore(Memory::default().handle(), "s3://typo")),
        (3, world.copy, WithStore(Arc::clone(&store), ADDRESS)),
        (4, world.copy, WithStore(Arc::clone(&store), ADDRESS)),
    ] {
        world.copy = copy;
        world.machine = Some(Arc::new(setting));
        nodes.push(Box::pin(world.start((machine, 0))).await);
        until_one_cluster(&nodes).await;
    }
    wait_until("all vote", || nodes[0].status().voters.len() == 3).await;
    world.kill(&nodes[0]).await;
    wait_until("the store is used", || store.image().contains_key("head") && is_ready(&nodes[1]))
        .await;
    for count in 1..=30 {
        assert_eq!(exec(&nodes[1], "INCR count").await, Reply::Integer(count));
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_a_slow_store_outlasts_an_election() {
    for survivor in 1..3 {
        let fleet = setup(&[(1, 0), (1, 1), (1, 2)]).await;
        let is_leader = |node: &Node| node.status().raft.role == Role::Leader;
        let leader = fleet.nodes.iter().position(is_leader).unwrap();
        let node = &fleet.nodes[(leader + survivor) % 3];
        let claim = room_claim(node, "room").await;
        fleet.memory.set_fault(Some(Fault::Slow(Duration::from_secs(3))));
        claim.save("prize".into()).await.unwrap();
        fleet.world.kill(&fleet.nodes[leader]).await;
        assert_eq!(node.await_slow_upload().await, Ok(()), "{survivor}");
        assert_eq!(fleet.stored("room").await, Some("prize".into()));
    }
}
