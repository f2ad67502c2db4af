//! Chooses between the two errors of a `RESTORE` with a bad time or payload.
//!
//! Invariant: the node only reads whether the key exists, which works at every feature level.

use bytes::Bytes;

use crate::command::key::busy_key;
use crate::command::{Command, Error, KeyCommand, Reply};

/// Returns the `EXISTS` command that runs instead of the invalid `RESTORE`.
pub(super) fn probe(key: Bytes) -> Command {
    KeyCommand::Exists { keys: vec![key] }.into()
}

/// Returns the error for the client, given the reply to [`probe`].
pub(super) fn refusal(exists: &Reply, error: Error) -> Reply {
    Reply::Error(if *exists == Reply::Integer(1) { busy_key() } else { error })
}
