//! Reads on a lease that the leader has granted to a follower: what they cost, and that none is stale.

use openraft::raft::VoteRequest;

use super::lease::{group, leads, place};
use super::*;
use crate::consensus::replica::wire::Call;

/// The leader, then the followers, of which each has acknowledged all.
async fn roles(nodes: &[TestNode]) -> [&TestNode; 3] {
    let leader = nodes.iter().find(leads).unwrap();
    write(leader, "f", "old").await.unwrap();
    let applied = |node: &TestNode| node.consensus.shared.state.applied_index();
    until("all is applied", || nodes.iter().all(|node| applied(node) == applied(leader))).await;
    let mut followers = nodes.iter().filter(|node| !leads(node));
    [leader, followers.next().unwrap(), followers.next().unwrap()]
}

async fn holds(node: &TestNode) -> bool {
    node.consensus.shared.confirm_by_lease().await.is_some()
}

/// Reads twice in a row, which asks for a lease.
async fn take(follower: &TestNode) {
    read(follower, "f").await;
    read(follower, "f").await;
    assert!(holds(follower).await);
}

#[tokio::test(start_paused = true)]
async fn reads_in_a_row_ask_nobody() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let [_, follower, _] = roles(&nodes).await;
    take(follower).await;
    let sent = network.trace().sent;
    for _ in 0..1_000 {
        assert_eq!(read(follower, "f").await, bulk("old"));
    }
    assert!(network.trace().sent - sent < 20, "{} datagrams", network.trace().sent - sent);
}

#[tokio::test(start_paused = true)]
async fn reads_far_apart_take_no_lease() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let [_, follower, _] = roles(&nodes).await;
    for _ in 0..5 {
        read(follower, "f").await;
        assert!(!holds(follower).await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_sees_each_write_of_any_node_that_was_answered() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let [leader, holder, other] = roles(&nodes).await;
    let slow = Link { delay: Duration::from_millis(1), ..Default::default() };
    network.set_link(place(leader), place(holder), slow);
    for (number, writer) in [leader, other, holder].into_iter().enumerate() {
        tokio::time::sleep(Duration::from_millis(50)).await;
        take(holder).await;
        write(writer, "f", &number.to_string()).await.unwrap();
        assert_eq!(read(holder, "f").await, bulk(&number.to_string()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_is_answered_only_when_the_lease_of_a_holder_that_is_cut_off_is_over() {
    for is_at_leader in [true, false] {
        let network = MemoryNetwork::new(1);
        let nodes = group(&network).await;
        let [leader, holder, other] = roles(&nodes).await;
        take(holder).await;
        network.isolate(place(holder));
        write(if is_at_leader { leader } else { other }, "f", "new").await.unwrap();
        assert!(!holds(holder).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_gets_no_entries_gets_no_other_lease() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let [leader, holder, _] = roles(&nodes).await;
    take(holder).await;
    network.isolate(place(holder));
    let shared = &leader.consensus.shared;
    let last = shared.log.last_index();
    let asking = async {
        look_until(Duration::from_millis(1), "the entry", || shared.log.last_index() > last).await;
        shared.links.acks.grant(holder.candidate.node, PATIENCE)
    };
    let (written, is_granted) = tokio::join!(write(leader, "f", "new"), asking);
    assert_eq!((written, is_granted), (Ok(vec![Reply::Integer(0)]), false));
}

#[tokio::test(start_paused = true)]
async fn a_leader_votes_for_another_only_when_the_lease_is_over() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let [leader, holder, other] = roles(&nodes).await;
    take(holder).await;
    network.isolate(place(holder));
    let shared = &other.consensus.shared;
    let term = shared.log.vote().unwrap().leader_id.term + 1;
    let vote = replica::raft::Vote::new(term, shared.node);
    let request = VoteRequest::new(vote, shared.last_log_id().await);
    let call = Call::Vote(VoteRequest { leadership_transfer: true, ..request });
    let peer = shared.links.peer(leader.candidate.node, &leader.candidate.placement);
    let answer = shared.links.call(&peer, &call, PATIENCE).await.unwrap();
    assert!(matches!(&answer, Answer::Vote(response) if response.vote_granted), "{answer:?}");
    assert!(!holds(holder).await);
}
