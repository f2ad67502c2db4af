//! No space left on a node's disk.
//!
//! Owns: filling it, and making space. Does not own: when that comes. Invariant: a node that stops has said that its disk is full,
//! or the run fails; one that goes on is left alone; it is started again only after there is space.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::recovery::{await_recovery, start_staggered, write_until_exit};
use super::target::Target;
use super::{Family, Fault, FaultEnv, Injector, Mode, volume};
use crate::harness::failure::{Failure, Outcome};

const MODES: [(Mode, Target); 2] =
    [("leader's disk full", Target::Leader), ("follower's disk full", Target::Follower)];
/// Counted in the books when a node stops, so that a report can tell it from one that went on.
const NODE_STOPPED: Mode = "a full disk stops a node, which says so";
/// The size of the writes that make a log ask for space.
const WRITE_BYTES: usize = 256 * 1024;
/// What the system says of a full disk.
const ENOSPC_MESSAGE: &str = "No space left on device";

/// See the head of this file.
#[derive(Debug, Default)]
pub(super) struct Disk {
    full_slot: Option<usize>,
    stopped: bool,
}

impl Disk {
    /// Makes space, and starts the node if it has stopped.
    pub(super) async fn undo(&mut self, env: &mut FaultEnv) -> Outcome {
        let Some(slot) = self.full_slot.take() else { return Ok(()) };
        if let Some(volume) = env.volumes.get(&slot) {
            volume.clear()?;
        }
        if !self.stopped && env.group.pid(slot).is_some() {
            self.check_stopped(env, slot)?;
        }
        if std::mem::take(&mut self.stopped) { start_staggered(env, &[slot]).await } else { Ok(()) }
    }

    /// Notices that the node has stopped, which it must have done for the right reason.
    fn check_stopped(&mut self, env: &mut FaultEnv, slot: usize) -> Outcome {
        let reason = env.group.stopped(slot)?;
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
