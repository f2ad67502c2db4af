//! Copies libraries of Lua functions between the old Redis and the cluster during a migration.
//!
//! Handles the initial snapshot and write-back; later `FUNCTION` commands arrive in the replication
//! stream. Invariant: only libraries that the cluster has deleted are deleted from Redis.

use bytes::Bytes;
use quorate_base::ordered::OrdSet;
use quorate_data::command::Operation;
use quorate_data::command::function::{FunctionCommand, Library, Policy};
use quorate_data::keyspace::Libraries;
use quorate_data::rdb;

use super::error::Error;
use super::link::Link;
use super::write_back::refusal;

/// Returns operations that replace all libraries with `codes`. Each load fails independently.
pub(super) fn operations(had_any: bool, codes: Vec<Bytes>) -> impl Iterator<Item = Operation> {
    let loads =
        codes.into_iter().map(|code| FunctionCommand::Load { code, policy: Policy::Replace });
    let commands = had_any.then_some(FunctionCommand::Flush).into_iter().chain(loads);
    commands.map(|command| Operation::new(0, command.into()))
}

/// The names of the cluster's libraries that Redis may have.
#[derive(Default)]
pub(super) struct SentLibraries(OrdSet<Bytes>);

impl SentLibraries {
    pub(super) fn of(libraries: &Libraries) -> Self {
        Self(libraries.iter().map(|library| library.name.clone()).collect())
    }

    /// Sends the libraries changed since `before` (all if `None`). Returns any rejection by Redis.
    pub(super) async fn update(
        &mut self,
        link: &mut Link,
        before: Option<&Libraries>,
        current: &Libraries,
    ) -> Result<Option<String>, Error> {
        if before.is_some_and(|before| before.is_shared_with(current)) {
            return Ok(None);
        }
        let mut rejection = None;
        let deleted: Vec<_> =
            self.0.iter().filter(|name| current.get(name).is_none()).cloned().collect();
        for name in deleted {
            let reason = refusal(link.request(&[b"FUNCTION", b"DELETE", &name]).await)?;
            // With the code `ERR`, the library is missing, or this Redis has no functions at all.
            match reason.filter(|reason| !reason.starts_with("ERR ")) {
                None => drop(self.0.remove(&name)),
                reason => rejection = reason,
            }
        }
        let is_new = |it: &&Library| before.and_then(|before| before.get(&it.name)) != Some(*it);
        let changed: Vec<_> = current.iter().filter(is_new).collect();
        if !changed.is_empty() {
            self.0.extend(changed.iter().map(|library| library.name.clone()));
            // Restore all in one command, because a function may have moved between libraries.
            let payload = rdb::dump_libraries(changed.iter().map(|library| &*library.code));
            let restored = link.request(&[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"]).await;
            rejection = refusal(restored)?.or(rejection);
        }
        Ok(rejection.map(|reason| format!("Redis has refused a change of functions: {reason}")))
    }
}
