//! Runs the matchmaking driver suite against each implementation.

use cluster_tests::compat::driver::{Backend, clustered, context, suite, with_timeout};
use cluster_tests::compat::presence::backend::Nodes;
use cluster_tests::harness::failure::Outcome;
use cluster_tests::harness::process::{RedisServer, redis_server};

use crate::{CPU_LOCK, all_passed, left_out};

/// Runs every check, clearing the room list before each.
async fn run_suite(fixture: &Backend) -> Outcome {
    let mut outcomes = Vec::new();
    for (name, run) in suite::all() {
        context("clear", fixture.any().clear().await)?;
        outcomes.push((name, with_timeout("the check", run(fixture)).await.flatten()));
    }
    all_passed(outcomes)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_drivers_of_one_process_pass() -> Outcome {
    run_suite(&Backend::local()).await?;
    run_suite(&Backend::commands()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_driver_on_redis_passes() -> Outcome {
    let Some(program) = redis_server() else {
        left_out("the driver on Redis, because no redis-server is in the search path");
        return Ok(());
    };
    let server = RedisServer::start(&program).await?;
    run_suite(&Backend::redis(&server)?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_driver_passes_shared_and_cluster_checks() -> Outcome {
    let _guard = CPU_LOCK.write().await;
    let nodes = Nodes::start(3).await?;
    let mut outcomes = vec![("the suite", run_suite(&Backend::cluster(&nodes.nodes)).await)];
    nodes.leave().await;
    for (index, name) in clustered::NAMES.into_iter().enumerate() {
        outcomes.push((name, clustered::run(index, Nodes::start(3).await?).await));
    }
    all_passed(outcomes)
}
