//! Runs a few rounds of the `rendezvous`, `bound` and `failover` scenarios as correctness tests.

use std::time::Duration;

use cluster_tests::harness::failure::Outcome;
use cluster_tests::scenario::bound::{BoundData, kill_node};
use cluster_tests::scenario::failover::kill_once;
use cluster_tests::scenario::rendezvous::{first_killed, kill_one_of_two, start_and_restart};

use crate::CPU_LOCK;

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_starts_form_one_cluster_despite_kills() -> Outcome {
    let _guard = CPU_LOCK.write().await;
    start_and_restart(8, 3).await.map(|_| ())
}

#[tokio::test(flavor = "multi_thread")]
async fn joiners_form_one_cluster_if_the_first_process_dies() -> Outcome {
    let _guard = CPU_LOCK.write().await;
    first_killed(4, 1).await?;
    first_killed(4, 3).await.map(|_| ())
}

#[tokio::test(flavor = "multi_thread")]
async fn survivor_of_two_keeps_the_data() -> Outcome {
    let _guard = CPU_LOCK.write().await;
    kill_one_of_two(0).await?;
    kill_one_of_two(1).await.map(|_| ())
}

#[tokio::test(flavor = "multi_thread")]
async fn bound_state_of_a_killed_node_vanishes_before_the_session_timeout() -> Outcome {
    let _guard = CPU_LOCK.write().await;
    let data = BoundData { fields: 20, keys: 20 };
    // Round 0 kills the leader, round 1 a follower.
    for number in [0, 1] {
        let round = kill_node(data, number).await?;
        assert!(round.gone_after < Duration::from_secs(1), "{round}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_write_is_lost_with_the_leader() -> Outcome {
    let _guard = CPU_LOCK.write().await;
    // A slow machine needs more rounds to check as many writes.
    let (mut rounds, mut total) = (0, 0);
    while rounds < 2 || total <= 400 {
        let round = kill_once().await?;
        rounds += 1;
        total += round.operations;
    }
    Ok(())
}
