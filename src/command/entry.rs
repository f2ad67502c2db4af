//! The payload of a Raft log entry: requests stamped with the leader's clock, and session events.
//!
//! Invariant: applying an entry depends only on the entry and the state before it. It never depends
//! on a clock, a random source or the node that applies it.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cluster::Agreement;
use super::eviction::Victim;
use super::{Command, Level};
use crate::ids::{NodeId, Placement, SessionId};
use crate::time::{Timestamp, UnixOffset};

/// How many databases there are; `SELECT` takes 0 to 15.
pub const DATABASES: u8 = 16;

/// With whose end goes what an operation writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Binding {
    /// With no owner: it stays until it is removed.
    #[default]
    None,
    /// With the session of the node that submitted it.
    Node,
    /// With that session or, earlier, with one client of that node: a connection at its Redis port.
    Client(u64),
}

/// One command against one of the databases 0 to 15.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// The database, below [`DATABASES`].
    pub database: u8,
    /// With whose end goes what it writes.
    pub binding: Binding,
    /// What is asked.
    pub command: Command,
}

impl Operation {
    /// An operation whose effect is bound to no owner.
    #[must_use]
    pub const fn new(database: u8, command: Command) -> Self {
        Self { database, binding: Binding::None, command }
    }
}

/// A key that a client watches, and the state it saw: EXEC is refused if the key changed since.
/// Source: Redis 7.2, `WATCH`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    /// The database of the key.
    pub database: u8,
    /// The key.
    pub key: Bytes,
    /// The keyspace's revision when the key was looked at.
    pub revision: u64,
}

/// What a client asks in one indivisible step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// One command.
    One(Operation),
    /// MULTI … EXEC: all or, if a watched key changed, nothing.
    Transaction {
        /// Must all be unchanged.
        watched: Vec<Watched>,
        /// Applied one after the other with nothing in between.
        operations: Vec<Operation>,
    },
}

impl Request {
    /// Tells whether it may change the state, so that it must go through the log.
    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Self::One(operation) => operation.command.is_write(),
            Self::Transaction { watched, operations } => {
                !watched.is_empty() || operations.iter().any(|o| o.command.is_write())
            }
        }
    }

    /// The feature level that it needs to enter the log.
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
    /// What is to be done.
    pub action: Action,
}

impl Entry {
    /// What it asks of the keyspace, in order.
    pub(crate) fn requests(&self) -> &[Request] {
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

    /// The feature level that this entry gives the cluster, if it names one. It is the only way in which the level rises.
    #[must_use]
    pub fn raises_to(&self) -> Option<Level> {
        if let Action::Agree(agreement) = &self.action { Some(agreement.level) } else { None }
    }
}

/// What a log entry does.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Opens a session; its id is the index of this entry.
    Open {
        /// Drawn by the node, so that it recognises its own entry.
        nonce: u64,
        /// The node.
        node: NodeId,
        /// Where it is reached, and what it fails together with.
        placement: Placement,
    },
    /// Requests of one node, in order. The same serial is never applied twice (Raft dissertation, section 6.3).
    Batch {
        /// The session of the node.
        session: SessionId,
        /// Grows by one with every batch of the session, from 1.
        serial: u64,
        /// The node has seen the replies of all serials up to this one; they can be forgotten.
        acknowledged: u64,
        /// What is asked.
        requests: Arc<[Request]>,
    },
    /// Ends a session and all that lives with it.
    Expire {
        /// The session.
        session: SessionId,
    },
    /// Only moves the replicated clock, so that what is due expires.
    Tick,
    /// Tells Unix time, which absolute deadlines follow. Written by a leader whose first entry it is, or whose wall clock was set.
    SetUnixTime {
        /// How far it is ahead of the replicated clock.
        offset: UnixOffset,
    },
    /// Raises the feature level, or takes over a configuration that all members have. Written by the leader.
    Agree(Box<Agreement>),
    /// Evicts keys, as far as the policy still lets them go. Written by the leader, from level 3 on.
    Evict(Vec<Victim>),
}
