//! Tests of clusters that span machines, on an in-memory network under a paused clock: how they
//! form, heal a split brain, survive a lost majority, place their votes, and report network
//! problems.

mod durability;
mod hand_overs;
mod health;
mod merges;
mod votes;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_base::time::{Clock, Timestamp};
use quorate_base::variables::Variables;
use quorate_cluster::CopyMode;
use quorate_data::command::{ClaimCommand, Command, Reply};
use quorate_disk::locks::{MemoryHost, Place};
use quorate_disk::log::SimDisk;
use quorate_net::transport::{Link, MemoryNetwork, Socket};
use tokio::time::{Instant, sleep};

use crate::node::config::LostMajority;
use crate::node::status::{Role, State};
use crate::node::tests::bound::{bulk, until};
use crate::node::tests::{TEST_TIMEOUT, command, config, exec};
use crate::node::{Config, Footing, Machine, Node, Parts};

/// A machine number and a port offset.
type MachinePort = (u8, u16);

fn address((machine, port): MachinePort) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, machine], 7000 + port))
}

struct World {
    network: MemoryNetwork,
    started: Instant,
    machines: Vec<MemoryHost>,
    starts: u8,
    /// The settings of all nodes.
    config: Config,
    copy: CopyMode,
    is_durable: bool,
    has_host_names: bool,
    machine: Option<std::sync::Arc<dyn Machine>>,
}

impl World {
    fn new(seeds: &[u8]) -> Self {
        let network = MemoryNetwork::new(1);
        let config = config(1, seeds, 0);
        let machines = (0..16).map(MemoryHost::booted).collect();
        let started = Instant::now();
        let copy = CopyMode::Always;
        Self {
            network,
            started,
            machines,
            starts: 0,
            config,
            copy,
            is_durable: false,
            has_host_names: true,
            machine: None,
        }
    }

    async fn start(&mut self, location: MachinePort) -> Node {
        let mut config = self.config.clone();
        (config.node.listen, config.node.name) = (address(location), None);
        config.node.host = self.has_host_names.then(|| format!("machine-{}", location.0));
        self.starts += 1;
        let now = Timestamp::from_millis(1_000_000).saturating_add(self.started.elapsed());
        let parts = Parts {
            socket: Socket::Simulated(self.network.socket(address(location))),
            clock: Clock::simulated(now),
            rng_seed: [self.starts; 32],
            locks: Place::Memory(self.machines[usize::from(location.0)].clone()),
            disk: self.is_durable.then(|| std::sync::Arc::new(SimDisk::new()) as _),
            witness: None,
        };
        let footing = Footing { machine: self.machine.clone(), ..Footing::new(self.copy) };
        Box::pin(Node::from_parts(config, parts, footing)).await.unwrap()
    }

    /// Starts one node on each of `machines`, in order. The first does not wait for all seeds.
    async fn fleet(&mut self, machines: &[u8]) -> Vec<Node> {
        let mut nodes = Vec::new();
        for machine in machines {
            let wait = nodes.is_empty().then(|| ("QUORATE_BOOTSTRAP_WAIT".into(), "5s".into()));
            let variables = Variables::new(Vec::from_iter(wait));
            nodes.push(variables.scope(Box::pin(self.start((*machine, 0)))).await);
            until_one_cluster(&nodes).await;
        }
        wait_until("the votes are given", || nodes[0].status().voters.len() >= nodes.len().min(3))
            .await;
        nodes
    }

    fn cut(&self, one: &[u8], other: &[u8]) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| ((*a, 0), (*b, 0)))) {
            self.network.cut(address(a), address(b));
            self.network.cut(address(b), address(a));
        }
    }

    fn set_round_trip(&self, one: &[u8], other: &[u8], millis: u64) {
        let link = Link { delay: Duration::from_millis(millis / 2), ..Link::default() };
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| ((*a, 0), (*b, 0)))) {
            self.network.set_link(address(a), address(b), link);
            self.network.set_link(address(b), address(a), link);
        }
    }

    async fn kill(&self, node: &Node) {
        self.network.remove(node.address());
        self.machines.iter().for_each(|machine| machine.kill(node.id()));
        node.0.handles.membership.stop();
        node.consensus().stop().await;
    }
}

async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "not in time: {what}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Asserts that `condition` holds for `seconds` of simulated time.
async fn assert_holds(what: &str, seconds: u64, mut condition: impl FnMut() -> bool) {
    for _ in 0..seconds * 10 {
        assert!(condition(), "not for {seconds} s: {what}");
        sleep(Duration::from_millis(100)).await;
    }
}

fn formations(nodes: &[Node]) -> BTreeSet<String> {
    nodes.iter().filter_map(|node| node.status().cluster.formation).collect()
}

fn is_ready(node: &Node) -> bool {
    node.status().node.state == State::Ready
}

async fn until_one_cluster(nodes: &[Node]) {
    wait_until("one cluster", || nodes.iter().all(is_ready) && formations(nodes).len() == 1).await;
}

fn has_problem(node: &Node, text: &str) -> bool {
    node.status().problems.iter().any(|problem| problem.contains(text))
}

#[tokio::test(start_paused = true)]
async fn concurrent_starts_bootstrap_one_cluster_with_or_without_bootstrap_expect() {
    for expect in [0, 3] {
        let mut world = World::new(&[1, 2, 3, 4, 5, 6]);
        world.config.cluster.bootstrap_expect = expect;
        // The nodes of each half discover each other first.
        world.set_round_trip(&[1, 2, 3], &[4, 5, 6], 200);
        let mut nodes = Vec::new();
        let mut seen = BTreeSet::new();
        for machine in 1..=6 {
            nodes.push(world.start((machine, 0)).await);
        }
        wait_until("all are ready", || {
            seen.extend(formations(&nodes));
            nodes.iter().all(is_ready)
        })
        .await;
        assert_eq!(seen.len(), 1);
        for node in &nodes {
            world.kill(node).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_without_seeds_waits_to_be_dialled() {
    let mut world = World::new(&[]);
    world.config.cluster.bootstrap_expect = 1;
    let first = world.fleet(&[1]).await.remove(0);
    world.config.node.seeds = vec![address((1, 0)).to_string()];
    let others = world.fleet(&[2, 3]).await;
    first.leave().await;
    world.network.remove(first.address());
    world.config.node.seeds.clear();
    assert_holds("the others serve", 5, || others.iter().any(is_ready)).await;
    let restarted = world.start((1, 0)).await;
    wait_until("it is in a cluster", || restarted.status().cluster.formation.is_some()).await;
    assert_eq!(formations(&[restarted]), formations(&others));
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_bootstrap_with_unreachable_seeds_or_join_only() {
    let mut world = World::new(&[1, 2]);
    let outsider = world.start((3, 0)).await;
    wait_until("the seeds are named", || {
        has_problem(&outsider, "seed 10.0.0.2:7000 does not answer")
    })
    .await;
    assert!(outsider.status().node.reason.unwrap().contains("founds no cluster"));
    world.kill(&outsider).await;
    world.config.cluster.join_only = true;
    let joiner = [world.start((1, 0)).await];
    assert_holds("no cluster", 20, || formations(&joiner).is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn the_younger_of_two_clusters_yields_with_its_keys_and_its_bound_state() {
    let mut world = World::new(&[1, 3]);
    world.cut(&[1, 2], &[3, 4, 5]);
    let old = world.fleet(&[1, 2]).await;
    let young = world.fleet(&[3, 4, 5]).await;
    let original = formations(&old);
    for (node, side) in [(&old[1], "old"), (&young[1], "young")] {
        exec(node, &format!("SET both {side}")).await;
        exec(node, &format!("SET {side} 1 EX 1000")).await;
        node.bound().command(command(&format!("HSET rooms {side} 1"))).await.unwrap();
        node.bound().command(command("INCR players")).await.unwrap();
    }
    world.network.heal();
    let all = [old, young].concat();
    until_one_cluster(&all).await;
    assert_eq!(formations(&all), original);
    until(&all[0], "EXISTS old young", &Reply::Integer(2)).await;
    until(&all[4], "HLEN rooms", &Reply::Integer(2)).await;
    assert_eq!(exec(&all[2], "GET players").await, bulk("2"));
    assert_eq!(exec(&all[3], "GET both").await, bulk("old"));
    assert!(matches!(exec(&all[0], "TTL young").await, Reply::Integer(900..=1000)));
    wait_until("the conflict is named", || {
        all.iter().any(|it| has_problem(it, "1 conflict, such as 'both'"))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_yields_keeps_its_saves_and_epochs_still_grow() {
    let mut world = World::new(&[1, 3]);
    world.cut(&[1, 2], &[3, 4, 5]);
    let old = world.fleet(&[1, 2]).await;
    let young = world.fleet(&[3, 4, 5]).await;
    // Simulate a clock that is a century ahead.
    let above = 1 << 52;
    young[0].command(Command::Claim(ClaimCommand::RaiseEpochs { above })).await.unwrap();
    let lost = young[0].claim(b"n").await.unwrap().unwrap();
    lost.save("state".into()).await.unwrap();
    world.kill(&young[0]).await;
    world.network.heal();
    let all = [&old, &young[1..]].concat();
    until_one_cluster(&all).await;
    let saved = || old[0].consensus().with_claims(|claims, _| claims.saved(b"n"));
    wait_until("the save is carried over", || saved().is_some()).await;
    let next = old[0].claim(b"n").await.unwrap().unwrap();
    assert!(next.epoch() > lost.epoch() && next.saved() == Some(&"state".into()));
}

#[tokio::test(start_paused = true)]
async fn established_clusters_with_data_folders_stay_apart_and_say_so() {
    let mut world = World::new(&[1, 2]);
    world.is_durable = true;
    world.cut(&[1], &[2]);
    let all = [world.fleet(&[1]).await, world.fleet(&[2]).await].concat();
    all.iter().for_each(|node| node.consensus().establish());
    world.network.heal();
    wait_until("both report it", || all.iter().all(|node| has_problem(node, "Neither yields")))
        .await;
    assert_eq!(formations(&all).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_isolated_voter_continues_if_configured_and_rejoins_the_majority() {
    let mut world = World::new(&[1, 2, 3]);
    world.config.cluster.lost_majority = LostMajority::Continue;
    let nodes = world.fleet(&[1, 2, 3]).await;
    let original = formations(&nodes);
    exec(&nodes[0], "MSET done 1 changed 1").await;
    nodes[0].bound().command(command("SET room mine")).await.unwrap();
    world.cut(&[1], &[2, 3]);
    wait_until("both sides serve", || formations(&nodes).len() == 2 && nodes.iter().all(is_ready))
        .await;
    exec(&nodes[0], "SET alone 1").await;
    exec(&nodes[1], "DEL done").await;
    exec(&nodes[1], "SET changed 2").await;
    world.network.heal();
    until_one_cluster(&nodes).await;
    assert_eq!(formations(&nodes), original);
    until(&nodes[2], "EXISTS alone room", &Reply::Integer(2)).await;
    assert_eq!(
        exec(&nodes[0], "MGET done changed").await,
        Reply::Array(vec![Reply::Nil, bulk("2")])
    );
    wait_until("it votes again", || nodes[1].status().voters.len() == 3).await;
    assert!(nodes.iter().all(|node| node.status().problems.is_empty()));
}

#[tokio::test(start_paused = true)]
async fn any_survivor_of_a_large_fleet_continues_with_the_state_if_configured() {
    let mut world = World::new(&[1, 2, 3]);
    world.config.cluster.lost_majority = LostMajority::Continue;
    world.copy = CopyMode::Count(3);
    let mut nodes = world.fleet(&[1, 2, 3, 4]).await;
    world.copy = CopyMode::Never;
    nodes.push(world.start((5, 0)).await);
    until_one_cluster(&nodes).await;
    exec(&nodes[3], "SET kept 1").await;
    let survivors = nodes.split_off(3);
    let original = formations(&survivors);
    for node in &nodes {
        world.kill(node).await;
    }
    wait_until("both continue", || formations(&survivors).is_disjoint(&original)).await;
    until_one_cluster(&survivors).await;
    assert_eq!(exec(&survivors[1], "GET kept").await, bulk("1"));
    assert!(!survivors[1].has_copy());
}

#[tokio::test(start_paused = true)]
async fn a_new_light_node_names_the_node_that_makes_it_wait() {
    let mut world = World::new(&[1, 2, 3]);
    let nodes = world.fleet(&[1, 2, 3]).await;
    world.kill(&nodes[0]).await;
    world.kill(&nodes[1]).await;
    world.copy = CopyMode::Never;
    let light = world.start((4, 0)).await;
    let names_survivor = |it: &String| it.contains("10.0.0.3:") && it.contains("quorate recover");
    let is_reported = || light.status().problems.iter().any(names_survivor);
    wait_until("the survivor is named", is_reported).await;
    nodes[2].recover().await.unwrap();
    wait_until("it has joined", || light.status().node.state == State::Ready).await;
    wait_until("the report has ended", || !is_reported()).await;
}

#[tokio::test(start_paused = true)]
async fn survivors_wait_until_returning_machines_prove_the_deaths() {
    let mut world = World::new(&[1, 2, 3]);
    let nodes = world.fleet(&[1, 2, 3]).await;
    exec(&nodes[2], "SET kept 1").await;
    world.kill(&nodes[0]).await;
    world.kill(&nodes[1]).await;
    let suggests_recover =
        || nodes[2].status().node.reason.is_some_and(|it| it.contains("quorate recover"));
    wait_until("the remedy is named", suggests_recover).await;
    // Machine 1 still has the dead process's lock file. Machine 2 reboots and has none.
    let restarted = world.start((1, 1)).await;
    assert_holds("one proof is not enough", 15, suggests_recover).await;
    world.machines[2] = MemoryHost::booted(99);
    let rebooted = world.start((2, 1)).await;
    until_one_cluster(&[nodes[2].clone(), restarted, rebooted.clone()]).await;
    assert_eq!(exec(&rebooted, "GET kept").await, bulk("1"));
}

#[tokio::test(start_paused = true)]
async fn votes_move_to_nodes_with_data_folders_and_stay_there() {
    let mut world = World::new(&[1]);
    let mut nodes = world.fleet(&[1, 2, 3]).await;
    world.is_durable = true;
    let durable = [world.start((4, 0)).await, world.start((5, 0)).await];
    let has_right_voters = || {
        let voters = durable[0].status().voters;
        !voters.is_empty() && voters.iter().all(|id| durable.iter().any(|it| it.id() == *id))
    };
    wait_until("the votes move", has_right_voters).await;
    world.is_durable = false;
    nodes.push(world.start((6, 0)).await);
    assert_holds("they stay", 20, has_right_voters).await;
    assert!(nodes.iter().all(is_ready) && !has_problem(&durable[0], "no data folder"));
}

#[tokio::test(start_paused = true)]
async fn voters_far_apart_keep_their_leader() {
    let mut world = World::new(&[1, 2, 3]);
    world.set_round_trip(&[1, 2], &[2, 3], 200);
    let nodes = world.fleet(&[1, 2, 3]).await;
    let mut since = (0, Instant::now());
    wait_until("a term lasts for 30 s", || {
        let term = nodes[0].status().raft.term;
        if term != since.0 || !nodes.iter().all(is_ready) {
            since = (term, Instant::now());
        }
        since.1.elapsed() > Duration::from_secs(30)
    })
    .await;
    assert_eq!(exec(&nodes[2], "INCR n").await, Reply::Integer(1));
}

#[tokio::test(start_paused = true)]
async fn votes_move_to_the_main_region_and_never_to_a_node_that_must_not_vote() {
    let mut world = World::new(&[1]);
    world.set_round_trip(&[1], &[2, 3, 4, 5], 80);
    let far = world.fleet(&[1]).await;
    world.config.node.vote = false;
    let non_voter = world.start((2, 0)).await;
    world.config.node.vote = true;
    let near = world.fleet(&[3, 4, 5]).await;
    let expected: BTreeSet<_> = near.iter().map(Node::id).collect();
    wait_until("the near nodes vote", || {
        assert_eq!(non_voter.status().raft.role, Role::Observer);
        far[0].status().voters.into_iter().collect::<BTreeSet<_>>() == expected
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn five_machines_get_five_voters_and_a_blocked_link_is_reported() {
    let mut world = World::new(&[1]);
    let nodes = world.fleet(&[1, 2, 3, 4, 5]).await;
    wait_until("five vote", || nodes[0].status().voters.len() == 5).await;
    world.cut(&[4], &[5]);
    wait_until("the link is named", || {
        has_problem(&nodes[3], "at 10.0.0.5:7000, which reaches the leader")
    })
    .await;
    world.network.heal();
    wait_until("it is forgotten", || nodes[3].status().problems.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_wrong_advertised_address_is_reported_on_both_sides() {
    let mut world = World::new(&[1]);
    let seed = world.fleet(&[1]).await.remove(0);
    world.config.node.advertise = Some(address((9, 0)));
    let misconfigured = world.start((2, 0)).await;
    wait_until("the node names it", || {
        has_problem(&misconfigured, "does not reach this node at 10.0.0.9:7000")
    })
    .await;
    wait_until("the seed names it", || has_problem(&seed, "advertised address 10.0.0.9:7000"))
        .await;
    assert!(formations(&[misconfigured]).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_leader_and_one_voter_of_five_continue_if_configured() {
    let mut world = World::new(&[1]);
    world.config.cluster.lost_majority = LostMajority::Continue;
    let mut nodes = world.fleet(&[1, 2, 3, 4, 5]).await;
    wait_until("five vote", || nodes.iter().all(|node| node.status().voters.len() == 5)).await;
    // The surviving follower has the lowest id, so it runs the recovery.
    nodes.sort_by_key(|node| (node.status().raft.role != Role::Leader, node.id()));
    let before = formations(&nodes);
    for node in nodes.split_off(2) {
        world.kill(&node).await;
    }
    wait_until("they go on", || formations(&nodes).is_disjoint(&before)).await;
    until_one_cluster(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_newcomer_does_not_bootstrap_when_the_only_seed_returns() {
    let mut world = World::new(&[1]);
    let mut nodes = world.fleet(&[1, 2, 3]).await;
    let seed = nodes.remove(0);
    seed.leave().await;
    world.kill(&seed).await;
    let original = formations(&nodes);
    for machine in 4..8 {
        nodes.push(world.start((machine, 0)).await);
    }
    assert_holds("the newcomers wait", 8, || formations(&nodes[2..]).is_empty()).await;
    world.set_round_trip(&[1], &[2, 3], 200);
    nodes.push(world.start((1, 0)).await);
    wait_until("all are in the cluster", || {
        assert_eq!(formations(&nodes), original);
        nodes.iter().all(is_ready)
    })
    .await;
}
