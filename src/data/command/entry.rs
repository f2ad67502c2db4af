//! The payload of a Raft log entry: requests stamped with the leader's clock, and session events.
//!
//! Invariant: applying an entry depends only on the entry and the state before it. It never depends
//! on a clock, a random source or the node that applies it.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::time::{Timestamp, UnixOffset};
use serde::{Deserialize, Serialize};

use super::cluster::Agreement;
use super::eviction::Victim;
pub use super::extensions::attachment::Attachment;
pub use super::extensions::attachment::Ticket;
pub use super::extensions::session::{SessionChange, SessionRole};
use super::{Command, Level};

/// The number of databases; `SELECT` accepts 0 to 15.
///
/// Databases are part of the formats of entries and snapshots, to which they would be expensive to
/// add later.
pub const DATABASES: u8 = 16;

/// The owner of the data that an operation writes. The data is removed when its owner ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Binding {
    /// No owner: the data stays until it is deleted.
    #[default]
    None,
    /// The session of the submitting node.
    Node,
    /// One connection to that node's Redis port. Also ends with the node's session.
    Client(u64),
}

/// One command against one of the databases 0 to 15.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// The database, below [`DATABASES`].
    pub database: u8,
    /// The owner of the written data.
    pub binding: Binding,
    /// The command to run.
    #[serde(with = "compiled_once")]
    pub command: Command,
}

// A derived impl would be compiled into each codegen unit that calls it, with all of `Command`'s.
impl Clone for Operation {
    #[inline(never)]
    fn clone(&self) -> Self {
        Self { database: self.database, binding: self.binding, command: self.command.clone() }
    }
}

/// Encodes and decodes a command as its derived impls do.
///
/// Each crate compiles the generic functions that it uses again, unless they are never inlined. For
/// the hundreds of commands, that would be half a megabyte of code in each.
mod compiled_once {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Command;

    #[inline(never)]
    pub(super) fn serialize<S: Serializer>(command: &Command, to: S) -> Result<S::Ok, S::Error> {
        command.serialize(to)
    }

    #[inline(never)]
    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Command, D::Error> {
        Command::deserialize(from)
    }
}

impl Operation {
    /// Creates an unbound operation.
    #[must_use]
    pub const fn new(database: u8, command: Command) -> Self {
        Self { database, binding: Binding::None, command }
    }
}

/// A watched key: `EXEC` aborts if it changed after `revision`. Source: Redis 7.2, `WATCH`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    /// The database of the key.
    pub database: u8,
    /// The key.
    pub key: Bytes,
    /// The keyspace's revision at the time of `WATCH`.
    pub revision: u64,
}

/// A client request that is applied atomically.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// One command.
    One(Operation),
    /// `MULTI` … `EXEC`: runs all operations, or none if a watched key changed.
    Transaction {
        /// The keys that must be unchanged.
        watched: Vec<Watched>,
        /// The operations, applied in order and without interleaving.
        operations: Vec<Operation>,
    },
}

impl Request {
    /// Returns `true` if the request writes or watches keys, and so must go through the log.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Self::One(operation) => operation.command.is_write(),
            Self::Transaction { watched, operations } => {
                !watched.is_empty() || operations.iter().any(|o| o.command.is_write())
            }
        }
    }

    /// Returns the lowest feature level at which the request may enter the log.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::One(operation) => operation.command.level(),
            Self::Transaction { operations, .. } => {
                operations.iter().map(|it| it.command.level()).fold(Level::V0_2, Level::max)
            }
        }
    }
}

/// The payload of a log entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The leader's clock when it appended the entry.
    pub at: Timestamp,
    /// The action to apply.
    pub action: Action,
}

impl Entry {
    pub fn requests(&self) -> &[Request] {
        match &self.action {
            Action::Batch { requests, .. } => requests,
            Action::Open { .. }
            | Action::Expire { .. }
            | Action::Tick
            | Action::SetUnixTime { .. }
            | Action::Agree(_)
            | Action::Evict(_) => &[],
        }
    }

    /// Returns the feature level that this entry sets, if any. Nothing else raises the level.
    #[must_use]
    pub fn raises_to(&self) -> Option<Level> {
        if let Action::Agree(agreement) = &self.action { Some(agreement.level) } else { None }
    }
}

/// The effect of a log entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Opens a session; its id is the index of this entry.
    Open {
        /// A random number by which the node recognises its own entry.
        nonce: u64,
        /// The node.
        node: NodeId,
        /// The node's address and failure domain.
        placement: Placement,
    },
    /// Requests of one node, in order. The same serial is never applied twice (Raft dissertation,
    /// section 6.3).
    Batch {
        /// The session of the node.
        session: SessionId,
        /// The sequence number of the batch within its session, starting at 1.
        serial: u64,
        /// The node has seen the replies of all serials up to this one; they can be forgotten.
        acknowledged: u64,
        /// The requests, in order.
        requests: Arc<[Request]>,
    },
    /// Ends a session and releases all state bound to it.
    Expire {
        /// The session.
        session: SessionId,
    },
    /// Advances the replicated clock, so that overdue keys expire.
    Tick,
    /// Sets the Unix time used for absolute deadlines. A leader writes it as its first entry, and
    /// when its wall clock jumps.
    SetUnixTime {
        /// Unix time minus the replicated clock.
        offset: UnixOffset,
    },
    /// Raises the feature level, or adopts settings that all members share. Written by the leader.
    Agree(Box<Agreement>),
    /// Evicts the listed keys, unless they were written or bound since the leader chose them.
    /// Written by the leader, from level 3 on.
    Evict(Vec<Victim>),
}
