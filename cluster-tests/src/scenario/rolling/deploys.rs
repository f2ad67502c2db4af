//! `scenario rolling --megabytes`: deploys and scales a fleet of containers with a large state.
//!
//! A container's folder goes with its process. Invariant: no write fails, and every key survives.

use std::time::Duration;

use tokio::time::Instant;

use crate::harness::client::Client;
use crate::harness::failure::{Outcome, ensure};
use crate::harness::figures::{self, text};
use crate::harness::process::{Cluster, Discovery, Settings};

/// How long a node may take to receive the state, when it starts or when others leave.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
const VALUE_BYTES: usize = 100_000;
const VOTERS: usize = 3;

/// Returns the settings of a fleet of containers.
pub(super) fn settings() -> Settings {
    Settings {
        config: "[node]\nhost = \"container-{slot}\"\n".to_owned(),
        discovery: Discovery::Url,
        are_apart: true,
        patience: Some(TRANSFER_TIMEOUT),
        ..Settings::default()
    }
}

/// Runs a rolling update, a blue/green deploy, and a scale-down to three nodes and back.
pub(super) async fn run(cluster: &mut Cluster, megabytes: usize) -> Outcome {
    let keys = megabytes * 1_000_000 / VALUE_BYTES;
    let mut client = leader_client(cluster).await?;
    for key in 0..keys {
        let reply = client.call(&[b"SET", format!("fill:{key}").as_bytes(), &value(key)]).await?;
        ensure(reply.error_text().is_none(), || reply.to_string())?;
    }

    let mut longest = Duration::ZERO;
    for slot in cluster.slots() {
        cluster.start_nodes(&cluster.new_slots(1)).await?;
        longest = longest.max(remove(cluster, &[slot]).await?);
    }
    check(cluster, keys, "a rolling update", longest).await?;

    let blue = cluster.slots();
    cluster.start_nodes(&cluster.new_slots(blue.len())).await?;
    let longest = remove(cluster, &blue).await?;
    check(cluster, keys, "blue/green", longest).await?;

    // The worst choice: the nodes that stay have no copy, as far as there are such nodes.
    let mut statuses = cluster.view().await.statuses;
    statuses.sort_by_key(|node| node.has_copy);
    let surplus: Vec<_> = statuses.iter().skip(VOTERS).map(|node| node.slot).collect();
    let longest = remove(cluster, &surplus).await?;
    check(cluster, keys, "a scale-down to three", longest).await?;
    cluster.start_nodes(&cluster.new_slots(surplus.len())).await?;
    check(cluster, keys, "the scale-up", Duration::ZERO).await
}

/// Waits for three voters, and checks the end of each value.
async fn check(cluster: &mut Cluster, keys: usize, step: &str, longest_leave: Duration) -> Outcome {
    let started = Instant::now();
    cluster.settle(VOTERS, TRANSFER_TIMEOUT).await.map_err(|it| it.during(step))?;
    let settled = text(started.elapsed());
    let mut client = leader_client(cluster).await?;
    for key in 0..keys {
        let reply = client.ask(&format!("GETRANGE fill:{key} {} -1", VALUE_BYTES - 20)).await?;
        let is_kept = reply.bytes().is_some_and(|it| it.len() == 20 && value(key).ends_with(it));
        ensure(is_kept, || format!("after {step}, fill:{key} ends in {reply}"))?;
    }
    let leave = text(longest_leave);
    figures::figure(format!(
        "{step}: all {keys} keys kept; longest leave {leave}, then {settled} until three voted"
    ));
    Ok(())
}

fn value(key: usize) -> Vec<u8> {
    format!("{key:010}").repeat(VALUE_BYTES / 10).into_bytes()
}

async fn leader_client(cluster: &Cluster) -> Outcome<Client> {
    cluster.endpoint(cluster.leader().await?)?.open().await
}

/// Stops containers at once and deletes their folders. Returns how long the last one took.
async fn remove(cluster: &mut Cluster, slots: &[usize]) -> Outcome<Duration> {
    let longest = cluster.leave(slots).await?;
    slots.iter().try_for_each(|slot| std::fs::remove_dir_all(cluster.rendezvous_folder(*slot)))?;
    Ok(longest)
}
