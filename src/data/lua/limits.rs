//! The limits on a script's time and memory.
//!
//! `sandbox.rs` ends a script that exceeds them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use bytesize::ByteSize;
use quorate_base::time::duration_text;
use quorate_base::time::work::CoarseTicks;
use serde::{Deserialize, Serialize};

use super::fault::{NO_MEMORY, StopFlag};
use crate::command::Error;
use crate::keyspace::Stopped;

/// Steps between two looks at the watch; few, since one instruction can copy megabytes.
pub(super) const LOOK_INTERVAL: u32 = 100;
/// Below this size, an output is encoded too quickly to need the watch.
const WATCHED_OUTPUT_MIN: usize = 64 * 1024;

/// Enforces the time limit of scripts.
pub trait Watch: std::fmt::Debug + Send + Sync {
    /// Called before each script runs.
    ///
    /// # Errors
    /// Returns the error to reply with if the script must not run.
    fn admit(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Called periodically with the instructions run since the last call. `Some` stops the script.
    fn look(&self, instructions: u64) -> Option<Stopped>;

    /// Returns `true` if the current batch of scripts has used up its time.
    fn is_late(&self) -> bool {
        false
    }
}

/// `[scripts]`: resource limits for Lua scripts while this node is the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Config {
    /// CPU time limit per script. Default 5 s. Raised: a runaway script delays other writes for
    /// longer. Lowered: long scripts fail and have no effect.
    #[serde(with = "duration_text")]
    pub time_max: Duration,
    /// Memory limit for Lua. Default 64 MiB. Raised: a script can use more of this process's
    /// memory. Lowered: large scripts fail and have no effect.
    pub memory_max: ByteSize,
}

impl Default for Config {
    fn default() -> Self {
        Self { time_max: Duration::from_secs(5), memory_max: ByteSize::mib(64) }
    }
}

/// The resource limits of scripts.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Lua's memory limit, in bytes.
    pub memory_max: usize,
    /// The watchdog that stops long-running scripts.
    pub watch: Arc<dyn Watch>,
}

impl Limits {
    /// Creates the limits for `config`, with `watch` enforcing the time limit.
    #[must_use]
    pub fn new(config: &Config, watch: Arc<dyn Watch>) -> Self {
        let memory_max = usize::try_from(config.memory_max.as_u64()).unwrap_or(usize::MAX);
        Self { memory_max, watch }
    }
}

/// Stops the script of one sandbox when its watch says so. Cheap to clone.
#[derive(Clone)]
pub(super) struct Limiter(Arc<LimiterState>);

struct LimiterState {
    limits: Limits,
    stop: StopFlag,
    ticks: CoarseTicks,
    /// The steps of [`Limiter::check_step`] that the watch has not been told of.
    steps: AtomicU32,
}

impl Limiter {
    pub(super) fn new(limits: &Limits, stop: &StopFlag) -> Self {
        let (ticks, steps) = Default::default();
        Self(Arc::new(LimiterState { limits: limits.clone(), stop: stop.clone(), ticks, steps }))
    }

    pub(super) fn check(&self, steps: u32) -> mlua::Result<()> {
        let LimiterState { limits, stop, .. } = &*self.0;
        limits.watch.look(u64::from(steps)).map_or(Ok(()), |stopped| Err(stop.stop(stopped)))
    }

    /// Counts a step that is usually short, but can take any time, as a call of a C function does.
    pub(super) fn check_step(&self) -> mlua::Result<()> {
        let steps = self.0.steps.load(Relaxed) + 1;
        let is_due = steps >= LOOK_INTERVAL || self.0.ticks.has_ticked();
        self.0.steps.store(if is_due { 0 } else { steps }, Relaxed);
        if is_due { self.check(steps) } else { Ok(()) }
    }

    /// Checks an encoder that has written `len` bytes. A shared table is encoded once for each
    /// reference, so the output can outgrow Lua's memory.
    pub(super) fn check_output(&self, len: usize) -> mlua::Result<()> {
        if len > self.0.limits.memory_max {
            return Err(mlua::Error::MemoryError(NO_MEMORY.to_owned()));
        }
        if len < WATCHED_OUTPUT_MIN { Ok(()) } else { self.check_step() }
    }
}

pub(super) fn out_of_memory(limit: usize) -> Stopped {
    let text = format!(
        "ERR the script needs more than the {limit} bytes of memory that scripts may use (scripts.memory_max); it had no effect"
    );
    Stopped { error: Error::Text(text.into()), is_late: false }
}
