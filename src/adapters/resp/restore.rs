//! Chooses between the two errors of a `RESTORE` with a bad time or payload.
//!
//! Invariant: the node only reads whether the key exists, which works at every feature level.

use bytes::Bytes;

use crate::command::key::busy_key;
use crate::command::{Command, Error, KeyCommand, Reply};

/// What the node is asked in its place.
pub(super) fn probe(key: Bytes) -> Command {
    KeyCommand::Exists { keys: vec![key] }.into()
}

/// What the client gets, by the node's reply to [`question`].
pub(super) fn refusal(exists: &Reply, error: Error) -> Reply {
    Reply::Error(if *exists == Reply::Integer(1) { busy_key() } else { error })
}
