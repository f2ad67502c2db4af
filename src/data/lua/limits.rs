//! The limits on a script's time and memory.
//!
//! `sandbox.rs` ends a script that exceeds them.

use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_base::time::duration_text;
use serde::{Deserialize, Serialize};

use crate::command::Error;
use crate::keyspace::Stopped;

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

pub(super) fn out_of_memory(limit: usize) -> Stopped {
    let text = format!(
        "ERR the script needs more than the {limit} bytes of memory that scripts may use (scripts.memory_max); it had no effect"
    );
    Stopped { error: Error::Text(text.into()), is_late: false }
}
