//! Membership faults: nodes join, leave and are replaced under load.
//!
//! No node leaves a cluster of three, and at most two extra nodes run. A node is removed only when
//! all voters are alive. After `heal`, exactly the regular slots are occupied.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::kill::wipe;
use super::recovery::{await_recovery, await_voters, names, running};
use super::target::Target;
use super::{Family, Fault, FaultEnv, Injector, Mode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::rng::Rng;

const JOIN: Mode = "fresh nodes join";
const LEAVE: Mode = "a node leaves";
const LEADER_LEAVE: Mode = "the leader leaves";
const REPLACE: Mode = "a dead node is replaced";
const MODES: [Mode; 4] = [JOIN, LEAVE, LEADER_LEAVE, REPLACE];
const NODES_MIN: usize = 3;
const EXTRA_NODES_MAX: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Membership {
    changed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Join,
    Leave,
    Replace,
}

/// Picks a random change that is allowed with `live` nodes out of at most `max`.
fn random_step(rng: &mut Rng, live: usize, max: usize) -> Option<Step> {
    let mut steps = Vec::new();
    if live < max {
        steps.push(Step::Join);
    }
    if live > NODES_MIN {
        steps.push(Step::Leave);
    }
    // The dead node and its replacement both count for a while.
    if live > NODES_MIN && live < max {
        steps.push(Step::Replace);
    }
    rng.pick(&steps)
}

/// Returns the regular slots plus the extra ones.
pub(super) fn all_slots(env: &FaultEnv) -> Vec<usize> {
    let last = env.slots.iter().max().copied().unwrap_or(0);
    env.slots.iter().copied().chain(last + 1..=last + EXTRA_NODES_MAX).collect()
}

/// Starts `count` nodes with empty data folders.
async fn join(env: &mut FaultEnv, count: usize) -> Outcome<Vec<usize>> {
    let free = all_slots(env).into_iter().filter(|slot| env.cluster.pid(*slot).is_none());
    // Prefer the extra slots, so that the node that has left is a regular one.
    let mut free: Vec<usize> = free.collect();
    free.reverse();
    free.truncate(count);
    for slot in &free {
        wipe(env, *slot)?;
    }
    env.cluster.start_nodes(&free).await?;
    await_voters(env).await?;
    Ok(free)
}

/// Stops a node gracefully and checks that it is no longer a voter.
async fn leave(env: &mut FaultEnv, slot: usize) -> Outcome {
    let id = env
        .cluster
        .open()
        .into_iter()
        .find(|endpoint| endpoint.slot == slot)
        .map(|endpoint| endpoint.id);
    env.cluster.leave(&[slot]).await?;
    wipe(env, slot)?;
    await_voters(env).await?;
    let view = env.cluster.view().await;
    match (view.leader(), id) {
        (Some(leader), Some(id)) if leader.voters.contains(&id) => {
            Err(Failure::new(format!("n{slot} has left and still votes")))
        }
        _ => Ok(()),
    }
}

/// Kills a node permanently and starts a replacement.
async fn replace(env: &mut FaultEnv, slot: usize) -> Outcome<Vec<usize>> {
    env.cluster.kill(slot).await?;
    let joined = join(env, 1).await?;
    // The replacement may have reused the slot.
    if !joined.contains(&slot) {
        wipe(env, slot)?;
    }
    Ok(joined)
}

impl Membership {
    async fn begin(&mut self, env: &mut FaultEnv, mode: Mode) -> Outcome<String> {
        self.changed = true;
        if mode == JOIN {
            let count = 1 + env.rng.below(EXTRA_NODES_MAX);
            return Ok(names(&join(env, count).await?));
        }
        let target = if mode == LEADER_LEAVE { Target::Leader } else { Target::Follower };
        // Add a node first if fewer than three would remain.
        let joined = if env.slots.len() <= NODES_MIN && mode != REPLACE {
            format!(" after {} came", names(&join(env, 1).await?))
        } else {
            String::new()
        };
        let slots = target.choose(env).await?;
        let slot = slots.first().copied().ok_or_else(|| Failure::new("no node"))?;
        if mode == REPLACE {
            let fresh = replace(env, slot).await?;
            return Ok(format!("n{slot} by {}", names(&fresh)));
        }
        leave(env, slot).await?;
        Ok(format!("n{slot}{joined}"))
    }

    async fn apply_random_step(env: &mut FaultEnv) -> Outcome {
        let all = all_slots(env);
        let live = running(env, &all);
        match random_step(&mut env.rng, live.len(), all.len()) {
            None => Ok(()),
            Some(Step::Join) => join(env, 1).await.map(drop),
            Some(Step::Leave) => match env.rng.pick(&live) {
                Some(slot) => leave(env, slot).await,
                None => Ok(()),
            },
            Some(Step::Replace) => match env.rng.pick(&live) {
                Some(slot) => replace(env, slot).await.map(drop),
                None => Ok(()),
            },
        }
    }

    /// Refills the regular slots and removes the extra nodes.
    pub(super) async fn undo(&mut self, env: &mut FaultEnv) -> Outcome {
        if !std::mem::take(&mut self.changed) {
            return Ok(());
        }
        let live = running(env, &all_slots(env));
        let missing: Vec<usize> = env
            .serving_slots()
            .into_iter()
            .filter(|slot| env.cluster.pid(*slot).is_none())
            .collect();
        for slot in &missing {
            wipe(env, *slot)?;
        }
        if !missing.is_empty() {
            env.cluster.start_nodes(&missing).await?;
            await_voters(env).await?;
        }
        for slot in live {
            if !env.slots.contains(&slot) {
                leave(env, slot).await?;
            }
        }
        Ok(())
    }
}

impl Injector for Membership {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        MODES.to_vec()
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let mode = env.next_mode(Family::Membership, &MODES);
        match self.begin(env, mode).await {
            Ok(detail) => Fault::installed(Family::Membership, mode, detail),
            Err(failure) => Fault::indeterminate(Family::Membership, mode, failure.to_string()),
        }
    }

    async fn hold(&mut self, env: &mut FaultEnv, time: Duration) -> Outcome {
        let until = Instant::now() + time;
        loop {
            let pause = env.rng.between(Duration::from_millis(300), Duration::from_secs(3));
            sleep(pause.min(until.saturating_duration_since(Instant::now()))).await;
            if Instant::now() >= until {
                return Ok(());
            }
            self.changed = true;
            Self::apply_random_step(env).await?;
        }
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        self.undo(env).await?;
        await_recovery(env).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_size_stays_within_bounds() {
        for nodes in 3..=7 {
            let (mut rng, mut live, mut seen) = (Rng::new(Some(5)), nodes, Vec::new());
            for _ in 0..5_000 {
                match random_step(&mut rng, live, nodes + EXTRA_NODES_MAX) {
                    Some(Step::Join) => live += 1,
                    Some(Step::Leave) => live -= 1,
                    Some(Step::Replace) => {
                        assert!(live > NODES_MIN && live < nodes + EXTRA_NODES_MAX)
                    }
                    None => {}
                }
                assert!((NODES_MIN..=nodes + EXTRA_NODES_MAX).contains(&live), "{live} of {nodes}");
                seen.push(live);
            }
            assert!(
                seen.contains(&NODES_MIN) && seen.contains(&(nodes + EXTRA_NODES_MAX)),
                "{nodes}"
            );
        }
    }
}
