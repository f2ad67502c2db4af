//! The presence suite, on each implementation.

use std::sync::Arc;

use cluster_tests::compat::presence::ground::{Ground, Nodes, shut};
use cluster_tests::compat::presence::{all, clustered, redis};
use cluster_tests::harness::failure::Outcome;
use cluster_tests::harness::process::{Cluster, RedisServer, redis_server};
use quorate::presence::{LocalPresence, Presence, RedisConfig};

use crate::{TURN, all_passed, left_out};

async fn passes(ground: &Ground) -> Outcome {
    let mut outcomes = Vec::new();
    for check in all() {
        outcomes.push((check.0, ground.run(check).await));
    }
    all_passed(outcomes).map_err(|failure| failure.during(ground.name))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_presence_of_one_process_passes() -> Outcome {
    let _turn = TURN.lock().await;
    let presence: Arc<dyn Presence> = Arc::new(LocalPresence::default());
    let ground = Ground::new("local", vec![presence])?;
    passes(&ground).await?;
    shut(&ground).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_presence_on_a_cluster_passes_and_keeps_its_own_promises() -> Outcome {
    let _turn = TURN.lock().await;
    let nodes = Nodes::start(3).await?;
    let ground = Ground::new("cluster", nodes.presences())?;
    passes(&ground).await?;
    let mut outcomes = Vec::new();
    while let Some(outcome) = clustered::run(outcomes.len(), &nodes, &ground).await {
        outcomes.push(outcome);
    }
    outcomes.push(("the end", shut(&ground).await));
    nodes.leave().await;
    all_passed(outcomes)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_presence_on_redis_and_on_a_redis_cluster_passes() -> Outcome {
    let Some(program) = redis_server() else {
        left_out("the presence on Redis, because no redis-server is in the search path");
        return Ok(());
    };
    let _turn = TURN.lock().await;
    let server = RedisServer::start(&program).await?;
    let ground = Ground::new("redis", redis::presences(&redis::at(server.address), 3)?)?;
    passes(&ground).await?;
    shut(&ground).await?;
    let server = redis::start_cluster(&program).await?;
    let config = RedisConfig { is_cluster: true, ..redis::at(server.address) };
    passes(&Ground::new("redis-cluster", redis::presences(&config, 3)?)?).await?;
    let mut outcomes = Vec::new();
    while let Some(outcome) = redis::run(outcomes.len(), &program).await {
        outcomes.push(outcome);
    }
    all_passed(outcomes)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_presence_for_redis_passes_at_the_ports_of_three_nodes() -> Outcome {
    let _turn = TURN.lock().await;
    let cluster = Cluster::start(3).await?;
    let mut presences = Vec::new();
    for address in cluster.resp() {
        presences.extend(redis::presences(&redis::at(address), 1)?);
    }
    passes(&Ground::new("port", presences)?).await
}
