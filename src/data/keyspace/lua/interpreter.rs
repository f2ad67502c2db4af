//! The two traits between the keyspace and the Lua runtime, so that neither knows the other.
//!
//! `speculative_run.rs` handles a script's calls.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::script_pubsub::ScriptPubSub;
use crate::command::function::Library;
use crate::command::script::{Ran, Run, ScriptName};
use crate::command::users::User;
use crate::command::{Error, Reply};

/// Runs Lua.
pub trait Interpreter: std::fmt::Debug + Send {
    /// Checks that `body` compiles.
    ///
    /// # Errors
    /// Returns Redis' error if it does not.
    fn check(&mut self, name: ScriptName, body: &Bytes) -> Result<(), Error>;

    /// Returns `true` if the entry's time budget is used up, so that no further script should run.
    fn is_late(&self) -> bool;

    /// Runs a script or a library function. `body` is the source of the script or library. As in
    /// Redis, a script error does not undo earlier writes.
    ///
    /// # Errors
    /// Fails if the script was aborted. All its writes must then be discarded.
    fn run(&mut self, script: &Run, body: &Bytes, calls: &mut dyn Calls) -> Result<Reply, Stopped>;

    /// Runs a library's code and returns the library with its functions, or Redis' error.
    ///
    /// # Errors
    /// Fails if the code was aborted.
    fn load_library(&mut self, _code: &Bytes) -> Result<Result<Library, Error>, Stopped> {
        Ok(Err(Error::text("ERR this interpreter has no functions")))
    }
}

/// The reason why a script was aborted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stopped {
    /// The error sent to the caller.
    pub error: Error,
    /// Whether the script timed out. Later scripts of the entry are then skipped to bound the
    /// delay.
    pub is_late: bool,
}

impl Stopped {
    /// Stops a script that its caller will run again from the start.
    #[must_use]
    pub const fn interrupted() -> Self {
        Self {
            error: Error::text("ERR the script was interrupted; it had no effect"),
            is_late: true,
        }
    }
}

/// The interface through which a running script accesses the keyspace.
pub trait Calls {
    /// Returns a per-script seed for Lua's random number generator.
    fn rng_seed(&self) -> u64;

    /// Returns the script's user, unless it is unrestricted.
    fn user(&self) -> Option<Arc<User>> {
        None
    }

    /// Makes the script read-only.
    fn forbid_writes(&mut self);

    /// Lets the script write although the state is at its limit.
    fn allow_oom(&mut self) {}

    /// Executes the command named by `words[0]`.
    ///
    /// # Errors
    /// Fails if the script must be aborted, e.g. because its writes exceed the size of a log entry.
    fn call(&mut self, words: &[Bytes]) -> Result<Reply, Stopped>;
}

/// Size limits for scripts.
#[derive(Clone, Copy, Debug)]
pub struct ScriptLimits {
    /// Maximum total size of the writes and replies of one entry's scripts.
    pub bytes_max: usize,
    /// Maximum length of a key.
    pub key_max: usize,
    /// A script is stopped at a command that touches more elements than this, or has a reply of
    /// that size.
    pub effort_max: Option<usize>,
}

/// The state of running one entry's scripts on the leader's copy-on-write clone of the keyspace.
#[derive(Debug)]
pub(crate) struct SpeculativeRun {
    pub(crate) interpreter: Box<dyn Interpreter>,
    pub(crate) limits: ScriptLimits,
    /// The result of each script in order, or `None` if it has not run.
    pub(crate) results: VecDeque<Option<Ran>>,
    /// Recorded writes to log in place of the commands that `protected.rs` has rewritten, by
    /// request and operation index.
    pub(crate) replacements: Vec<(usize, usize, Ran)>,
    pub(crate) stopped: Option<Stopped>,
    pub(crate) pubsub: ScriptPubSub,
}
