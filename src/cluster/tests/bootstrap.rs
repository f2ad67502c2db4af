//! Tests of a bootstrap in which the nodes' promises to join the new cluster are lost, or are
//! requested or withdrawn late.
//!
//! Every wait has a deadline.

use openraft::raft::VoteRequest;
use quorate_disk::log::{SimDisk, Survival as PowerCut};
use quorate_raft::replica::raft::Vote;
use quorate_raft::replica::wire::Call;

use super::*;
use crate::recovery::machine::change::Change;
use crate::recovery::machine::destination::Destination;

const EXPECT_THREE: Option<Expect> = Some(Expect { nodes: 3, voters: 3 });

async fn durable_node(network: &MemoryNetwork, number: u8, disk: &SimDisk) -> TestNode {
    let id = NodeId::from_random(u64::from(number));
    let store = Store::open(Arc::new(disk.clone()), id).unwrap();
    node_with_store(network, number, Config::default(), &Place::Nowhere, store).await
}

async fn step(founder: &TestNode, others: &[TestNode]) {
    let others: Vec<_> = others.iter().map(|other| other.candidate.clone()).collect();
    founder.consensus.step_towards_cluster(&others, EXPECT_THREE).await;
}

/// Lets the founder write its first entry, and isolates it before any voter receives it.
async fn stall(network: &MemoryNetwork, founder: &TestNode, others: &[TestNode]) {
    for other in others {
        let link = Link { delay: Duration::from_millis(20), ..Link::default() };
        network.set_link(address(1), other.candidate.placement.address, link);
    }
    step(founder, others).await;
    network.isolate(address(1));
    assert!(founder.consensus.shared.replica.has_entries());
}

async fn finish(network: &MemoryNetwork, founder: &TestNode, others: &[TestNode]) {
    assert!(others.iter().all(|it| !it.consensus.shared.replica.links.formation().is_some()));
    network.heal();
    let deadline = Instant::now() + TEST_TIMEOUT;
    while founder.consensus.formation().is_none() {
        assert!(Instant::now() < deadline, "the cluster has not formed");
        step(founder, others).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    write(founder, "f", "v").await.unwrap();
    for other in others {
        assert_eq!(
            other.consensus.shared.replica.links.formation(),
            founder.consensus.formation().unwrap()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn voters_that_restart_before_their_first_vote_are_asked_again() {
    let network = MemoryNetwork::new(1);
    let disks = [SimDisk::new(), SimDisk::new()];
    let founder = durable_node(&network, 1, &SimDisk::new()).await;
    let killed =
        [durable_node(&network, 2, &disks[0]).await, durable_node(&network, 3, &disks[1]).await];
    stall(&network, &founder, &killed).await;
    for number in [2, 3] {
        network.remove(address(number));
    }
    let disks = disks.map(|disk| disk.power_cut(PowerCut::Everything));
    let others =
        [durable_node(&network, 4, &disks[0]).await, durable_node(&network, 5, &disks[1]).await];
    let addresses = others.iter().map(|it| (it.candidate.node, it.candidate.placement.address));
    founder.consensus.set_addresses(addresses.collect());
    finish(&network, &founder, &others).await;
}

#[tokio::test(start_paused = true)]
async fn voters_that_gave_up_their_promise_are_asked_again_once_all_are_free() {
    let network = MemoryNetwork::new(1);
    let founder = node(&network, 1).await;
    let others = [node(&network, 2).await, node(&network, 3).await];
    stall(&network, &founder, &others).await;
    for shared in others.iter().map(|other| &other.consensus.shared) {
        shared.bootstrap_promise.withdraw(&shared.replica, shared.replica.links.formation());
    }
    // The last voter takes part in another bootstrap.
    let last = &others[1].consensus.shared;
    let rival = FormationId::first(7);
    let settings = *last.replica.state.settings.borrow();
    last.bootstrap_promise.promise(&last.replica, NodeId::from_random(77), rival, settings);
    network.heal();
    until("the promise to expire", || {
        founder.consensus.shared.bootstrap_promise.holder().is_none()
    })
    .await;
    step(&founder, &others[..1]).await;
    step(&founder, &others).await;
    assert!(!others[0].consensus.shared.replica.links.formation().is_some());
    last.bootstrap_promise.withdraw(&last.replica, rival);
    // All voters are free, but a fourth node is expected.
    let candidates = others.each_ref().map(|other| other.candidate.clone());
    founder.consensus.step_towards_cluster(&candidates, Some(Expect { nodes: 4, voters: 3 })).await;
    finish(&network, &founder, &others).await;
}

/// Returns `true` if `other` gives its promise to `founder`.
async fn gets_promise(founder: &TestNode, other: &TestNode, formation: FormationId) -> bool {
    let replica = &founder.consensus.shared.replica;
    let settings = Box::new(*replica.state.settings.borrow());
    let call = Call::Bootstrap { initiator: replica.node, formation, settings };
    let peer = replica.links.peer(other.candidate.node, &other.candidate.placement);
    matches!(replica.links.call_unformed(&peer, &call, TEST_TIMEOUT).await.unwrap(), Answer::Done)
}

async fn single_node(network: &MemoryNetwork, number: u8, value: &str) -> TestNode {
    let node = node(network, number).await;
    node.consensus.form_alone().await.unwrap();
    write(&node, "f", value).await.unwrap();
    node
}

async fn join(node: &TestNode, member: &TestNode) {
    let known = Candidate { formation: member.consensus.formation(), ..member.candidate.clone() };
    node.consensus.step_towards_cluster(&[known], None).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_request_for_a_promise_does_not_reset_a_member() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await];
    form(&nodes).await;
    let links = &nodes[0].consensus.shared.replica.links;
    let entered = links.watch_history();
    assert!(gets_promise(&nodes[1], &nodes[0], links.formation()).await);
    assert!(!entered.has_changed().unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_late_request_for_a_promise_does_not_bring_a_node_back() {
    let network = MemoryNetwork::new(1);
    let founder = node(&network, 1).await;
    let voter = node(&network, 2).await;
    let left = FormationId::first(7);
    assert!(gets_promise(&founder, &voter, left).await);
    let follow = Change::Follow(Destination::new(left.next(1), &[]));
    voter.consensus.shared.driver.change(follow).await.unwrap();
    assert!(!gets_promise(&founder, &voter, left).await);
    assert_eq!(voter.consensus.shared.replica.links.formation(), left.next(1));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_getting_a_state_enters_no_other_cluster_until_its_source_is_gone() {
    let network = MemoryNetwork::new(1);
    let source = single_node(&network, 1, &"v".repeat(50_000)).await;
    let late = node(&network, 2).await;
    let rival = single_node(&network, 3, "other").await;
    let slow = Link { rate: std::num::NonZeroU32::new(30_000), ..Link::default() };
    network.set_link(address(1), address(2), slow);
    join(&late, &source).await;
    let shared = &late.consensus.shared;
    until("the first frame", || shared.observers.upstream.vote().is_some()).await;
    assert!(!gets_promise(&rival, &late, FormationId::first(7)).await);
    join(&late, &rival).await;
    assert_eq!(Some(shared.replica.links.formation()), source.consensus.formation());
    assert!(!shared.replica.has_entries());

    network.isolate(address(1));
    until("the end of the stream", || shared.replica.lock_if_empty().is_some()).await;
    join(&late, &rival).await;
    until("a session", || late.consensus.session().is_some()).await;
    assert_eq!(read(&late, "f").await, bulk("other"));
}

#[tokio::test(start_paused = true)]
async fn a_withdrawn_promise_does_not_take_a_node_out_of_the_cluster_that_it_has_joined() {
    let network = MemoryNetwork::new(1);
    let member = single_node(&network, 1, "v").await;
    let late = node(&network, 2).await;
    let founder = node(&network, 3).await;
    assert!(gets_promise(&founder, &late, FormationId::first(7)).await);
    join(&late, &member).await;
    let shared = &late.consensus.shared;
    shared.bootstrap_promise.withdraw(&shared.replica, FormationId::first(7));
    assert_eq!(Some(shared.replica.links.formation()), member.consensus.formation());
    assert_eq!(shared.bootstrap_promise.holder(), None);
}

#[tokio::test(start_paused = true)]
async fn a_promise_to_a_founder_that_loads_for_long_is_reported_to_its_rival() {
    use crate::recovery::{answers, probe};
    let network = MemoryNetwork::new(1);
    let holder = node(&network, 1).await;
    let from = FormationId::first(7);
    let shared = &holder.consensus.shared;
    let founder = |number| (NodeId::from_random(number), shared.replica.placement.clone());
    answers::resume(shared, founder(2), from, from.next(2)).await;
    tokio::time::advance(Duration::from_secs(3600)).await;
    let answer = answers::resume(shared, founder(3), from, from.next(3)).await;
    let records = probe::parse_report(answer).unwrap().records;
    assert!(records.iter().any(|it| it.position.holders == [founder(2)]), "{records:?}");
}

#[tokio::test(start_paused = true)]
async fn nodes_that_voted_for_a_founder_that_is_gone_form_a_cluster() {
    let network = MemoryNetwork::new(1);
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let node = durable_node(&network, number, &SimDisk::new()).await;
        let request = VoteRequest::new(Vote::new(3, NodeId::from_random(77)), None);
        assert!(node.consensus.shared.replica.raft().vote(request).await.unwrap().vote_granted);
        nodes.push(node);
    }
    finish(&network, &nodes[0], &nodes[1..]).await;
    assert!(nodes[0].consensus.shared.replica.log.vote().unwrap().leader_id.term > 3);
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_that_stops_before_its_level_has_risen_does_not_wait_a_day() {
    let network = MemoryNetwork::new(1);
    let disks = [SimDisk::new(), SimDisk::new(), SimDisk::new()];
    let start_all = async |network: &MemoryNetwork, disks: &[SimDisk]| {
        let mut nodes = Vec::new();
        for (number, disk) in (1..).zip(disks) {
            nodes.push(durable_node(network, number, disk).await);
        }
        nodes
    };
    let nodes = start_all(&network, &disks).await;
    step(&nodes[0], &nodes[1..]).await;
    network.isolate(address(3));
    until("a session", || nodes[0].consensus.session().is_some()).await;
    write(&nodes[0], "f", "v").await.unwrap();
    assert_eq!(nodes[0].consensus.level(), Level::MINIMUM);

    let disks = disks.map(|disk| disk.power_cut(PowerCut::Everything));
    let network = MemoryNetwork::new(2);
    let nodes = start_all(&network, &disks).await;
    let has_risen = || nodes.iter().all(|it| it.consensus.level() == Level::NEWEST);
    recovery::gossip_until("the level", &Vec::from_iter(&nodes), has_risen).await;
}
