//! One Lua state, with the scripts' environment and their compiled code.
//!
//! Invariant: only compiled code and the local variables of libraries outlive a script.
//!
//! Some of Lua's library functions are replaced, to protect global variables and to enforce the
//! time limit. Their error texts can differ from those of Redis, as for `error`, `pairs`, `rawget`,
//! `string.gsub` and `struct.pack`.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use mlua::chunk::ChunkMode;
use mlua::debug::DebugEvent;
use mlua::{Function, HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Table, Value, VmState};
use quorate_base::ordered::OrdMap;

use super::api::{self, MISSING_COMMAND, Protocol};
use super::fault::{self, NO_MEMORY, ScriptError, StopFlag};
use super::json::Json;
use super::limits::{LOOK_INTERVAL, Limiter, Limits, out_of_memory};
use super::random::Random;
use super::value::{self, to_lua, to_reply};
use super::{bits, message_pack, string_lib, struct_pack};
use crate::command::script::{Run, ScriptName};
use crate::command::{Error, Reply};
use crate::keyspace::{Calls, Stopped};

/// Maximum number of cached compiled scripts.
const COMPILED_MAX: usize = 1000;

#[derive(Debug)]
pub(super) struct Sandbox {
    pub(super) lua: Lua,
    /// The Lua function that runs a script, given its callbacks, keys and arguments.
    run: Function,
    /// The compiled scripts, at the indexes in `slots`.
    functions: Table,
    slots: OrdMap<ScriptName, i64>,
    pub(super) stop: StopFlag,
    /// Whether a script is running. The engine's own calls between scripts must not be stopped.
    is_running: Arc<AtomicBool>,
    protocol: Protocol,
    random: Random,
    json: Json,
    pub(super) memory_max: usize,
}

impl Sandbox {
    pub(super) fn new(limits: &Limits) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        lua.set_memory_limit(limits.memory_max)?;
        lua.set_app_data(value::MemoryMax(limits.memory_max));
        let stop = StopFlag::default();
        let protocol = Protocol::default();
        let random = Random::default();
        let json = Json::default();
        let limiter = Limiter::new(limits, &stop);
        let run = build_env(&lua, limits, &limiter, &stop, &protocol, &random, &json)?;
        let functions = lua.create_table()?;
        let hook_stop = stop.clone();
        let is_running = Arc::new(AtomicBool::new(false));
        let is_watched = Arc::clone(&is_running);
        let hook = move |_: &Lua, debug: &mlua::debug::Debug<'_>| {
            if !is_watched.load(Relaxed) {
                return Ok(VmState::Continue);
            }
            // Keep raising, so that the script cannot continue by catching the error.
            if hook_stop.is_stopped() {
                return Err(mlua::Error::RuntimeError("stopped".to_owned()));
            }
            // Calls are checked too, because a C function is one instruction however long it runs.
            let is_count = debug.event() == DebugEvent::Count;
            let checked =
                if is_count { limiter.check(LOOK_INTERVAL) } else { limiter.check_step() };
            checked.map(|()| VmState::Continue)
        };
        lua.set_global_hook(
            HookTriggers::new().on_calls().every_nth_instruction(LOOK_INTERVAL),
            hook,
        )?;
        let memory_max = limits.memory_max;
        let slots = OrdMap::new();
        Ok(Self {
            lua,
            run,
            functions,
            slots,
            stop,
            is_running,
            protocol,
            random,
            json,
            memory_max,
        })
    }

    pub(super) fn compile(&mut self, name: ScriptName, body: &[u8]) -> Result<(), Error> {
        if self.slots.contains_key(&name) {
            return Ok(());
        }
        let chunk = self.lua.load(body).set_name("@user_script").set_mode(ChunkMode::Text);
        let compiled = chunk.into_function().and_then(|function| {
            if self.slots.len() >= COMPILED_MAX {
                self.functions.clear()?;
                self.slots.clear();
            }
            let slot = i64::try_from(self.slots.len()).unwrap_or(i64::MAX);
            self.functions.raw_set(slot + 1, function)?;
            Ok(slot + 1)
        });
        match compiled {
            Ok(slot) => {
                self.slots.insert(name, slot);
                Ok(())
            }
            Err(error) => {
                let text = match error {
                    mlua::Error::SyntaxError { message, .. } => message,
                    mlua::Error::MemoryError(_) => NO_MEMORY.to_owned(),
                    other => other.to_string(),
                };
                let text = value::one_line(&text);
                let text = format!("ERR Error compiling script (new function): {text}");
                Err(Error::Text(text.into()))
            }
        }
    }

    /// Runs a library with `register` as `redis.register_function`, and returns `(is_ok, error)`.
    /// Afterwards, this sandbox can serve `FCALL` but no longer `EVAL`.
    pub(super) fn register(
        &self,
        library: Function,
        register: Function,
    ) -> mlua::Result<(bool, Value)> {
        self.is_running.store(true, Relaxed);
        let outcome = self.run.call((library, register));
        self.is_running.store(false, Relaxed);
        outcome
    }

    /// Sets the callback for the next `FCALL`.
    pub(super) fn set_callback(&mut self, callback: Function) -> mlua::Result<()> {
        self.slots.insert(ScriptName::FUNCTION, 1);
        self.functions.raw_set(1, callback)
    }

    /// Runs a compiled script.
    ///
    /// # Errors
    /// Fails if the script was stopped. The sandbox must then be discarded.
    pub(super) fn run(&self, run: &Run, calls: &mut dyn Calls) -> Result<Reply, Stopped> {
        self.protocol.reset();
        self.json.reset();
        self.lua.set_app_data(api::ScriptUser(calls.user()));
        // `math.random` gives different numbers in each run, unless the script seeds it.
        let seed = calls.rng_seed();
        self.random.seed(u32::try_from((seed ^ (seed >> 32)) & 0xFFFF_FFFF).unwrap_or(0));
        let outcome = self.maybe_gc().and_then(|()| self.call(run, calls));
        if let Some(stopped) = self.stop.take() {
            return Err(stopped);
        }
        outcome.unwrap_or_else(|error| match error {
            mlua::Error::MemoryError(_) => Err(out_of_memory(self.memory_max)),
            other => {
                let text = format!("ERR {}", value::one_line(&other.to_string()));
                Ok(Error::Text(text.into()).into())
            }
        })
    }

    /// Collects garbage if usage is high: Lua does not collect when an allocation fails.
    pub(super) fn maybe_gc(&self) -> mlua::Result<()> {
        if self.lua.used_memory() > self.memory_max / 8 { self.lua.gc_collect() } else { Ok(()) }
    }

    fn call(&self, run: &Run, calls: &mut dyn Calls) -> mlua::Result<Result<Reply, Stopped>> {
        let lua = &self.lua;
        let list = |all: &[bytes::Bytes]| {
            lua.create_sequence_from(
                all.iter().map(|one| lua.create_string(one)).collect::<mlua::Result<Vec<_>>>()?,
            )
        };
        let keys = list(&run.keys)?;
        let arguments = list(&run.arguments)?;
        let slot = self.slots.get(&run.name).copied().unwrap_or(0);
        let script: Function = self.functions.raw_get(slot)?;
        let calls = RefCell::new(calls);
        let (is_ok, value): (bool, Value) = lua.scope(|scope| {
            let call =
                scope.create_function(|lua, words| match self.execute(&calls, &words)? {
                    Reply::Error(error) => Err(ScriptError::reply(error.to_string())),
                    reply => to_lua(lua, &reply, self.protocol.version()),
                })?;
            let protected = scope.create_function(|lua, words| {
                to_lua(lua, &self.execute(&calls, &words)?, self.protocol.version())
            })?;
            self.is_running.store(true, Relaxed);
            let outcome = self.run.call((script, call, protected, keys, arguments));
            self.is_running.store(false, Relaxed);
            outcome
        })?;
        if is_ok {
            return Ok(Ok(to_reply(&value, self.protocol.version(), self.memory_max)?));
        }
        let Value::Table(error) = value else { return Ok(Err(out_of_memory(self.memory_max))) };
        let field = |name: &str| error.raw_get::<Value>(name).ok().as_ref().and_then(value::text);
        let text = |name| Some(String::from_utf8_lossy(&field(name)?).into_owned());
        let mut message = text("err").unwrap_or_default();
        if let (Some(source), Some(line)) = (text("source"), text("line")) {
            message = format!("{message} script: {}, on {source}:{line}.", run.label());
        }
        Ok(Ok(Error::Text(value::one_line(&message).into()).into()))
    }

    fn execute(&self, calls: &RefCell<&mut dyn Calls>, words: &MultiValue) -> mlua::Result<Reply> {
        if words.is_empty() {
            return Ok(Error::text(MISSING_COMMAND).into());
        }
        value::check_copies(&self.lua, words)?;
        let Some(words) = value::words(words) else {
            return Ok(Error::text(
                "ERR Lua redis lib command arguments must be strings or integers",
            )
            .into());
        };
        let mut calls = calls.try_borrow_mut().map_err(|_| mlua::Error::RecursiveMutCallback)?;
        calls.call(&words).map_err(|stopped| self.stop.stop(stopped))
    }
}

/// Builds the script environment, and returns the function that runs a script in it.
fn build_env(
    lua: &Lua,
    limits: &Limits,
    limiter: &Limiter,
    stop: &StopFlag,
    protocol: &Protocol,
    random: &Random,
    json: &Json,
) -> mlua::Result<Function> {
    let globals = lua.globals();
    let env = lua.create_table()?;
    globals.for_each(|name: Value, value: Value| env.raw_set(name, value))?;
    for name in ["dofile", "loadfile", "newproxy", "print", "require", "module", "package"] {
        env.raw_set(name, Value::Nil)?;
    }
    random.install(lua, &globals.get("math")?)?;
    let libraries = lua.create_table()?;
    libraries.raw_set("redis", api::library(lua, protocol)?)?;
    libraries.raw_set("bit", bits::library(lua)?)?;
    libraries.raw_set("struct", struct_pack::library(lua)?)?;
    libraries.raw_set("cmsgpack", message_pack::library(lua, limiter.clone())?)?;
    libraries.raw_set("cjson", json.library(lua, limiter)?)?;
    let host = lua.create_table()?;
    string_lib::install(lua, &globals.get("string")?, &host, limiter.clone(), limits.memory_max)?;
    host.raw_set("libraries", libraries)?;
    host.raw_set("explain", lua.create_function(fault::to_script_value)?)?;
    let stop = stop.clone();
    host.raw_set("is_stopped", lua.create_function(move |_, ()| Ok(stop.is_stopped()))?)?;
    let location = |lua: &Lua, ()| {
        let location = fault::location(lua);
        Ok(location.map_or((None, None), |(source, _, line)| (Some(source), Some(line))))
    };
    host.raw_set("place", lua.create_function(location)?)?;
    let prelude = lua.load(include_str!("prelude.lua")).set_name(fault::PRELUDE);
    let placeless = lua.load(include_str!("placeless.lua")).set_name(fault::NO_LOCATION);
    prelude.call((host, env, placeless.call::<Table>(())?))
}
