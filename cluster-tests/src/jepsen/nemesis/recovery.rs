//! The proof that a cluster is whole again, and small questions that several families ask of it.
//!
//! Owns: waiting until every node serves and votes are where they belong, writes that provoke a fault, process states. Does not
//! own: any fault. Invariant: nothing here changes a key that a workload uses.

use std::time::Duration;

use tokio::time::Instant;

use super::FaultEnv;
use crate::harness::endpoint::{Effect, attempt};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::wait_for;

/// How long every node may take to serve again once a fault is over; a dead voter is replaced only after ten seconds.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The key of the nemesis's own writes.
const PROBE_KEY: &[u8] = b"nemesis:poke";

/// Waits until a write at every open endpoint is answered, and as many live nodes vote as belong there.
///
/// # Errors
/// When it does not come to that within a minute, or a process has ended by itself.
pub(super) async fn await_recovery(env: &mut FaultEnv) -> Outcome {
    for slot in env.slots.clone() {
        if env.group.pid(slot).is_none() {
            return Err(Failure::new(format!("n{slot} was not started again")));
        }
    }
    let mut result = Ok(());
    for endpoint in env.group.open() {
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
    // A process that has ended is the better reason.
    env.group.ensure_running()?;
    result?;
    await_voters(env).await
}

/// How many of `voters` may yet die when `live` of them live.
const fn fault_tolerance(voters: usize, live: usize) -> usize {
    live.saturating_sub(voters / 2 + 1)
}

/// Tells whether a dead voter may stay: every live node votes already, and the largest odd number of them alone would bear no
/// more deaths.
const fn may_keep_dead(voters: usize, live: usize, nodes: usize) -> bool {
    let odd = live.saturating_sub((live + 1) % 2);
    live == nodes && live > 0 && fault_tolerance(voters, live) >= fault_tolerance(odd, odd)
}

/// Waits until at least three, or all of fewer, live nodes vote, and no dead one that could be replaced or is in the way.
///
/// # Errors
/// When it does not come to that within a minute.
pub(super) async fn await_voters(env: &FaultEnv) -> Outcome {
    let min_voters = env.slots.len().min(3);
    wait_for("votes of live nodes only", RECOVERY_TIMEOUT, || async {
        let endpoints = env.group.open();
        let view = env.group.view().await;
        match view.voters(&endpoints) {
            Some((all, live))
                if (all == live || may_keep_dead(all, live, endpoints.len()))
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

/// Makes the log grow by about `bytes` through whichever node answers, as far as one does within `patience`.
pub(super) async fn grow_log(env: &FaultEnv, bytes: usize, max_wait: Duration) {
    let value = vec![b'p'; bytes];
    let write = async {
        for endpoint in env.group.open() {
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
    // The reply does not matter: either the write is in the target's log, or the fault can hit no node.
    drop(tokio::time::timeout(max_wait, write).await);
}

/// Writes until the node in `slot` stops by itself, and returns the reason, if it does within `patience`.
///
/// # Errors
/// When it ends without a reason.
pub(super) async fn write_until_exit(
    env: &mut FaultEnv,
    slot: usize,
    bytes: usize,
    max_wait: Duration,
) -> Outcome<Option<String>> {
    let deadline = Instant::now() + max_wait;
    while Instant::now() < deadline {
        if env.group.pid(slot).is_none() {
            return Ok(None);
        }
        if let Some(reason) = env.group.stopped(slot)? {
            return Ok(Some(reason));
        }
        grow_log(env, bytes, Duration::from_millis(500)).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(None)
}

/// Returns the places of those of `slots` whose nodes run.
pub(super) fn running(env: &FaultEnv, slots: &[usize]) -> Vec<usize> {
    slots.iter().copied().filter(|slot| env.group.pid(*slot).is_some()).collect()
}

/// Returns the letter of the state of the process in `slot`, as the system tells it: `T` if it is stopped.
pub(super) fn node_state(env: &FaultEnv, slot: usize) -> Option<char> {
    process_state(env.group.pid(slot)?)
}

/// Returns the same of the process with this number.
pub(super) fn process_state(pid: u32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next())
}

/// Writes `slots` as `n1 n2`.
pub(super) fn names(slots: &[usize]) -> String {
    let names: Vec<String> = slots.iter().map(|slot| format!("n{slot}")).collect();
    names.join(" ")
}

/// Puts `items` into an order that chance gives.
pub(super) fn shuffled(env: &mut FaultEnv, items: &[usize]) -> Vec<usize> {
    let mut remaining = items.to_vec();
    let mut order = Vec::new();
    while !remaining.is_empty() {
        order.push(remaining.swap_remove(env.rng.below(remaining.len())));
    }
    order
}

/// Starts the nodes in `slots` in a random order, at once or with pauses between them, and waits until each serves.
///
/// # Errors
/// When one does not in time.
pub(super) async fn start_staggered(env: &mut FaultEnv, slots: &[usize]) -> Outcome {
    let order = shuffled(env, slots);
    let max_gap_ms = env.rng.pick(&[0, 50, 500, 1500]).unwrap_or(0);
    let mut pauses = Vec::new();
    for _ in &order {
        pauses.push(env.rng.between(Duration::ZERO, Duration::from_millis(max_gap_ms)));
    }
    env.group.start_staggered(&order, &pauses).await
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
