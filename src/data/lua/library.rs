//! Runs the code of libraries, and the functions that they register.
//!
//! Libraries have their own Lua state, which is only a cache: the keyspace stores their code, which
//! is rerun on a cache miss. While loading, a library has no access to data, a clock or randomness,
//! so it always registers the same functions.
//!
//! A library's local variables live only in that cache. They are reset when the leader changes or a
//! function is killed, and a call that has to be run again changes them twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{MultiValue, Table, Value};
use quorate_base::ordered::OrdMap;

use super::fault::ScriptError;
use super::limits::{Config, Limits, Watch, out_of_memory};
use super::registration::{Header, Registry};
use super::sandbox::Sandbox;
use super::{Engine, value};
use crate::command::function::{BYTES_MAX, FUNCTIONS_MAX, Function, Library, not_found, too_many};
use crate::command::script::Run;
use crate::command::{Error, Reply};
use crate::keyspace::{Calls, Stopped};

enum Failure {
    Refused(Error),
    /// The script was stopped, and the Lua state must be discarded.
    Stopped(Stopped),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

fn refusal(text: &str) -> Failure {
    Error::Text(format!("ERR {}", value::one_line(text)).into()).into()
}

fn failure(error: &mlua::Error, memory_max: usize) -> Failure {
    match error {
        mlua::Error::MemoryError(_) => Failure::Stopped(out_of_memory(memory_max)),
        mlua::Error::SyntaxError { message, .. } => {
            refusal(&format!("Error compiling function: {message}"))
        }
        other => refusal(&other.to_string()),
    }
}

/// The libraries whose code has run in one Lua state.
#[derive(Debug)]
pub(super) struct LibraryCache {
    sandbox: Sandbox,
    /// The callbacks, by lowercase function name.
    callbacks: Table,
    /// The library code and the flags of each function, by lowercase name.
    functions: OrdMap<String, (Bytes, Function)>,
    /// Total size of all cached code, including libraries that were since replaced.
    bytes: usize,
}

fn lower(name: &[u8]) -> String {
    String::from_utf8_lossy(name).to_ascii_lowercase()
}

impl LibraryCache {
    fn new(limits: &Limits) -> mlua::Result<Self> {
        let sandbox = Sandbox::new(limits)?;
        let callbacks = sandbox.lua.create_table()?;
        Ok(Self { sandbox, callbacks, functions: OrdMap::new(), bytes: 0 })
    }

    fn to_failure(&self, error: &mlua::Error) -> Failure {
        failure(error, self.sandbox.memory_max)
    }

    /// Runs a library's code. Returns the library, and its callbacks by lowercase name.
    fn run(&self, code: &Bytes) -> Result<(Library, Table), Failure> {
        if code.len() > BYTES_MAX {
            return Err(too_many().into());
        }
        let Header { name, len } = Header::read(code)?;
        let lua = &self.sandbox.lua;
        let mut registry = Registry::default();
        let outcome = self.sandbox.maybe_gc().and_then(|()| {
            let chunk = lua.load(code.get(len..).unwrap_or_default());
            let chunk =
                chunk.set_name("@user_function").set_mode(ChunkMode::Text).into_function()?;
            let callbacks = lua.create_table()?;
            let (is_ok, raised) = lua.scope(|scope| {
                let register = scope.create_function_mut(|_, arguments: MultiValue| {
                    let added = registry.add(&arguments);
                    let (name, callback) =
                        added.map_err(|error| ScriptError::reply(error.to_string()))?;
                    callbacks.raw_set(lower(&name), callback)
                })?;
                self.sandbox.register(chunk, register)
            })?;
            Ok((callbacks, (!is_ok).then_some(raised)))
        });
        if let Some(stopped) = self.sandbox.stop.take() {
            return Err(Failure::Stopped(stopped));
        }
        let functions = registry.functions;
        match outcome.map_err(|error| self.to_failure(&error))? {
            (_, Some(Value::Table(error))) => {
                let text = error.raw_get::<Value>("err").ok().as_ref().and_then(value::text);
                let text = String::from_utf8_lossy(&text.unwrap_or_default()).into_owned();
                Err(refusal(&format!("Error registering functions: {text}")))
            }
            (_, Some(_)) => Err(Failure::Stopped(out_of_memory(self.sandbox.memory_max))),
            (_, None) if functions.is_empty() => Err(refusal("No functions registered")),
            (callbacks, None) => Ok((Library { name, code: code.clone(), functions }, callbacks)),
        }
    }

    fn load(&mut self, code: &Bytes) -> Result<(), Failure> {
        // Deletions do not reach the cache, so clear it once it exceeds the keyspace's limits.
        if self.bytes.saturating_add(code.len()) > BYTES_MAX || self.functions.len() > FUNCTIONS_MAX
        {
            (self.functions, self.bytes) = (OrdMap::new(), 0);
            self.callbacks.clear().map_err(|error| self.to_failure(&error))?;
        }
        let (library, callbacks) = self.run(code)?;
        let copy = |name: Value, callback: Value| self.callbacks.raw_set(name, callback);
        callbacks.for_each(copy).map_err(|error| self.to_failure(&error))?;
        for function in library.functions {
            let function = Function { description: None, ..function };
            self.functions.insert(lower(&function.name), (code.clone(), function));
        }
        self.bytes = self.bytes.saturating_add(code.len());
        Ok(())
    }

    fn call(&mut self, run: &Run, code: &Bytes, calls: &mut dyn Calls) -> Result<Reply, Failure> {
        let name = lower(run.function().ok_or_else(not_found)?);
        let is_same = |cached: &Bytes| std::ptr::eq(&**cached, &**code) || cached == code;
        if !self.functions.get(&name).is_some_and(|(cached, _)| is_same(cached)) {
            self.load(code)?;
        }
        let entry = self.functions.get(&name).filter(|(cached, _)| is_same(cached));
        let (_, function) = entry.ok_or_else(not_found)?;
        if function.allows_oom() {
            calls.allow_oom();
        }
        if function.is_read_only() {
            calls.forbid_writes();
        } else if run.is_read_only {
            return Err(refusal("Can not execute a script with write flag using *_ro command."));
        }
        let result = self.callbacks.raw_get(name).and_then(|it| self.sandbox.set_callback(it));
        result.map_err(|error| self.to_failure(&error))?;
        self.sandbox.run(run, calls).map_err(Failure::Stopped)
    }
}

impl Engine {
    /// Runs the code of a library to find its functions.
    pub(super) fn check_library(
        &mut self,
        code: &Bytes,
    ) -> Result<Result<Library, Error>, Stopped> {
        self.with_libraries(|cache| {
            // Reloading resets the library's local variables, even if its code is unchanged.
            cache.functions.retain(|_, (cached, _)| cached != code);
            Ok(cache.run(code)?.0)
        })
    }

    /// Calls a function of the library `code`, loading the library if it is not cached.
    pub(super) fn call_function(
        &mut self,
        run: &Run,
        code: &Bytes,
        calls: &mut dyn Calls,
    ) -> Result<Reply, Stopped> {
        self.with_libraries(|cache| cache.call(run, code, calls)).map(Reply::from_result)
    }

    fn with_libraries<T>(
        &mut self,
        work: impl FnOnce(&mut LibraryCache) -> Result<T, Failure>,
    ) -> Result<Result<T, Error>, Stopped> {
        if let Err(error) = self.limits.watch.admit() {
            return Ok(Err(error));
        }
        let cache = self.libraries.take().map_or_else(|| LibraryCache::new(&self.limits), Ok);
        let cache = cache.map_err(|error| failure(&error, self.limits.memory_max));
        match cache.and_then(|cache| work(self.libraries.insert(cache))) {
            Ok(value) => Ok(Ok(value)),
            Err(Failure::Refused(error)) => Ok(Err(error)),
            Err(Failure::Stopped(stopped)) => {
                self.libraries = None;
                Err(stopped)
            }
        }
    }
}

/// Instruction limit for each library loaded from a file.
const INSTRUCTIONS_MAX: u64 = 100_000_000;

#[derive(Debug, Default)]
struct InstructionCounter(AtomicU64);

impl Watch for InstructionCounter {
    fn admit(&self) -> Result<(), Error> {
        self.0.store(0, Relaxed);
        Ok(())
    }

    fn look(&self, instructions: u64) -> Option<Stopped> {
        (self.0.fetch_add(instructions, Relaxed) > INSTRUCTIONS_MAX).then(|| {
            let text = format!("ERR the library runs more than {INSTRUCTIONS_MAX} instructions");
            Stopped { error: Error::Text(text.into()), is_late: true }
        })
    }
}

/// Evaluates the libraries of a file locally. The iterator blocks while Lua runs.
pub fn read_libraries(codes: Vec<Bytes>) -> impl Iterator<Item = Result<Library, Error>> {
    let mut engine =
        Engine::new(Limits::new(&Config::default(), Arc::new(InstructionCounter::default())));
    let check =
        move |code: Bytes| engine.check_library(&code).unwrap_or_else(|stopped| Err(stopped.error));
    codes.into_iter().map(check)
}
