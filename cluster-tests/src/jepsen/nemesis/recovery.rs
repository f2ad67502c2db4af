//! Recovery checks, process queries and restarts shared by the fault families.
//!
//! Nothing here writes to a key that a workload uses.

use std::time::Duration;

use tokio::time::Instant;

use super::FaultEnv;
use crate::harness::endpoint::{Effect, attempt};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::{Cluster, wait_for};

/// Timeout for recovery after a fault. Replacing a dead voter can take ten seconds alone.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The key that the nemesis writes to.
const PROBE_KEY: &[u8] = b"nemesis:poke";

/// Waits until every open endpoint accepts a write and the voter set is healthy.
///
/// # Errors
/// Fails on timeout, or if a process has exited on its own.
pub(super) async fn await_recovery(env: &mut FaultEnv) -> Outcome {
    for slot in env.serving_slots() {
        if env.cluster.pid(slot).is_none() {
            return Err(Failure::new(format!("n{slot} was not started again")));
        }
    }
    await_writes(&mut env.cluster).await?;
    await_voters(env).await
}

/// Waits until every open endpoint accepts a write.
///
/// # Errors
/// Fails on timeout, or if a process has exited on its own.
pub(crate) async fn await_writes(cluster: &mut Cluster) -> Outcome {
    let mut result = Ok(());
    for endpoint in cluster.open() {
        let label = format!("a write at n{}", endpoint.slot);
        result = wait_for(&label, RECOVERY_TIMEOUT, || async {
            match attempt(&mut endpoint.open().await?, &[b"SET", PROBE_KEY, b"1"]).await {
                Effect::Done(_) => Ok(()),
                other @ (Effect::Refused(_) | Effect::Unknown(_) | Effect::Closed) => {
                    Err(Failure::new(format!("{other:?}")))
                }
            }
        })
        .await;
        if result.is_err() {
            break;
        }
    }
    // Report an exited process first: it explains a failed write.
    cluster.ensure_running().and(result)
}

/// Returns how many more of `voters` may fail when `live` of them are alive.
const fn fault_tolerance(voters: usize, live: usize) -> usize {
    live.saturating_sub(voters / 2 + 1)
}

/// Returns `true` if removing a dead voter gains nothing: all live nodes already vote, and the
/// largest odd subset of them would tolerate no more failures.
const fn may_keep_dead(voters: usize, live: usize, nodes: usize) -> bool {
    let odd = live.saturating_sub((live + 1) % 2);
    live == nodes && live > 0 && fault_tolerance(voters, live) >= fault_tolerance(odd, odd)
}

/// Waits until at least three live nodes vote (all, if fewer) and no dead voter needs removal.
///
/// # Errors
/// Fails on timeout.
pub(super) async fn await_voters(env: &FaultEnv) -> Outcome {
    let min_voters = env.slots.len().min(3);
    wait_for("votes of live nodes only", RECOVERY_TIMEOUT, || async {
        let endpoints = env.cluster.open();
        let view = env.cluster.view().await;
        let regular = endpoints.iter().filter(|it| !env.added.contains(&it.slot)).count();
        match view.voters(&endpoints) {
            Some((all, live))
                if (all == live || may_keep_dead(all, live, live.max(regular)))
                    && live >= min_voters
                    && view.ready() == endpoints.len() =>
            {
                Ok(())
            }
            _ => Err(Failure::new(format!("{view:?}"))),
        }
    })
    .await
}

/// Tries for up to `max_wait` to append about `bytes` to the log through any node.
pub(super) async fn grow_log(env: &FaultEnv, bytes: usize, max_wait: Duration) {
    let value = vec![b'p'; bytes];
    let write = async {
        for endpoint in env.cluster.open() {
            if let Ok(mut client) = endpoint.open().await
                && matches!(
                    attempt(&mut client, &[b"SET", PROBE_KEY, &value]).await,
                    Effect::Done(_)
                )
            {
                return;
            }
        }
    };
    // Ignore the result: either the write reached the target's log, or the fault cannot trigger.
    drop(tokio::time::timeout(max_wait, write).await);
}

/// Writes until the node exits on its own. Returns its reason, or `None` after `max_wait`.
///
/// # Errors
/// Fails if the node exits without giving a reason.
pub(crate) async fn write_until_exit(
    env: &mut FaultEnv,
    slot: usize,
    bytes: usize,
    max_wait: Duration,
) -> Outcome<Option<String>> {
    let deadline = Instant::now() + max_wait;
    while Instant::now() < deadline {
        if env.cluster.pid(slot).is_none() {
            return Ok(None);
        }
        if let Some(reason) = env.cluster.stopped(slot)? {
            return Ok(Some(reason));
        }
        grow_log(env, bytes, Duration::from_millis(500)).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(None)
}

/// Returns the `slots` whose nodes are running.
pub(super) fn running(env: &FaultEnv, slots: &[usize]) -> Vec<usize> {
    slots.iter().copied().filter(|slot| env.cluster.pid(*slot).is_some()).collect()
}

/// Returns the `/proc` state letter of a node's process, such as `T` for stopped.
pub(super) fn node_state(env: &FaultEnv, slot: usize) -> Option<char> {
    process_state(env.cluster.pid(slot)?)
}

/// Returns the `/proc` state letter of a process.
pub(super) fn process_state(pid: u32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next())
}

/// Formats `slots` as `n1 n2`.
pub(super) fn names(slots: &[usize]) -> String {
    let names: Vec<String> = slots.iter().map(|slot| format!("n{slot}")).collect();
    names.join(" ")
}

pub(super) fn shuffled(env: &mut FaultEnv, items: &[usize]) -> Vec<usize> {
    let mut remaining = items.to_vec();
    let mut order = Vec::new();
    while !remaining.is_empty() {
        order.push(remaining.swap_remove(env.rng.below(remaining.len())));
    }
    order
}

/// Starts the nodes in random order with random gaps, and waits until all are ready.
///
/// # Errors
/// Fails if a node is not ready in time.
pub(super) async fn start_staggered(env: &mut FaultEnv, slots: &[usize]) -> Outcome {
    let order = shuffled(env, slots);
    let max_gap_ms = env.rng.pick(&[0, 50, 500, 1500]).unwrap_or(0);
    let mut pauses = Vec::new();
    for _ in &order {
        pauses.push(env.rng.between(Duration::ZERO, Duration::from_millis(max_gap_ms)));
    }
    env.cluster.start_staggered(&order, &pauses).await
}

#[cfg(test)]
mod tests {
    use super::may_keep_dead;

    #[test]
    fn a_dead_voter_may_stay_only_where_dropping_it_gains_nothing() {
        assert!(may_keep_dead(5, 4, 4), "three of three bear one death, as four of five do");
        assert!(!may_keep_dead(5, 4, 5), "a live one could take its place");
        assert!(!may_keep_dead(5, 3, 3), "three alone would bear one, these bear none");
        assert!(!may_keep_dead(5, 0, 0));
    }
}
