//! Tests of `requests/read_index.rs` in groups whose leaders are cut off or replaced.
//!
//! Only the current leader may return a read index.

use quorate_data::keyspace::Keyspace;
use quorate_raft::replica::raft::Vote;
use quorate_raft::replica::wire::Answer;
use quorate_raft::requests::read_index;

use super::*;
use crate::recovery::shared::Recovery;

async fn group(network: &MemoryNetwork, size: u8) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for number in 1..=size {
        nodes.push(node(network, number).await);
    }
    form(&nodes).await;
    let voters = usize::from(size.min(5));
    until("voters", || nodes.iter().all(|node| shared(node).replica.voters().len() == voters))
        .await;
    nodes
}

fn shared(node: &TestNode) -> &Recovery {
    &node.consensus.shared
}

fn leader_and_followers(nodes: &[TestNode]) -> (&TestNode, Vec<&TestNode>) {
    let leads = |node: &&TestNode| node.consensus.status().role == Role::Leader;
    let (leaders, others): (Vec<_>, Vec<_>) = nodes.iter().partition(leads);
    (leaders[0], others)
}

async fn index(leader: &TestNode, reader: &TestNode, vote: Option<Vote>) -> Option<u64> {
    shared(leader).requests.index_by_pair(shared(reader).replica.node, vote).await
}

#[tokio::test(start_paused = true)]
async fn the_leader_and_one_voter_of_three_confirm_a_read() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network, 3).await;
    let (leader, others) = leader_and_followers(&nodes);
    write(others[0], "f", "1").await.unwrap();
    let reader = others[1];
    let vote = shared(reader).requests.given_vote();
    let confirmed_index = index(leader, reader, vote).await.unwrap();
    assert!(confirmed_index >= shared(others[0]).replica.state.applied_index());
    assert_eq!(read(reader, "f").await, bulk("1"));
    assert_eq!(index(leader, reader, None).await, None, "it has no vote, or does not say");
    let non_member = NodeId::from_random(9);
    assert_eq!(shared(leader).requests.index_by_pair(non_member, vote).await, None);
    assert_eq!(index(reader, leader, vote).await, None, "the one that is asked does not lead");
    let later = Vote::new_committed(vote.unwrap().leader_id.term + 1, shared(leader).replica.node);
    assert_eq!(index(leader, reader, Some(later)).await, None, "it leads in another term");
}

#[tokio::test(start_paused = true)]
async fn two_of_five_are_no_majority() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network, 5).await;
    let (leader, others) = leader_and_followers(&nodes);
    write(leader, "f", "1").await.unwrap();
    for reader in others {
        assert_eq!(index(leader, reader, shared(reader).requests.given_vote()).await, None);
        assert_eq!(read(reader, "f").await, bulk("1"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_returns_no_read_index() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network, 3).await;
    let (old, others) = leader_and_followers(&nodes);
    let before = shared(others[0]).requests.given_vote();
    network.isolate(old.candidate.placement.address);
    let leads = |node: &&TestNode| node.consensus.status().role == Role::Leader;
    until("another leader", || others.iter().any(leads)).await;
    write(others[0], "f", "new").await.unwrap();
    for reader in &others {
        let vote = shared(reader).requests.given_vote();
        assert_ne!(vote, before);
        assert_eq!(index(old, reader, vote).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_from_before_an_election_confirm_no_read() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network, 3).await;
    let (old, others) = leader_and_followers(&nodes);
    // Wait for the clock offset, the first entry that a leader proposes on its own.
    let knows_time = |node: &TestNode| shared(node).replica.state.with(Keyspace::offset).is_some();
    until("Unix time", || nodes.iter().all(knows_time)).await;
    let address_of = |node: &TestNode| node.candidate.placement.address;
    let started = Instant::now();
    for (other, millis) in others.iter().zip([1200, 1210]) {
        let late = Link { delay: Duration::from_millis(millis), ..Link::default() };
        network.set_link(address_of(other), address_of(old), late);
    }
    let write_task = tokio::spawn({
        let consensus = old.consensus.clone();
        async move { consensus.submit(vec![hset("f", "old")]).await }
    });
    let last_index = |node: &TestNode| shared(node).replica.log.last_index();
    let before = last_index(others[0]);
    until("the entry", || others.iter().all(|other| last_index(other) > before)).await;
    others.iter().for_each(|other| network.cut(address_of(old), address_of(other)));
    let leads = |node: &&TestNode| node.consensus.status().role == Role::Leader;
    until("another leader", || others.iter().any(leads)).await;
    write(others[0], "f", "new").await.unwrap();
    assert!(
        started.elapsed() < Duration::from_millis(1100),
        "it took too long: {:?}",
        started.elapsed()
    );
    // The first late ack triggers an empty append, and the second arrives while that is in flight.
    tokio::time::sleep_until(started + Duration::from_millis(1100)).await;
    let read_task = tokio::spawn({
        let consensus = old.consensus.clone();
        async move { consensus.confirm_read().await.map(|at| consensus.read(at, &[hget("f")])) }
    });
    until("the entry there", || shared(old).replica.state.applied_index() > before).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    network.reset_links();
    network.heal();
    assert_eq!(read_task.await.unwrap().unwrap(), vec![bulk("new")]);
    write_task.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_read_index_needs_a_majority_of_voters() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network, 5).await;
    let (leader, others) = leader_and_followers(&nodes);
    write(leader, "f", "1").await.unwrap();
    let applied = shared(leader).replica.state.applied_index();
    for (cut_off, other) in others.iter().enumerate() {
        let index = shared(leader).requests.index_by_majority().await;
        // The leader may have added an entry of its own.
        let in_range = index
            .map(|index| (applied..=shared(leader).replica.state.applied_index()).contains(&index));
        assert_eq!(in_range, (cut_off <= 2).then_some(true), "{cut_off} cut off");
        network.isolate(other.candidate.placement.address);
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_promised_to_another_formation_confirms_no_read() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network, 3).await;
    let (leader, others) = leader_and_followers(&nodes);
    assert!(shared(leader).requests.index_by_majority().await.is_some());
    let next = shared(leader).replica.links.formation().next(7);
    for other in others {
        shared(other).replica.yield_promise.set(shared(other).replica.node, next);
        assert_eq!(shared(other).requests.given_vote(), None);
    }
    assert_eq!(shared(leader).requests.index_by_majority().await, None);
}

#[tokio::test(start_paused = true)]
async fn concurrent_read_index_requests_share_rounds() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network, 3).await;
    let (leader, _) = leader_and_followers(&nodes);
    let sent = network.trace().sent;
    let non_member = NodeId::from_random(9);
    let request_index = || read_index::answer(&shared(leader).requests, non_member, None);
    for reply in futures_util::future::join_all((0..1_000).map(|_| request_index())).await {
        assert!(matches!(reply, Answer::ReadIndex { .. }), "{reply:?}");
    }
    let sent = network.trace().sent - sent;
    assert!(sent < 100, "{sent} datagrams for a thousand questions");
}

#[tokio::test(start_paused = true)]
async fn a_round_asks_the_spare_voter_only_if_the_other_is_silent() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network, 3).await;
    let (leader, others) = leader_and_followers(&nodes);
    write(leader, "f", "1").await.unwrap();
    let sent = network.trace().sent;
    for _ in 0..100 {
        shared(leader).requests.index_by_majority().await.unwrap();
    }
    let sent = network.trace().sent - sent;
    assert!(sent < 350, "{sent} datagrams; asking both voters takes 400");
    let last = shared(leader).replica.lease.last_majority();
    let asked = others.iter().find(|it| last.contains(&it.candidate.node)).unwrap();
    network.isolate(asked.candidate.placement.address);
    shared(leader).requests.index_by_majority().await.unwrap();
    assert_ne!(shared(leader).replica.lease.last_majority(), last);
}
