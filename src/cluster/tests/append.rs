//! Tests of the datagrams and entries that writes cost, and of commit latency on followers.

use super::lease::{address_of, group, leads};
use super::*;

#[tokio::test(start_paused = true)]
async fn consecutive_writes_piggyback_the_commit_index() {
    const WRITES: u64 = 500;
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(leads).unwrap();
    let sent = network.trace().sent;
    for number in 0..WRITES {
        let write = vec![hset(&number.to_string(), "v")];
        leader.consensus.submit(write).await.unwrap();
    }
    let sent = network.trace().sent - sent;
    // Each write costs one request and one reply for each of two followers.
    assert!(sent < WRITES * 6, "{sent} datagrams for {WRITES} writes");
    // The last commit has no later write to piggyback on, but must still arrive promptly.
    let started = Instant::now();
    let applied = |node: &TestNode| node.consensus.shared.replica.state.applied_index();
    while nodes.iter().any(|node| applied(node) < applied(leader)) {
        assert!(started.elapsed() < Duration::from_millis(15), "{:?}", started.elapsed());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_cluster_keeps_its_leader_with_a_quarter_of_the_heartbeats() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let follower =
        nodes.iter().map(|node| &node.consensus.shared).find(|node| !node.replica.is_leader());
    let follower = follower.unwrap();
    let vote = follower.replica.log.vote();
    let mut beats = BTreeSet::new();
    for _ in 0..1000 {
        tokio::time::sleep(Duration::from_millis(10)).await;
        beats.insert(follower.observers.contact.last_quorum());
    }
    assert!((45..60).contains(&beats.len()), "{} heartbeats in 10 s", beats.len());
    assert_eq!(follower.replica.log.vote(), vote);
}

#[tokio::test(start_paused = true)]
async fn a_batch_waits_for_more_callers_but_not_for_a_far_majority() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(leads).unwrap();
    write(leader, "f", "v").await.unwrap();
    let far = Link { delay: Duration::from_millis(30), ..Default::default() };
    for node in &nodes {
        network.set_link(leader.candidate.placement.address, node.candidate.placement.address, far);
    }
    let write_at = async |millis| {
        tokio::time::sleep(Duration::from_millis(millis)).await;
        write(leader, "f", "v").await.unwrap();
    };
    let log = &leader.consensus.shared.replica.log;
    let before = log.last_index();
    let count = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        log.last_index() - before
    };
    let (entries, ..) = tokio::join!(count, write_at(1), write_at(3), write_at(5), write_at(6));
    assert_eq!(entries, 3, "two go at once, and two together");
}

#[tokio::test(start_paused = true)]
async fn writes_in_a_row_go_on_whichever_follower_is_cut_off() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    // Without delay, one of the two followers becomes spare.
    network.set_default(Link { delay: Duration::ZERO, ..Link::default() });
    let leader = nodes.iter().find(leads).unwrap();
    for follower in nodes.iter().filter(|node| !leads(node)) {
        for number in 0..20 {
            write(leader, "f", &number.to_string()).await.unwrap();
        }
        network.isolate(address_of(follower));
        write(leader, "f", "alone").await.unwrap();
        network.heal();
        assert_eq!(read(follower, "f").await, bulk("alone"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_answers_its_write_before_the_leader_knows_and_every_read_sees_it() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(leads).unwrap();
    let writer = nodes.iter().find(|node| !leads(node)).unwrap();
    let slow = Link { delay: Duration::from_millis(10), ..Default::default() };
    for node in &nodes {
        network.set_link(address_of(node), address_of(leader), slow);
    }
    let applied = |node: &TestNode| node.consensus.shared.replica.state.applied_index();
    for (number, reader) in nodes.iter().enumerate() {
        // This read gives the leader a lease.
        read(leader, "f").await;
        write(writer, "f", &number.to_string()).await.unwrap();
        assert!(applied(leader) < applied(writer));
        assert_eq!(read(reader, "f").await, bulk(&number.to_string()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_resend_entries_that_its_follower_has() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(leads).unwrap();
    for number in 0..40 {
        write(leader, &number.to_string(), &"v".repeat(100_000)).await.unwrap();
    }
    for node in &nodes {
        read(node, "f").await;
    }
    let followers = Vec::from_iter(nodes.iter().filter(|node| !leads(node)));
    network.isolate(address_of(leader));
    let before = network.trace().sent;
    until("a new leader", || followers.iter().any(leads)).await;
    write(followers[0], "f", "v").await.unwrap();
    let sent = network.trace().sent - before;
    // Half of the log would take more than 1,300 datagrams.
    assert!(sent < 600, "{sent} datagrams");
}
