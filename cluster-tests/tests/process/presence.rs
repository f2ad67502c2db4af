//! Runs the presence suite against each implementation.

use std::sync::Arc;

use cluster_tests::compat::presence::backend::{Backend, Nodes, check_shutdown};
use cluster_tests::compat::presence::{all, clustered, redis};
use cluster_tests::harness::failure::Outcome;
use cluster_tests::harness::process::{Cluster, RedisServer, redis_server};
use quorate::presence::{LocalPresence, Presence, RedisConfig};

use crate::{CPU_LOCK, all_passed, left_out};

async fn run_suite(fixture: &Backend) -> Outcome {
    let mut outcomes = Vec::new();
    for check in all() {
        outcomes.push((check.0, fixture.run(check).await));
    }
    all_passed(outcomes).map_err(|failure| failure.during(fixture.name))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_presence_of_one_process_passes() -> Outcome {
    let _guard = CPU_LOCK.read().await;
    let presence: Arc<dyn Presence> = Arc::new(LocalPresence::default());
    let fixture = Backend::new("local", vec![presence])?;
    run_suite(&fixture).await?;
    check_shutdown(&fixture).await
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_presence_passes_shared_and_cluster_checks() -> Outcome {
    let _guard = CPU_LOCK.write().await;
    let nodes = Nodes::start(3).await?;
    let fixture = Backend::new("cluster", nodes.presences())?;
    run_suite(&fixture).await?;
    let mut outcomes = Vec::new();
    while let Some(outcome) = clustered::run(outcomes.len(), &nodes, &fixture).await {
        outcomes.push(outcome);
    }
    outcomes.push(("the end", check_shutdown(&fixture).await));
    nodes.leave().await;
    all_passed(outcomes)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn the_presence_on_redis_and_on_a_redis_cluster_passes() -> Outcome {
    let Some(program) = redis_server() else {
        left_out("the presence on Redis, because no redis-server is in the search path");
        return Ok(());
    };
    let _guard = CPU_LOCK.write().await;
    let server = RedisServer::start(&program).await?;
    let fixture = Backend::new("redis", redis::presences(&redis::config_for(server.address), 3)?)?;
    run_suite(&fixture).await?;
    check_shutdown(&fixture).await?;
    let server = redis::start_cluster(&program).await?;
    let config = RedisConfig { is_cluster: true, ..redis::config_for(server.address) };
    run_suite(&Backend::new("redis-cluster", redis::presences(&config, 3)?)?).await?;
    let mut outcomes = Vec::new();
    while let Some(outcome) = redis::run(outcomes.len(), &program).await {
        outcomes.push(outcome);
    }
    all_passed(outcomes)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn the_presence_for_redis_passes_at_the_ports_of_three_nodes() -> Outcome {
    let _guard = CPU_LOCK.write().await;
    let cluster = Cluster::start(3).await?;
    let mut presences = Vec::new();
    for address in cluster.resp() {
        presences.extend(redis::presences(&redis::config_for(address), 1)?);
    }
    run_suite(&Backend::new("port", presences)?).await
}
