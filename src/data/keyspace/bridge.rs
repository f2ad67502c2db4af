//! The keyspace as a replica of a Redis server.
//!
//! The bridge (`src/server/migration`) logs Redis' commands in numbered batches, called *steps*. This file
//! applies them, and restricts other writes meanwhile. Invariant: while the cluster is not the
//! primary, only these steps write keys. No key expires then, because a command that extends its
//! deadline may still be on its way.

use super::{Effects, Keyspace};
use crate::command::bridge::{BridgeMark, Primary};
use crate::command::script::ScriptName;
use crate::command::{BoundCommand, Command, Error, ListCommand, Operation, Reply};

pub(super) const READ_ONLY: Error = Error::text(
    "READONLY the cluster follows a Redis; write to the node that follows, or run `quorate follow --promote`",
);

impl Keyspace {
    /// Returns the bridge's state after its last step: which side takes writes, and how far
    /// replication has got. `None` if there has been no step.
    #[must_use]
    pub const fn bridge(&self) -> Option<&BridgeMark> {
        self.bridge.as_ref()
    }

    pub fn has_script(&self, name: ScriptName) -> bool {
        self.scripts.get(name).is_some()
    }

    pub(super) const fn is_replica(&self) -> bool {
        matches!(self.bridge, Some(BridgeMark { primary: Primary::Redis | Primary::Neither, .. }))
    }

    /// Applies a step if it is next in sequence. Returns its replies and counts the errors in them.
    pub(super) fn bridge_step(
        &mut self,
        mark: &BridgeMark,
        operations: &[Operation],
        effects: &mut Effects,
    ) -> Reply {
        if mark.step != self.bridge.as_ref().map_or(0, |last| last.step.saturating_add(1)) {
            return Reply::NilArray;
        }
        self.bridge = Some(mark.clone());
        effects.is_bridged = true;
        let apply = |operation| self.operation(None, None, operation, effects);
        let replies: Vec<_> = operations.iter().map(apply).collect();
        effects.is_bridged = false;
        if let Some(mark) = &mut self.bridge {
            let errors = replies.iter().filter(|reply| matches!(reply, Reply::Error(_)));
            mark.refused = mark.refused.saturating_add(errors.count() as u64);
        }
        Reply::Array(replies)
    }

    pub(super) fn replica_error(&self, command: &Command, effects: &Effects) -> Option<Error> {
        if !self.is_replica() || effects.is_bridged || !command.is_write() {
            return None;
        }
        // A script's calls are checked individually. The other commands either touch no keys or
        // only finish what a client had started.
        let is_allowed = matches!(
            command,
            Command::Script(_)
                | Command::Cluster(_)
                | Command::Publish(_)
                | Command::Claim(_)
                | Command::Bound(BoundCommand::Release { .. })
                | Command::List(ListCommand::EndWait { .. } | ListCommand::Settle { .. })
        );
        (!is_allowed).then_some(READ_ONLY)
    }
}
