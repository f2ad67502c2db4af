//! Keeps a *trial* from taking a lock. That is the start of a new release in an empty cluster of its
//! own, in which every lock is free, although the real fleet may hold it.
//!
//! A claim is refused. A write that only creates a key is reported as refused, but takes effect,
//! because a game may use it to set a default that it then reads.

use quorate_data::command::string::Condition;
use quorate_data::command::{Command, HashCommand, Operation, Reply, Request, StringCommand};

use crate::node::Node;

pub(in crate::node) const VARIABLE: &str = "QUORATE_TRIAL";

impl Node {
    pub(crate) fn is_trial(&self) -> bool {
        self.0.is_trial
    }
}

/// Returns the reply of `operation` for a key that exists, if it can serve as a lock.
#[expect(clippy::wildcard_enum_match_arm, reason = "few commands take a lock")]
fn refusal(operation: &Operation) -> Option<Reply> {
    match &operation.command {
        // The matchmaking driver lists a room in this way.
        Command::Hash(HashCommand::SetIfAbsent { key, .. }) if key.ends_with(b"roomcaches") => None,
        Command::String(StringCommand::Set {
            condition: Condition::Missing, reply_old, ..
        }) => Some(if *reply_old { Reply::Bulk(VARIABLE.into()) } else { Reply::Nil }),
        Command::String(StringCommand::SetNew { .. } | StringCommand::SetManyNew { .. })
        | Command::Hash(HashCommand::SetIfAbsent { .. }) => Some(Reply::Integer(0)),
        _ => None,
    }
}

pub(in crate::node) fn takes_lock(request: &Request) -> bool {
    request.as_slice().iter().any(|operation| refusal(operation).is_some())
}

/// Changes `reply` as if another process held each lock that `request` takes.
pub(in crate::node) fn refuse_locks(request: &Request, reply: &mut Reply) {
    let replies = match (request, reply) {
        (Request::Transaction { .. }, Reply::Array(replies)) => &mut replies[..],
        (_, reply) => std::slice::from_mut(reply),
    };
    for (operation, reply) in request.as_slice().iter().zip(replies) {
        if matches!(reply, Reply::Ok | Reply::Nil | Reply::Integer(1))
            && let Some(refusal) = refusal(operation)
        {
            *reply = refusal;
        }
    }
}
