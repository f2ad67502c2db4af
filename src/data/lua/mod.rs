//! Runs Lua scripts and functions, as Redis 7.2 does. The caller executes their commands.
//!
//! Wraps `mlua` with a sandboxed environment and resource limits. Invariants: scripts share no
//! state, except the functions of one library; a script that exceeds its limits is stopped.
//!
//! Scripts run on the leader, and the other nodes receive their writes (`src/data/keyspace/lua`).
//! `docs/redis/commands.md` lists the main differences from Redis, and `[scripts]` in
//! `config/node.toml` the limits.
//!
//! | Part | Files |
//! |---|---|
//! | A Lua state, and what scripts see in it | `sandbox.rs`, `prelude.lua`, `api.rs` |
//! | Limits, and stopping a script | `limits.rs`, `fault.rs` |
//! | Flags, and function libraries | `shebang.rs`, `library.rs`, `registration.rs` |
//! | Arguments and replies | `value.rs` |
//! | The libraries `cjson`, `cmsgpack`, `struct` and `bit` | `json.rs`, `message_pack.rs`, `struct_pack.rs`, `bits.rs` |
//! | Replacements for parts of `string` and `math` | `string_lib.rs`, `pattern.rs`, `random.rs` |
//! | `PUBSUB` in a script | `src/node/redis_clients/script_pubsub.rs` |
//!
//! # Finer differences from Redis
//!
//! - As in Valkey, `server` is another name for `redis`. There is no `newproxy`.
//! - `cjson` and `cmsgpack.unpack` nest at most 128 levels, and pattern matching 200.
//!   `cmsgpack.pack` writes nil for tables that are nested deeper than 16.
//! - Of the flags, only `no-writes` and `allow-oom` have an effect. The latter may exceed the
//!   memory limit by a quarter, or by 64 MiB if that is more.
//! - Function libraries survive `FLUSHALL`, and are in backups and RDB files. `FUNCTION DUMP` and
//!   `FUNCTION RESTORE` use the payloads of Redis.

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
