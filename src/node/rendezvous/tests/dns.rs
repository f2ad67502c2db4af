//! Tests of whether the surviving containers continue when others disappear from DNS, as in a
//! deploy. They use a simulated network, and the simulator covers more orders and faults.

use quorate_base::time::{Clock, Timestamp};
use quorate_base::variables::Variables;

use super::restarts::{Fleet, address, until_serving, wait_until};
use super::*;

const ON_PLATFORM: &str = "game.test?trust_dns=deploys";
/// Longer than any wait for a cache.
const OBSERVATION_TIME: Duration = Duration::from_secs(45);

/// Starts machines one by one, and lists each.
async fn grow(fleet: &mut Fleet, count: u8) -> Vec<Node> {
    let mut nodes = Vec::new();
    for machine in 0..count {
        *fleet.listed.lock() = (0..=machine).collect();
        nodes.push(fleet.start(machine).await);
        until_serving(&Vec::from_iter(&nodes)).await;
        let voters = nodes.len().min(3);
        wait_until("votes", || nodes.iter().all(|it| it.status().voters.len() >= voters)).await;
        sleep(Duration::from_secs(2)).await;
    }
    set(&nodes[0], "kept").await;
    sleep(Duration::from_secs(1)).await;
    nodes
}

/// Takes the first `count` machines off the network and out of DNS. Returns whether the rest go on.
async fn continues_without(fleet: &Fleet, nodes: &[Node], count: u8) -> bool {
    for gone in 0..count {
        for other in nodes {
            fleet.network.cut(address(gone), other.address());
            fleet.network.cut(other.address(), address(gone));
        }
    }
    *fleet.listed.lock() = (0..).take(nodes.len()).skip(count.into()).collect();
    sleep(OBSERVATION_TIME).await;
    let last = nodes.last().unwrap();
    last.consensus().has_leader() && has_key(last, "kept").await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn one_of_three_continues_only_if_the_url_says_so() {
    for (hosts, continues) in [(ON_PLATFORM, false), ("game.test?trust_dns=true", true)] {
        let mut fleet = Fleet::new(hosts);
        let nodes = grow(&mut fleet, 3).await;
        assert_eq!(continues_without(&fleet, &nodes, 2).await, continues, "{hosts}");
    }
}

#[tokio::test(start_paused = true)]
async fn by_default_dns_is_no_evidence() {
    let mut fleet = Fleet::new("game.test");
    let nodes = grow(&mut fleet, 2).await;
    assert!(!continues_without(&fleet, &nodes, 1).await);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn three_new_containers_replace_three_old_ones() {
    let mut fleet = Fleet::new(ON_PLATFORM);
    let nodes = grow(&mut fleet, 6).await;
    assert!(continues_without(&fleet, &nodes, 3).await);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn one_of_two_continues_unless_its_wall_clock_shows_a_suspension() {
    for (gap, continues) in [(0, true), (60, false)] {
        let mut fleet = Fleet::new(ON_PLATFORM);
        let (jump, jumped) = tokio::sync::watch::channel(Duration::ZERO);
        let clock = Clock::simulated(Timestamp::from_millis(1_700_000_000_000));
        fleet.clock = Clock::new(move || clock.now().saturating_add(*jumped.borrow()));
        let nodes = grow(&mut fleet, 2).await;
        jump.send_replace(Duration::from_secs(gap));
        assert_eq!(continues_without(&fleet, &nodes, 1).await, continues, "{gap} s");
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_of_two_deploys_continues_although_a_cache_hid_the_first() {
    let mut fleet = Fleet::new(ON_PLATFORM);
    let mut nodes = Vec::new();
    *fleet.listed.lock() = vec![0];
    for machine in 0..3_u8 {
        let variables = vec![("QUORATE_DEPLOYMENT".to_owned(), machine.to_string())];
        nodes.push(Variables::new(variables).scope(Box::pin(fleet.start(machine))).await);
        until_serving(&Vec::from_iter(&nodes)).await;
    }
    set(&nodes[2], "kept").await;
    assert_eq!(nodes[0].status().voters.len(), 1);
    assert!(continues_without(&fleet, &nodes, 2).await);
}
