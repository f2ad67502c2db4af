//! Completes the replies that depend on more than the replicated state.
//!
//! A log entry must yield the same reply on every node and release, so node-specific parts are
//! added afterwards by the client's port. Amendments never change the state.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use quorate_data::command::function::FunctionCommand;
use quorate_data::command::script_notes::Trace;
use quorate_data::command::{Command, InspectCommand, Operation, Reply, Request, ScriptCommand};

use super::server::Shared;
use crate::node;
use crate::node::traffic::monitor::{LOSS_CLIENT, LOSS_COMMAND};

/// A pending fix-up of one reply.
pub(super) struct Amendment {
    request: usize,
    /// The position in a transaction.
    item: Option<usize>,
    kind: Kind,
}

enum Kind {
    /// Shows a script's calls to the monitors.
    Trace(Bytes),
    /// Hides duplicate errors: a cluster client sends `FUNCTION` commands to every master.
    Function(FunctionCommand),
    /// Corrects `OBJECT IDLETIME` for this database and key with the reads on other nodes.
    IdleTime(u8, Bytes),
}

impl Amendment {
    fn reply<'a>(&self, replies: &'a mut [Result<Reply, node::Error>]) -> Option<&'a mut Reply> {
        match (replies.get_mut(self.request)?.as_mut().ok()?, self.item) {
            (reply, None) => Some(reply),
            (Reply::Array(items), Some(item)) => items.get_mut(item),
            (_, Some(_)) => None,
        }
    }
}

impl Shared {
    /// Returns the amendments that the replies will need. Enables script tracing for `MONITOR`.
    pub(super) fn plan_amendments(&self, requests: &mut [Request]) -> Vec<Amendment> {
        let mut amendments = Vec::new();
        for (index, request) in requests.iter_mut().enumerate() {
            let is_transaction = matches!(request, Request::Transaction { .. });
            for (item, operation) in request.as_mut_slice().iter_mut().enumerate() {
                if let Some(kind) = self.plan_amendment(operation) {
                    let item = is_transaction.then_some(item);
                    amendments.push(Amendment { request: index, item, kind });
                }
            }
        }
        amendments
    }

    fn plan_amendment(&self, Operation { database, command, .. }: &mut Operation) -> Option<Kind> {
        if let Command::Script(ScriptCommand::Run(run)) = command
            && self.traffic.monitors.has_monitors()
        {
            Some(Kind::Trace(run.request_trace(RandomState::new().hash_one(0_u8))))
        } else if let Command::Script(ScriptCommand::Function(command)) = command {
            self.config.cluster.then(|| Kind::Function(command.clone()))
        } else if let Command::Inspect(InspectCommand::Idle { key }) = command {
            Some(Kind::IdleTime(*database, key.clone()))
        } else {
            None
        }
    }

    pub(super) async fn amend(
        &self,
        amendments: Vec<Amendment>,
        replies: &mut [Result<Reply, node::Error>],
    ) {
        let mut idle = Vec::new();
        let mut keys = Vec::new();
        for amendment in &amendments {
            let Some(reply) = amendment.reply(replies) else { continue };
            match &amendment.kind {
                Kind::Trace(tag) => self.show_trace(Trace::detach(reply, tag).unwrap_or_default()),
                Kind::Function(command) => self.backend.acknowledge_function(command, reply).await,
                Kind::IdleTime(database, key) if lacks_uses(reply) => {
                    idle.push(amendment);
                    keys.push((*database, key.clone()));
                }
                Kind::IdleTime(..) => {}
            }
        }
        for (amendment, seconds) in idle.into_iter().zip(self.backend.idle_times(&keys).await) {
            if let Some((reply, seconds)) = amendment.reply(replies).zip(seconds) {
                *reply = Reply::Integer(seconds);
            }
        }
    }

    fn show_trace(&self, trace: Trace) {
        for (database, words) in trace.calls {
            self.traffic.show(database, &"lua", &words);
        }
        if trace.lost > 0 {
            let words = [LOSS_COMMAND.into(), trace.lost.to_string().into()];
            self.traffic.show(0, &LOSS_CLIENT, &words);
        }
    }
}

/// Returns `true` if this `OBJECT IDLETIME` reply needs the access times of all nodes.
fn lacks_uses(reply: &Reply) -> bool {
    let Reply::Error(error) = reply else { return matches!(reply, Reply::Integer(1..)) };
    // The keyspace gives this code whenever it has no time of its own to tell.
    error.to_string().starts_with("ERR ")
}
