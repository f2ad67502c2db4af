//! Carries libraries of Lua functions between Redis and the cluster.
//!
//! Redis' stream brings `FUNCTION` commands like any others; this file handles its snapshot, and
//! writing back. Invariant: Redis loses only libraries that the cluster has had and deleted.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::error::Error;
use super::link::Link;
use super::write_back::refusal;
use crate::command::Operation;
use crate::command::function::{FunctionCommand, Library, Policy};
use crate::keyspace::Libraries;
use crate::rdb;

/// Replaces the cluster's libraries by those of a snapshot. One that is refused does not affect the others.
pub(super) fn operations(had_any: bool, codes: Vec<Bytes>) -> impl Iterator<Item = Operation> {
    let loads =
        codes.into_iter().map(|code| FunctionCommand::Load { code, policy: Policy::Replace });
    let commands = had_any.then_some(FunctionCommand::Flush).into_iter().chain(loads);
    commands.map(|command| Operation::new(0, command.into()))
}

/// The names of the cluster's libraries that Redis may have.
#[derive(Default)]
pub(super) struct SentLibraries(BTreeSet<Bytes>);

impl SentLibraries {
    pub(super) fn of(libraries: &Libraries) -> Self {
        Self(libraries.iter().map(|library| library.name.clone()).collect())
    }

    /// Gives Redis what has changed since `before`, or all libraries. Tells what it has refused.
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
            // A Redis without functions has none to delete.
            match reason.filter(|reason| {
                !reason.contains("not found") && !reason.contains("unknown command")
            }) {
                None => drop(self.0.take(&name)),
                reason => rejection = reason,
            }
        }
        let is_new = |it: &&Library| before.and_then(|before| before.get(&it.name)) != Some(*it);
        let changed: Vec<_> = current.iter().filter(is_new).collect();
        if !changed.is_empty() {
            self.0.extend(changed.iter().map(|library| library.name.clone()));
            // Together, because a function may have moved from one to another.
            let payload = rdb::dump_libraries(changed.iter().map(|library| &*library.code));
            let restored = link.request(&[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"]).await;
            rejection = refusal(restored)?.or(rejection);
        }
        Ok(rejection.map(|reason| format!("Redis has refused a change of functions: {reason}")))
    }
}
