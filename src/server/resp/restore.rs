//! Chooses the error for a `RESTORE` with an invalid TTL or payload.
//!
//! Redis reports `BUSYKEY` first if the key exists, so the port runs `EXISTS` in place of the
//! command. That is a plain read.

use bytes::Bytes;
use quorate_data::command::key::busy_key;
use quorate_data::command::{Command, Error, KeyCommand, Reply};

/// Returns the `EXISTS` command that runs instead of the invalid `RESTORE`.
pub(super) fn probe(key: Bytes) -> Command {
    KeyCommand::Exists { keys: vec![key] }.into()
}

/// Returns the error for the client, given the reply to [`probe`].
pub(super) fn refusal(exists: &Reply, error: Error) -> Reply {
    Reply::Error(if *exists == Reply::Integer(1) { busy_key() } else { error })
}
