//! The limits on a script's time and memory.
//!
//! `sandbox.rs` ends a script that exceeds them.

use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

use crate::command::Error;
use crate::keyspace::Stopped;
use crate::time::duration_text;

/// Watches over the time of scripts.
pub trait Watch: std::fmt::Debug + Send + Sync {
    /// Told before each script.
    ///
    /// # Errors
    /// With the reply of a script that is not to be run.
    fn admit(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Told after so many more instructions; tells why the script must end, if it must.
    fn look(&self, instructions: u64) -> Option<Stopped>;

    /// Tells whether the scripts that were sent together have had their time.
    fn is_late(&self) -> bool {
        false
    }
}

/// `[scripts]`: what Lua scripts may use on this node while it leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// How much processor time a script may use. Default 5 s. Raised: other writes of the cluster wait longer for a script that does not end. Lowered:
    /// long scripts end with an error, and have no effect.
    #[serde(with = "duration_text")]
    pub time_max: Duration,
    /// How much memory Lua may use. Default 64 MiB. Raised: a script can take more from this process. Lowered: large scripts end with an
    /// error, and have no effect.
    pub memory_max: ByteSize,
}

impl Default for Config {
    fn default() -> Self {
        Self { time_max: Duration::from_secs(5), memory_max: ByteSize::mib(64) }
    }
}

/// What scripts may use.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The most memory of Lua, in bytes.
    pub memory_max: usize,
    /// Ends those that take too long.
    pub watch: Arc<dyn Watch>,
}

impl Limits {
    /// The limits of a configuration, with the one who watches over its time.
    #[must_use]
    pub fn new(config: &Config, watch: Arc<dyn Watch>) -> Self {
        let memory_max = usize::try_from(config.memory_max.as_u64()).unwrap_or(usize::MAX);
        Self { memory_max, watch }
    }
}

/// The end of a script that wants more memory than there is.
pub(super) fn out_of_memory(limit: usize) -> Stopped {
    let text = format!(
        "ERR the script needs more than the {limit} bytes of memory that scripts may use (scripts.memory_max); it had no effect"
    );
    Stopped { error: Error::Text(text.into()), is_late: false }
}
