//! Tests that reads under the leader's lease need no round trip, and are never stale after another
//! leader is elected.

use quorate_raft::replica::wire::{Call, VoteRequest};

use super::*;

pub(super) async fn group(network: &MemoryNetwork) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(node(network, number).await);
    }
    form(&nodes).await;
    let voters = |node: &TestNode| node.consensus.shared.replica.voters().len();
    until("voters", || nodes.iter().all(|node| voters(node) == 3)).await;
    nodes
}

pub(super) fn leads(node: &&TestNode) -> bool {
    node.consensus.status().role == Role::Leader
}

pub(super) fn address_of(node: &TestNode) -> SocketAddr {
    node.candidate.placement.address
}

pub(super) async fn acquire_lease(leader: &TestNode) {
    leader.consensus.confirm_read().await.unwrap();
    assert!(leader.consensus.shared.requests.confirm_by_lease().await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_leader_confirms_reads_locally_while_its_lease_holds() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(leads).unwrap();
    acquire_lease(leader).await;
    let sent = network.trace().sent;
    for _ in 0..1_000 {
        leader.consensus.confirm_read().await.unwrap();
    }
    assert!(network.trace().sent - sent < 20, "{} datagrams", network.trace().sent - sent);
    // Continuous reads renew the lease before it expires.
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(1) {
        assert!(
            leader.consensus.shared.requests.confirm_by_lease().await.is_some(),
            "{:?}",
            started.elapsed()
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_lease_of_an_isolated_leader_expires_before_another_is_elected() {
    for seed in quorate_base::tier::seeds(10) {
        let network = MemoryNetwork::new(seed);
        let nodes = group(&network).await;
        let old = nodes.iter().find(leads).unwrap();
        acquire_lease(old).await;
        network.isolate(address_of(old));
        let others: Vec<_> =
            nodes.iter().filter(|node| address_of(node) != address_of(old)).collect();
        let isolated_at = Instant::now();
        while !others.iter().any(leads) {
            assert!(isolated_at.elapsed() < TEST_TIMEOUT);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(old.consensus.shared.requests.confirm_by_lease().await.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_gets_no_new_lease_after_starting_a_transfer() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(leads).unwrap();
    acquire_lease(leader).await;
    let other = nodes.iter().find(|node| address_of(node) != address_of(leader)).unwrap();
    // After a failed transfer, the leader may win the next election, and with it a new lease.
    let vote = leader.consensus.shared.replica.log.vote();
    let has_same_vote = || leader.consensus.shared.replica.log.vote() == vote;
    // The transfer request never reaches its target.
    network.cut(address_of(leader), address_of(other));
    assert!(leader.consensus.shared.replica.transfer_to(other.candidate.node).await);
    assert!(leader.consensus.shared.requests.confirm_by_lease().await.is_none());
    let started = Instant::now();
    let mut confirmed = false;
    while has_same_vote() && started.elapsed() < Duration::from_secs(1) {
        // A read confirmed by the voters would normally grant a new lease.
        confirmed |= leader.consensus.shared.requests.index_by_majority().await.is_some();
        let by_lease = leader.consensus.shared.requests.confirm_by_lease().await;
        assert!(by_lease.is_none() || !has_same_vote());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(confirmed);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_under_a_vote_that_was_not_renounced_waits_for_the_lease() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let old = nodes.iter().find(leads).unwrap();
    acquire_lease(old).await;
    let others: Vec<_> = nodes.iter().filter(|node| address_of(node) != address_of(old)).collect();
    // The leader can send its request, but does not hear of the election.
    for other in &others {
        network.cut(address_of(other), address_of(old));
    }
    let raft = old.consensus.shared.replica.raft();
    raft.trigger().transfer_leader(others[0].candidate.node).await.unwrap();
    poll_until(Duration::from_millis(1), "another leader", || others.iter().any(leads)).await;
    assert!(old.consensus.shared.requests.confirm_by_lease().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_leadership_transfer_overrides_the_lease_only_in_the_next_term() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(leads).unwrap();
    acquire_lease(leader).await;
    let voter = nodes.iter().find(|node| address_of(node) != address_of(leader)).unwrap();
    let shared = &voter.consensus.shared;
    let current = shared.replica.log.vote().unwrap();
    let last = shared.replica.log.last_id();
    let request_vote = async |term: u64| {
        // Within a term, the greatest node id wins.
        let vote = openraft::vote::RaftVote::from_leader_id(
            openraft::impls::leader_id_adv::LeaderId {
                term,
                node_id: NodeId::from_random(u64::MAX),
            },
            false,
        );
        let request = VoteRequest { vote, last_log_id: last, leadership_transfer: true };
        let peer = leader
            .consensus
            .shared
            .replica
            .links
            .peer(voter.candidate.node, &voter.candidate.placement);
        let call = Call::Vote(request);
        let answer =
            leader.consensus.shared.replica.links.call(&peer, &call, TEST_TIMEOUT).await.unwrap();
        let Answer::Vote(response) = answer else { panic!("{answer:?}") };
        response.vote_granted
    };
    assert!(
        !request_vote(current.leader_id.term).await,
        "the leader of this term has called for nothing"
    );
    assert!(request_vote(current.leader_id.term + 1).await);
}

#[tokio::test(start_paused = true)]
async fn a_follower_answers_no_read_without_its_leader() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let follower = nodes.iter().find(|node| !leads(node)).unwrap();
    for _ in 0..10 {
        read(follower, "f").await;
    }
    network.isolate(address_of(follower));
    let deadline = Instant::now() + Duration::from_millis(100);
    assert_eq!(follower.consensus.confirm_read_by(deadline).await, Err(Error::TryAgain));
}
