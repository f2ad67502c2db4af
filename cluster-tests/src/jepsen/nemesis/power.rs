//! Simulated power cuts.
//!
//! The file system is cut off before the node is killed, so that no unsynced data survives. It is
//! remounted before the node restarts.

use std::time::Duration;

use super::recovery::{await_recovery, names, start_staggered};
use super::target::Target;
use super::{Family, Fault, FaultEnv, Injector, Mode, volume};
use crate::harness::disks;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::wait_for;

const MODES: [(Mode, Target); 4] = [
    ("leader without power", Target::Leader),
    ("follower without power", Target::Follower),
    ("minority without power", Target::Minority),
    ("all without power", Target::All),
];
/// How long a killed process may keep its file system busy.
const REMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Power {
    powered_off: Vec<usize>,
}

impl Power {
    /// Mounts the disks and starts the nodes.
    pub(super) async fn undo(&mut self, env: &mut FaultEnv) -> Outcome {
        let slots = std::mem::take(&mut self.powered_off);
        for slot in &slots {
            let image = env.volumes.get(slot).and_then(volume::Volume::image);
            let image = image.ok_or_else(|| Failure::new(format!("n{slot} has no image")))?;
            wait_for("the file system to come back", REMOUNT_TIMEOUT, || {
                let mounted = image.remount();
                async move { mounted }
            })
            .await?;
        }
        let gone: Vec<usize> =
            slots.into_iter().filter(|slot| env.cluster.pid(*slot).is_none()).collect();
        start_staggered(env, &gone).await
    }
}

impl Injector for Power {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        MODES.iter().map(|(mode, _)| *mode).collect()
    }

    async fn prepare(&mut self, env: &mut FaultEnv) -> Outcome {
        volume::prepare(env).await
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let mode = env.next_mode(Family::PowerCut, &MODES.map(|(mode, _)| mode));
        let target = MODES
            .iter()
            .find(|(other, _)| *other == mode)
            .map_or(Target::Leader, |(_, target)| *target);
        let slots = match target.choose(env).await {
            Ok(slots) => slots,
            Err(failure) => return Fault::skipped(Family::PowerCut, mode, failure.to_string()),
        };
        let images: Vec<_> = slots
            .iter()
            .filter_map(|slot| env.volumes.get(slot).and_then(volume::Volume::image))
            .collect();
        if images.len() < slots.len() {
            return Fault::skipped(Family::PowerCut, mode, "a node has no image to be cut off");
        }
        let cut = disks::cut_power(&images);
        // Confirm the cut: every disk must now reject writes.
        let writable =
            images.iter().find(|it| std::fs::write(it.folder().join("alive"), b"1").is_ok());
        let writable = writable.map(|image| image.folder().display().to_string());
        self.powered_off.clone_from(&slots);
        let killed = env.cluster.kill_all(&slots).await;
        match (cut.and(killed), writable) {
            (Ok(()), None) => Fault::installed(Family::PowerCut, mode, names(&slots)),
            (Ok(()), Some(folder)) => {
                Fault::indeterminate(Family::PowerCut, mode, format!("{folder} still takes writes"))
            }
            (Err(failure), _) => Fault::indeterminate(Family::PowerCut, mode, failure.to_string()),
        }
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        self.undo(env).await?;
        await_recovery(env).await
    }
}
