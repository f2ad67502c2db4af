//! Faults that fill a node's disk.
//!
//! A node that stops must report the full disk, or the run fails. It is restarted only after space
//! has been freed. A node that keeps running is left alone.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::recovery::{await_recovery, start_staggered, write_until_exit};
use super::target::Target;
use super::{Family, Fault, FaultEnv, Injector, Mode, volume};
use crate::harness::failure::{Failure, Outcome};

const MODES: [(Mode, Target); 2] =
    [("leader's disk full", Target::Leader), ("follower's disk full", Target::Follower)];
/// Recorded when a node stops, so that reports can distinguish it from one that kept running.
const NODE_STOPPED: Mode = "a full disk stops a node, which says so";
/// Size of the writes that force the log to grow.
const WRITE_BYTES: usize = 256 * 1024;
const ENOSPC_MESSAGE: &str = "No space left on device";

#[derive(Debug, Default)]
pub(super) struct Disk {
    full_slot: Option<usize>,
    stopped: bool,
}

impl Disk {
    /// Frees the space and restarts the node if it stopped.
    pub(super) async fn undo(&mut self, env: &mut FaultEnv) -> Outcome {
        let Some(slot) = self.full_slot.take() else { return Ok(()) };
        if let Some(volume) = env.volumes.get(&slot) {
            volume.clear()?;
        }
        if !self.stopped && env.cluster.pid(slot).is_some() {
            self.check_stopped(env, slot)?;
        }
        if std::mem::take(&mut self.stopped) { start_staggered(env, &[slot]).await } else { Ok(()) }
    }

    /// If the node has stopped, checks that it reported the full disk.
    fn check_stopped(&mut self, env: &mut FaultEnv, slot: usize) -> Outcome {
        let reason = env.cluster.stopped(slot)?;
        reason.map_or(Ok(()), |reason| self.check_stop_reason(env, slot, &reason))
    }

    fn check_stop_reason(&mut self, env: &mut FaultEnv, slot: usize, reason: &str) -> Outcome {
        self.stopped = true;
        if reason.contains(ENOSPC_MESSAGE) {
            env.modes.record(&Fault::installed(Family::FullDisk, NODE_STOPPED, reason));
            return Ok(());
        }
        Err(Failure::new(format!("n{slot} stopped on a full disk and says only: {reason}")))
    }
}

impl Injector for Disk {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        MODES.iter().map(|(mode, _)| *mode).chain([NODE_STOPPED]).collect()
    }

    async fn prepare(&mut self, env: &mut FaultEnv) -> Outcome {
        volume::prepare(env).await
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let mode = env.next_mode(Family::FullDisk, &MODES.map(|(mode, _)| mode));
        let target = MODES
            .iter()
            .find(|(other, _)| *other == mode)
            .map_or(Target::Leader, |(_, target)| *target);
        let chosen = target.choose(env).await;
        let slot = match chosen.map(|slots| slots.first().copied()) {
            Ok(Some(slot)) => slot,
            Ok(None) => return Fault::skipped(Family::FullDisk, mode, "no node"),
            Err(failure) => return Fault::skipped(Family::FullDisk, mode, failure.to_string()),
        };
        let Some(volume) = env.volumes.get(&slot) else {
            return Fault::skipped(
                Family::FullDisk,
                mode,
                format!("n{slot} has no disk of its own"),
            );
        };
        self.full_slot = Some(slot);
        match volume.fill() {
            Ok(()) => Fault::installed(Family::FullDisk, mode, format!("n{slot}")),
            Err(failure) => Fault::indeterminate(Family::FullDisk, mode, failure.to_string()),
        }
    }

    async fn hold(&mut self, env: &mut FaultEnv, time: Duration) -> Outcome {
        let until = Instant::now() + time;
        if let Some(slot) = self.full_slot.filter(|_| !self.stopped)
            && let Some(reason) = write_until_exit(env, slot, WRITE_BYTES, time).await?
        {
            self.check_stop_reason(env, slot, &reason)?;
        }
        sleep(until.saturating_duration_since(Instant::now())).await;
        Ok(())
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        self.undo(env).await?;
        await_recovery(env).await
    }
}
