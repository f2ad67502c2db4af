//! Runs Lua scripts. The caller executes their commands.
//!
//! Wraps `mlua` with a sandboxed environment and resource limits. Invariants: scripts share no
//! state, except the functions of one library; a script that exceeds its limits is stopped.
//!
//! # How scripts behave
//!
//! Scripts and functions run as in Redis 7.2, but on the leader, and the other nodes receive their
//! writes. A script that is loaded on one node is available on all. `[scripts]` in
//! `config/node.toml` lists the limits.
//!
//! - A script takes effect at most once, even if the leader dies.
//! - As in Redis, an error in the middle does not undo earlier writes. But a script that exceeds a
//!   limit, or is stopped by `SCRIPT KILL` or `FUNCTION KILL`, has no effect at all.
//! - `PUBLISH` returns 0, and the message is delivered after the script's writes; see
//!   `src/data/keyspace/messages.rs`.
//! - `TIME` returns the cluster's time, which does not advance during the script.
//! - `math.random` gives different numbers in each run, unless the script seeds it.
//!
//! # Functions
//!
//! Function libraries are replicated, and are included in backups and RDB files. `FLUSHALL` keeps
//! them. `FUNCTION DUMP` and `FUNCTION RESTORE` use the same payloads as Redis.
//!
//! - A library's local variables are not replicated, so keep state in keys. The variables are reset
//!   when the leader changes or a function is killed, and a call that has to be run again changes
//!   them twice.
//! - The flag `no-writes` works as in Redis. With `allow-oom`, a function may exceed the memory
//!   limit by a quarter, or by 64 MiB if that is more. Other flags have no effect.
//! - In `FUNCTION STATS`, `running_script` is always nil.
//!
//! # Other differences from Redis
//!
//! - There is no `newproxy`.
//! - A library cannot have two functions whose names differ only in case.
//! - Besides the commands on keys, a script can call only `PING`, `ECHO`, `SELECT`, `TIME`,
//!   `PUBLISH`, `SPUBLISH` and `PUBSUB`.
//! - `cjson` and `cmsgpack.unpack` nest at most 128 levels, and pattern matching at most 200.
//!   `cmsgpack.pack` writes nil for tables that are nested more than 16 levels deep.
//! - A number between 2^62 and 2^63 is passed to a command with its exact digits, not in its
//!   shortest form.
//! - Some of Lua's library functions are replaced, to protect global variables and to enforce the
//!   time limit. Their error texts can differ, as for `error`, `pairs`, `rawget`, `string.gsub` and
//!   `struct.pack`.
//!
//! # `PUBSUB` in a script
//!
//! A script can call `PUBSUB`, but that takes extra round trips, because the leader does not know
//! the subscriptions on other nodes. The leader undoes the script's run. The caller's node then
//! asks all nodes, and sends the script again with their answers, for up to 8 runs in all. The
//! script still takes effect only once, and only `redis.log` shows the undone runs.
//!
//! - The word `pubsub` must appear in the script's code or among its arguments.
//! - A subscription is sure to be counted if it exists from before the call until the reply.
//! - A node that does not answer never causes a false count of 0. The script waits instead, and
//!   fails with `TRYAGAIN` after `consensus.request_timeout`. A count above 0 may lack that node's
//!   subscribers.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "values and errors of Lua are many, and most of them are alike to Redis"
)]

mod api;
mod bits;
mod fault;
mod json;
mod json_read;
mod json_settings;
mod library;
mod limits;
mod message_pack;
mod pattern;
mod random;
mod registration;
mod sandbox;
mod shebang;
mod string_lib;
mod struct_pack;
#[cfg(test)]
mod tests;
mod value;

use bytes::Bytes;

use self::library::LibraryCache;
#[doc(hidden)]
pub use self::library::read_libraries;
pub use self::limits::{Config, Limits, Watch};
use self::sandbox::Sandbox;
use self::shebang::Shebang;
use crate::command::function::Library;
use crate::command::script::{Run, ScriptName};
use crate::command::{Error, Reply};
use crate::keyspace::{Calls, Interpreter, Stopped};

/// Runs scripts, one after the other.
#[derive(Debug)]
pub struct Engine {
    limits: Limits,
    /// The Lua state for scripts. Created lazily, and discarded after a script is stopped.
    sandbox: Option<Sandbox>,
    /// The Lua state for function libraries, with the same lifecycle.
    libraries: Option<LibraryCache>,
}

impl Engine {
    /// Creates an engine. Lua is initialized on first use.
    #[must_use]
    pub const fn new(limits: Limits) -> Self {
        Self { limits, sandbox: None, libraries: None }
    }

    fn sandbox(&mut self) -> Result<&mut Sandbox, Error> {
        let sandbox = match self.sandbox.take() {
            Some(sandbox) => sandbox,
            None => Sandbox::new(&self.limits).map_err(|error| {
                let text =
                    format!("ERR Lua does not start: {}", value::one_line(&error.to_string()));
                Error::Text(text.into())
            })?,
        };
        Ok(self.sandbox.insert(sandbox))
    }
}

impl Interpreter for Engine {
    fn check(&mut self, name: ScriptName, body: &Bytes) -> Result<(), Error> {
        if name == ScriptName::FUNCTION {
            // The function's library was checked when it was loaded.
            return Ok(());
        }
        let shebang = Shebang::read(body)?;
        self.sandbox()?.compile(name, shebang.code(body))
    }

    fn load_library(&mut self, code: &Bytes) -> Result<Result<Library, Error>, Stopped> {
        self.check_library(code)
    }

    fn is_late(&self) -> bool {
        self.limits.watch.is_late()
    }

    fn run(&mut self, run: &Run, body: &Bytes, calls: &mut dyn Calls) -> Result<Reply, Stopped> {
        if run.function().is_some() {
            return self.call_function(run, body, calls);
        }
        let ready = Shebang::read(body).and_then(|shebang| {
            shebang.admit(run.is_read_only)?;
            self.limits.watch.admit()?;
            if shebang.allows_oom {
                calls.allow_oom();
            }
            if shebang.forbids_writes() {
                calls.forbid_writes();
            }
            self.sandbox()?.compile(run.name, shebang.code(body))
        });
        if let Err(error) = ready {
            return Ok(error.into());
        }
        let Some(sandbox) = &self.sandbox else { return Ok(Reply::Nil) };
        let reply = sandbox.run(run, calls);
        if reply.is_err() {
            self.sandbox = None;
        }
        reply
    }
}
