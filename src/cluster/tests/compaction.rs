//! Tests that snapshots keep the Raft log bounded, and that nodes which lag still catch up.
//!
//! Every wait has a deadline.

use super::*;

#[tokio::test(start_paused = true)]
async fn the_log_stays_bounded_and_a_late_comer_gets_a_snapshot() {
    const LIMIT: u64 = 16 * 1024;
    let config = config_with(|it| it.snapshot_log_bytes = bytesize::ByteSize(LIMIT));
    let network = MemoryNetwork::new(1);
    let first = node_with(&network, 1, config.clone()).await;
    first.consensus.form_alone().await.unwrap();
    let value = "x".repeat(500);
    for round in 0..200 {
        write(&first, &format!("f{round}"), &value).await.unwrap();
    }
    until("a log within its bound", || first.consensus.status().log.1 as u64 <= LIMIT).await;
    let late = node_with(&network, 2, config).await;
    let formation = first.consensus.formation();
    let known = Candidate { formation, ..first.candidate.clone() };
    late.consensus.step_towards_cluster(std::slice::from_ref(&known), None).await;
    until("a session", || late.consensus.session().is_some()).await;
    for round in [0, 100, 199] {
        assert_eq!(read(&late, &format!("f{round}")).await, bulk(&value));
    }
    assert_eq!(write(&late, "own", "v").await, Ok(vec![Reply::Integer(1)]));
    let digest =
        |node: &TestNode| node.consensus.shared.replica.state.with(|k| k.snapshot().digest());
    let applied = |node: &TestNode| node.consensus.status().applied;
    until("the same position", || applied(&first) == applied(&late)).await;
    assert_eq!(digest(&first), digest(&late));
}

#[tokio::test(start_paused = true)]
async fn a_small_state_keeps_a_short_log() {
    let network = MemoryNetwork::new(1);
    let node = node_with(&network, 1, config_with(|_| {})).await;
    node.consensus.form_alone().await.unwrap();
    let value = "x".repeat(200_000);
    for _ in 0..60 {
        write(&node, "field", &value).await.unwrap();
    }
    until("a log of at most 6 MiB", || node.consensus.status().log.1 <= 6 << 20).await;
}

#[tokio::test(start_paused = true)]
async fn the_log_stays_bounded_when_it_grows_fast_between_checks() {
    const LIMIT: usize = 64 * 1024;
    let snapshot_log_bytes = bytesize::ByteSize(LIMIT as u64);
    let config = config_with(|it| it.snapshot_log_bytes = snapshot_log_bytes);
    let network = MemoryNetwork::new(1);
    let node = node_with(&network, 1, config).await;
    node.consensus.form_alone().await.unwrap();
    let value = "x".repeat(LIMIT / 2);
    for round in 0..200 {
        write(&node, "k", &value).await.unwrap();
        // Between two compaction checks, the log grows by more than the quarter that is kept.
        tokio::time::sleep(Duration::from_millis(25)).await;
        let size = node.consensus.status().log.1;
        assert!(size < 8 * LIMIT, "{size} bytes after {round} rounds");
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_missed_a_snapshots_worth_catches_up_and_answers_its_callers() {
    let network = MemoryNetwork::new(1);
    let (nodes, behind) = with_isolated_follower(&network, 16).await;
    let value = "x".repeat(500);
    for round in 0..200 {
        write(&nodes[0], &format!("f{round}"), &value).await.unwrap();
    }
    network.heal();
    assert_eq!(write(&behind, "own", "v").await, Ok(vec![Reply::Integer(1)]));
    assert_eq!(read(&behind, "f0").await, bulk(&value));
}

#[tokio::test(start_paused = true)]
async fn a_voter_catches_up_although_the_log_outgrows_its_limit_during_the_snapshot() {
    let network = MemoryNetwork::new(1);
    let (nodes, behind) = with_isolated_follower(&network, 64).await;
    // Pseudo-random values, which compress poorly.
    let mut noise = 1_u64;
    let mut letter = move |_| {
        noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(b'0' + (noise >> 59) as u8)
    };
    for round in 0..200 {
        let value: String = (0..10_000).map(&mut letter).collect();
        write(&nodes[0], &format!("f{round}"), &value).await.unwrap();
    }
    until("a short log", || nodes.iter().all(|node| node.consensus.status().log.1 < 100_000)).await;
    network.heal();
    // The snapshot takes two seconds. Meanwhile the log grows by four times its limit.
    let rate = std::num::NonZeroU32::new(1_000_000);
    for node in &nodes {
        let from = node.candidate.placement.address;
        let to = behind.candidate.placement.address;
        network.set_link(from, to, Link { rate, ..Link::default() });
    }
    let applied = |node: &TestNode| node.consensus.status().applied;
    let deadline = Instant::now() + Duration::from_secs(30);
    while applied(&behind) + 20 < applied(&nodes[0]) {
        assert!(Instant::now() < deadline, "{} of {}", applied(&behind), applied(&nodes[0]));
        write(&nodes[0], "more", &"v".repeat(1_500)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Returns the peak log size while 25 MiB are written and one voter receives at a sixth of that
/// rate. Also checks that the voter catches up.
async fn peak_log_size_with_slow_voter(state_mib: usize) -> usize {
    let network = MemoryNetwork::new(1);
    let (nodes, slow) = with_isolated_follower(&network, 64).await;
    network.heal();
    let value = "x".repeat(64 * 1024);
    for field in 0..=state_mib * 16 {
        write(&slow, &format!("f{field}"), &value).await.unwrap();
    }
    let rate = std::num::NonZeroU32::new(1_000_000);
    for node in &nodes {
        let from = node.candidate.placement.address;
        let to = slow.candidate.placement.address;
        network.set_link(from, to, Link { rate, ..Link::default() });
    }
    let mut largest = 0;
    for _ in 0..400 {
        write(&nodes[0], "f0", &value).await.unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
        largest = nodes.iter().map(|node| node.consensus.status().log.1).fold(largest, usize::max);
    }
    network.reset_links();
    let applied = |node: &TestNode| node.consensus.status().applied;
    until("the same position", || applied(&slow) == applied(&nodes[0])).await;
    largest
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_voter_that_is_slower_than_the_writes_does_not_make_the_log_grow_without_end() {
    let largest = peak_log_size_with_slow_voter(0).await;
    assert!(largest < 12 << 20, "{largest} bytes");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn the_log_may_grow_to_the_size_of_a_large_state_for_a_slow_voter() {
    let largest = peak_log_size_with_slow_voter(14).await;
    assert!((13 << 20..18 << 20).contains(&largest), "{largest} bytes");
}
