//! The suite of matchmaking drivers, on each of them.

use cluster_tests::compat::driver::{Ground, clustered, done, nodes, suite, within};
use cluster_tests::harness::failure::Outcome;
use cluster_tests::harness::process::{RedisServer, redis_server};

use crate::{TURN, all_passed, left_out};

/// Runs every check on an empty list.
async fn passes(ground: &Ground) -> Outcome {
    let mut outcomes = Vec::new();
    for (name, run) in suite::all() {
        done("clear", ground.any().clear().await)?;
        outcomes.push((name, within("the check", run(ground)).await.flatten()));
    }
    all_passed(outcomes)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_drivers_of_one_process_pass() -> Outcome {
    passes(&Ground::local()).await?;
    passes(&Ground::commands()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_driver_on_redis_passes() -> Outcome {
    let Some(program) = redis_server() else {
        left_out("the driver on Redis, because no redis-server is in the search path");
        return Ok(());
    };
    let server = RedisServer::start(&program).await?;
    passes(&Ground::redis(&server)?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_driver_on_a_cluster_passes_and_keeps_its_own_promises() -> Outcome {
    let _turn = TURN.lock().await;
    let nodes = nodes(3).await?;
    let mut outcomes = vec![("the suite", passes(&Ground::cluster(&nodes)).await)];
    for node in nodes.into_iter().rev() {
        node.leave().await;
    }
    for (place, name) in clustered::NAMES.into_iter().enumerate() {
        outcomes.push((name, clustered::run(place).await));
    }
    all_passed(outcomes)
}
