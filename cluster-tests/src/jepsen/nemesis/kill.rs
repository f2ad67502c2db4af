//! Faults that kill and restart processes.
//!
//! No fault justifies data loss: a majority is killed only if nodes persist their state, and only
//! one node's data is wiped at a time. The next fault waits until that node is replaced.

use super::recovery::{await_recovery, names, start_staggered};
use super::target::Target;
use super::{Family, Fault, FaultEnv, Injector, Mode};
use crate::harness::failure::Outcome;

const KILL_AND_WIPE: Mode = "killed and wiped";
const MODES: [(Mode, Target); 6] = [
    ("leader killed", Target::Leader),
    ("follower killed", Target::Follower),
    ("minority killed", Target::Minority),
    ("majority killed", Target::Majority),
    ("all killed", Target::All),
    (KILL_AND_WIPE, Target::Follower),
];

#[derive(Debug, Default)]
pub(super) struct Kill {
    dead: Vec<usize>,
    should_wipe: bool,
    /// Disables wiping. Set when other faults are active too.
    pub(super) keep_data: bool,
}

impl Kill {
    /// Starts every node that was killed.
    pub(super) async fn undo(&mut self, env: &mut FaultEnv) -> Outcome {
        let dead = std::mem::take(&mut self.dead);
        if std::mem::take(&mut self.should_wipe) {
            for slot in &dead {
                wipe(env, *slot)?;
            }
        }
        start_staggered(env, &dead).await
    }
}

/// Deletes the data folder of a stopped node.
///
/// # Errors
/// Fails on an I/O error.
pub(super) fn wipe(env: &FaultEnv, slot: usize) -> Outcome {
    let folder = env.cluster.data_folder(slot);
    if folder.exists() { Ok(std::fs::remove_dir_all(folder)?) } else { Ok(()) }
}

impl Injector for Kill {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        MODES.iter().map(|(mode, _)| *mode).collect()
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let modes = MODES.map(|(mode, _)| mode);
        let last = if self.keep_data { modes.len() - 1 } else { modes.len() };
        let mut mode = env.next_mode(Family::Kill, modes.get(..last).unwrap_or(&modes));
        while self.keep_data && mode == KILL_AND_WIPE {
            mode = env.next_mode(Family::Kill, modes.get(..last).unwrap_or(&modes));
        }
        let target = MODES
            .iter()
            .find(|(other, _)| *other == mode)
            .map_or(Target::Leader, |(_, target)| *target);
        let mut slots = match target.choose(env).await {
            Ok(slots) => slots,
            Err(failure) => return Fault::skipped(Family::Kill, mode, failure.to_string()),
        };
        if slots.len() > env.minority() && !env.cluster.is_durable() {
            return Fault::skipped(Family::Kill, mode, "the nodes keep nothing on disk");
        }
        slots.extend(env.pick_bystanders().await);
        match env.cluster.kill_all(&slots).await {
            Ok(()) => {
                self.should_wipe = mode == KILL_AND_WIPE;
                self.dead.clone_from(&slots);
                Fault::installed(Family::Kill, mode, names(&slots))
            }
            Err(failure) => {
                self.dead = slots.into_iter().filter(|it| env.cluster.pid(*it).is_none()).collect();
                Fault::indeterminate(Family::Kill, mode, failure.to_string())
            }
        }
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        self.undo(env).await?;
        await_recovery(env).await
    }
}
