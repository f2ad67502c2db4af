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
    /// Checks that a text is a script.
    ///
    /// # Errors
    /// With Redis' text when it is none.
    fn check(&mut self, name: ScriptName, body: &Bytes) -> Result<(), Error>;

    /// Tells whether the scripts of the entry have had their time, so that those which were not run yet should not be.
    fn is_late(&self) -> bool;

    /// Runs a script, or a function of the library `body`. What it has written when it fails stays, as in Redis.
    ///
    /// # Errors
    /// When it was stopped: then nothing of it may stay.
    fn run(&mut self, script: &Run, body: &Bytes, calls: &mut dyn Calls) -> Result<Reply, Stopped>;

    /// Runs the code of a library, and gives it with its functions, or Redis' error.
    ///
    /// # Errors
    /// When it was stopped.
    fn load_library(&mut self, _code: &Bytes) -> Result<Result<Library, Error>, Stopped> {
        Ok(Err(Error::text("ERR this interpreter has no functions")))
    }
}

/// Why a script was stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stopped {
    /// What its caller gets.
    pub error: Error,
    /// Whether its time was up: then those behind it in the same entry are not run at all, so that others wait no longer.
    pub is_late: bool,
}

/// What a script can call.
pub trait Calls {
    /// A number that differs from script to script, for what scripts draw at random.
    fn rng_seed(&self) -> u64;

    /// The user for whom the script runs, if that lacks any right.
    fn user(&self) -> Option<Arc<User>> {
        None
    }

    /// Forbids the script to write.
    fn forbid_writes(&mut self);

    /// Executes a command, its name first.
    ///
    /// # Errors
    /// When the script has written more than a log entry takes, and is to be stopped.
    fn call(&mut self, words: &[Bytes]) -> Result<Reply, Stopped>;
}

/// The bounds of what scripts do to the log.
#[derive(Clone, Copy, Debug)]
pub struct ScriptLimits {
    /// The most bytes of what the scripts of an entry write and reply.
    pub bytes_max: usize,
    /// The longest key.
    pub key_max: usize,
}

/// The scripts of one entry while they are run.
#[derive(Debug)]
pub(crate) struct SpeculativeRun {
    pub(crate) interpreter: Box<dyn Interpreter>,
    pub(crate) limits: ScriptLimits,
    /// What each script did, in their order; none for one that has yet to be run.
    pub(crate) results: VecDeque<Option<Ran>>,
    pub(crate) stopped: Option<Stopped>,
    pub(crate) pubsub: ScriptPubSub,
}
