//! The replicated libraries of Lua functions, and what the `FUNCTION` commands do to them.
//!
//! The leader runs their code in [`SpeculativeRun::load_libraries`]; applying runs no Lua.
//! Invariants: function names are unique ignoring case; a refused command changes nothing.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ordered::OrdMap;

use super::interpreter::{SpeculativeRun, Stopped};
use super::repeats::RecentChanges;
use super::speculative_run::entry_too_large;
use crate::command::function::{
    BYTES_MAX, FLAGS, FUNCTIONS_MAX, Function, FunctionCommand, Library, Policy, error_quoting,
    not_found, too_many,
};
use crate::command::glob::Glob;
use crate::command::script::{Ran, Run, no_script};
use crate::command::{Error, Level, Reply, ScriptCommand, subscribers};
use crate::keyspace::cost::footprint::{FUNCTION_COST, Footprint, cost_of};
use crate::keyspace::{Effects, Keyspace};
use crate::rdb;

/// All libraries. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Libraries(Arc<Inner>, pub(super) RecentChanges);

#[derive(Clone, Debug, Default)]
struct Inner {
    by_name: OrdMap<Bytes, Arc<StoredLibrary>>,
    /// Keyed by lowercase function name.
    by_function: OrdMap<Vec<u8>, Arc<StoredLibrary>>,
    bytes: usize,
}

#[derive(Debug)]
struct StoredLibrary {
    library: Library,
    mentions_pubsub: bool,
}

impl Libraries {
    /// Returns all libraries, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Library> {
        self.0.by_name.values().map(|stored| &stored.library)
    }

    pub fn get(&self, name: &[u8]) -> Option<&Library> {
        self.0.by_name.get(name).map(|stored| &stored.library)
    }

    /// Returns `true` if both share one allocation, which implies equality.
    pub fn is_shared_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(in crate::keyspace) fn footprint(&self) -> u64 {
        cost_of(self.0.by_function.len(), FUNCTION_COST, self.0.bytes)
    }

    /// Returns whether the code of the function's library contains the word `pubsub`, or `None` if
    /// there is no such function.
    pub(super) fn mentions_pubsub(&self, function: &[u8]) -> Option<bool> {
        self.library_of(function).map(|stored| stored.mentions_pubsub)
    }

    fn library_of(&self, name: &[u8]) -> Option<&StoredLibrary> {
        self.0.by_function.get(&name.to_ascii_lowercase()).map(|stored| &**stored)
    }

    pub(in crate::keyspace) fn restore(&mut self, library: Library) -> Result<(), &'static str> {
        self.add(library).map_err(|_| "holds libraries that do not fit together")
    }

    /// Adds a library. After an error, `self` is inconsistent and must be dropped.
    fn add(&mut self, library: Library) -> Result<(), Error> {
        let inner = Arc::make_mut(&mut self.0);
        let mentions_pubsub = subscribers::is_mentioned(&library.code);
        let stored = Arc::new(StoredLibrary { library, mentions_pubsub });
        let library = &stored.library;
        if inner.by_name.insert(library.name.clone(), Arc::clone(&stored)).is_some() {
            return Err(error_quoting("Library ", &library.name, " already exists"));
        }
        for Function { name, .. } in &library.functions {
            if inner.by_function.insert(name.to_ascii_lowercase(), Arc::clone(&stored)).is_some() {
                return Err(error_quoting("Function ", name, " already exists"));
            }
        }
        inner.bytes = inner.bytes.saturating_add(library.size());
        let count = inner.by_function.len().max(inner.by_name.len());
        if count > FUNCTIONS_MAX || inner.bytes > BYTES_MAX { Err(too_many()) } else { Ok(()) }
    }

    /// Removes a library. Returns `true` if it existed.
    fn remove(&mut self, name: &[u8]) -> bool {
        let inner = Arc::make_mut(&mut self.0);
        let Some(stored) = inner.by_name.remove(name) else { return false };
        for function in &stored.library.functions {
            inner.by_function.remove(&function.name.to_ascii_lowercase());
        }
        inner.bytes = inner.bytes.saturating_sub(stored.library.size());
        true
    }

    pub(super) fn read(&self, command: &FunctionCommand) -> Reply {
        if let FunctionCommand::List { pattern, with_code } = command {
            let pattern =
                pattern.as_ref().map_or_else(|| b"*".to_vec(), |it| it.to_ascii_lowercase());
            let glob = Glob::new(&pattern);
            let matching = self.iter().filter(|it| glob.matches(&it.name.to_ascii_lowercase()));
            return Reply::Array(matching.map(|library| describe(library, *with_code)).collect());
        }
        if matches!(command, FunctionCommand::Dump) {
            return Reply::Bulk(rdb::dump_libraries(self.iter().map(|it| &*it.code)).into());
        }
        let counts = map([
            ("libraries_count", Reply::count(self.0.by_name.len())),
            ("functions_count", Reply::count(self.0.by_function.len())),
        ]);
        // `running_script` is always nil: a read is ordered before any script in progress.
        map([("running_script", Reply::Nil), ("engines", map([("LUA", counts)]))])
    }
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    let pairs = fields.into_iter().flat_map(|(name, value)| [Reply::Bulk(name.into()), value]);
    Reply::Map(pairs.collect())
}

fn describe(library: &Library, with_code: bool) -> Reply {
    let function = |function: &Function| {
        let flags = FLAGS.iter().enumerate().filter(|(bit, _)| function.flags & (1 << bit) != 0);
        map([
            ("name", Reply::Bulk(function.name.clone())),
            ("description", Reply::bulk_or_nil(function.description.clone())),
            ("flags", Reply::Set(flags.map(|(_, flag)| Reply::Text((*flag).to_owned())).collect())),
        ])
    };
    let fields = [
        ("library_name", Reply::Bulk(library.name.clone())),
        ("engine", Reply::Bulk("LUA".into())),
        ("functions", Reply::Array(library.functions.iter().map(function).collect())),
    ];
    let code = with_code.then(|| ("library_code", Reply::Bulk(library.code.clone())));
    map(fields.into_iter().chain(code))
}

impl Keyspace {
    /// Returns the source of a script or function, and whether to cache it for `EVALSHA`.
    pub(super) fn source_of(&self, run: &Run) -> Result<(Bytes, bool), Error> {
        if let Some(name) = run.function() {
            let stored = self.libraries.library_of(name).ok_or_else(not_found)?;
            return Ok((stored.library.code.clone(), false));
        }
        let body = self.scripts.get(run.name).or(run.body.as_ref()).ok_or_else(no_script)?;
        Ok((body.clone(), self.scripts.should_keep(run.name)))
    }

    /// Adds a library from an RDB file before the log starts. Raises the feature level to 3.
    pub fn load_library(&mut self, library: Library) -> Result<(), Error> {
        self.level = self.level.max(Level::V0_3);
        self.install(&[library], Policy::Append)
    }

    /// Applies a command that needs no Lua.
    pub(super) fn function(&mut self, command: &FunctionCommand, effects: &Effects) -> Reply {
        if self.is_replica() && !effects.is_bridged {
            return crate::keyspace::bridge::READ_ONLY.into();
        }
        Reply::from_result(match command {
            FunctionCommand::Install { libraries, policy, is_load } => {
                match libraries.first().filter(|_| *is_load).map(|library| &library.name) {
                    Some(name)
                        if *policy == Policy::Append && self.libraries.get(name).is_some() =>
                    {
                        Err(error_quoting("Library '", name, "' already exists"))
                    }
                    name => self
                        .install(libraries, *policy)
                        .map(|()| name.cloned().map_or(Reply::Ok, Reply::Bulk)),
                }
            }
            FunctionCommand::Delete { name } => {
                let mut next = self.libraries.clone();
                if !next.remove(name) {
                    return Error::text("ERR Library not found").into();
                }
                next.1.record(name, self.now);
                self.replace_libraries(next);
                Ok(Reply::Ok)
            }
            FunctionCommand::Flush => {
                self.replace_libraries(Libraries::default());
                Ok(Reply::Ok)
            }
            FunctionCommand::Load { .. }
            | FunctionCommand::Restore { .. }
            | FunctionCommand::List { .. }
            | FunctionCommand::Dump
            | FunctionCommand::Stats => unreachable!("it needs Lua, or only reads"),
        })
    }

    fn install(&mut self, libraries: &[Library], policy: Policy) -> Result<(), Error> {
        let mut next =
            if policy == Policy::Flush { Libraries::default() } else { self.libraries.clone() };
        for library in libraries.iter().filter(|_| policy == Policy::Replace) {
            next.remove(&library.name);
        }
        libraries.iter().try_for_each(|library| next.add(library.clone()))?;
        let total = next.footprint().saturating_sub(self.libraries.footprint());
        self.check_growth(Footprint { total, reserved: 0 }, |limit| limit)?;
        if let Some(first) = libraries.first() {
            next.1.record(&first.name, self.now);
        }
        self.replace_libraries(next);
        Ok(())
    }
}

impl SpeculativeRun {
    /// Runs the code of the libraries in `command` and installs them.
    pub(super) fn load_libraries(
        &mut self,
        keyspace: &mut Keyspace,
        command: &FunctionCommand,
        effects: &Effects,
    ) -> Result<Ran, Stopped> {
        let (codes, policy, is_load) = if let FunctionCommand::Load { code, policy } = command {
            (std::slice::from_ref(code), *policy, true)
        } else if let FunctionCommand::Restore { codes, policy } = command {
            (codes.as_slice(), *policy, false)
        } else {
            unreachable!("nothing else needs Lua")
        };
        // Added one by one, so that the limits hold before all of them are in memory.
        let mut loaded = Libraries::default();
        for code in codes {
            if let Err(error) = self.interpreter.load_library(code)?.and_then(|it| loaded.add(it)) {
                return Ok(Ran::nothing(error));
            }
        }
        let libraries = loaded.iter().cloned().collect();
        let install = FunctionCommand::Install { libraries, policy, is_load };
        let size = codec::size_of(&install);
        let budget = self.limits.bytes_max;
        self.limits.bytes_max =
            budget.checked_sub(size).ok_or_else(|| entry_too_large(size, budget))?;
        let reply = keyspace.function(&install, effects);
        if let Reply::Error(error) = reply {
            return Ok(Ran::nothing(error));
        }
        Ok(Ran::logged_as(ScriptCommand::Function(install), keyspace.revision, reply))
    }
}
