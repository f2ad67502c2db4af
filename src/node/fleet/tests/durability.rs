//! Tests of waiting until writes are durable. The reference is what a start from the store would load.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};

use super::*;
use crate::base::variables::Variables;
use crate::cluster::{Remote, Service, StoreAccess, StoreOptions};
use crate::disk::object_store::{Bucket, Fault, Location, Memory};
use crate::node::{ClaimError, DurableError, Hosting};

const ADDRESS: &str = "s3://simulated";

#[derive(Debug)]
struct WithStore(Arc<Memory>);

impl Machine for WithStore {
    fn attach(&self, _: &Node) {}

    fn neighbours(&self) -> Vec<SocketAddr> {
        Vec::new()
    }

    fn keep_state(&self) -> Duration {
        Duration::ZERO
    }

    fn waited(&self) -> Duration {
        Duration::ZERO
    }

    fn hosting(&self) -> Hosting {
        Hosting::default()
    }

    fn store(&self) -> (Option<Location>, Option<Bucket>) {
        (Some(ADDRESS.parse().unwrap()), Some(Bucket::new(self.0.clone())))
    }

    fn store_options(&self) -> StoreOptions {
        StoreOptions::default()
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
    world.machine = Some(Arc::new(WithStore(Arc::clone(&memory))));
    let mut nodes = Vec::new();
    for location in locations {
        world.copy = if nodes.len() < 3 { CopyMode::Always } else { CopyMode::Never };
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

impl Setup {
    async fn stored(&self, name: &str) -> Option<Bytes> {
        Box::pin(self.remote.load_newest()).await.claims().saved(name.as_bytes())
    }

    async fn save_and_check(&self, node: &Node, name: String) {
        let claim = node.claim(name.as_bytes()).await.unwrap().unwrap();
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
async fn a_wait_outlasts_the_leader() {
    let fleet = setup(&[(1, 0), (1, 1), (1, 2)]).await;
    let leader = fleet.nodes.iter().position(|it| it.status().raft.role == Role::Leader).unwrap();
    let node = &fleet.nodes[(leader + 1) % 3];
    let claim = node.claim(b"room").await.unwrap().unwrap();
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
    wait_until("the votes are spread", || !fleet.nodes.iter().any(Node::needs_upload)).await;
    fleet.memory.set_fault(Some(Fault::Down));
    for node in &fleet.nodes {
        exec(node, "INCR gold").await;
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
    let claim = node.claim(b"room").await.unwrap().unwrap();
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
    let claim = fleet.nodes[0].claim(b"room").await.unwrap().unwrap();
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
async fn a_successor_in_the_holders_place_loses_nothing_that_another_node_has() {
    // The store fails, a second node arrives, and the holder is restarted in its place.
    for tenths in [0, 5, 20, 45, 80] {
        let mut fleet = setup(&[(1, 0)]).await;
        let holder = fleet.nodes.remove(0);
        while fleet.remote.read_head().await.unwrap().mark.is_none() {
            exec(&holder, "INCR stored").await;
            sleep(Duration::from_millis(100)).await;
        }
        fleet.memory.set_fault(Some(Fault::Down));
        exec(&holder, "SET unstored 1").await;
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
        assert_eq!(exec(&nodes[0], "EXISTS unstored").await, expected, "{tenths}");
    }
}
