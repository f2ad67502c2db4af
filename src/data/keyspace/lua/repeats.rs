//! Tracks recent library changes, so that a Redis Cluster client can repeat one on every node.
//!
//! In Redis Cluster each master has its own libraries, so clients expect the same change to succeed
//! on each. Invariant: this list is not replicated, and no logged reply depends on it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdSet;
use quorate_base::time::Timestamp;

use crate::command::Reply;
use crate::command::function::FunctionCommand;
use crate::keyspace::Keyspace;

const CHANGES_MAX: usize = 1024;
/// How long a client may take to reach all masters.
const REPEAT_MILLIS: u64 = 60_000;

/// The latest changes, newest first. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentChanges(Arc<VecDeque<Arc<Change>>>);

#[derive(Debug)]
struct Change {
    /// The name of the library, or the first name if there were several.
    name: Bytes,
    at: Timestamp,
    /// Who has reported the change to a client as a success: this node, or its light nodes.
    acknowledged_by: Mutex<BTreeSet<NodeId>>,
}

impl RecentChanges {
    pub(super) fn record(&mut self, name: &[u8], at: Timestamp) {
        let changes = Arc::make_mut(&mut self.0);
        let name = Bytes::copy_from_slice(name);
        changes.push_front(Arc::new(Change { name, at, acknowledged_by: Mutex::default() }));
        changes.truncate(CHANGES_MAX);
    }

    /// Marks a library's last change as reported. Returns `false` if it is old or already reported.
    fn acknowledge(&self, node: NodeId, name: &[u8], now: Timestamp) -> bool {
        self.0.iter().find(|change| change.name == name).is_some_and(|change| {
            now.as_millis().saturating_sub(change.at.as_millis()) <= REPEAT_MILLIS
                && change.acknowledged_by.lock().insert(node)
        })
    }
}

impl Keyspace {
    /// Turns `reply` into a success if `command` failed only because the same change was just made
    /// through another node. Each change succeeds at most once per node.
    pub fn acknowledge_function(&self, node: NodeId, command: &FunctionCommand, reply: &mut Reply) {
        // Any other code is a refusal, as for a lack of memory or permission.
        if matches!(reply, Reply::Error(error) if !error.to_string().starts_with("ERR ")) {
            return;
        }
        let name = match command {
            FunctionCommand::Load { code, .. } => self.first_installed(std::slice::from_ref(code)),
            FunctionCommand::Restore { codes, .. } => self.first_installed(codes),
            FunctionCommand::Delete { name } => self.libraries.get(name).is_none().then_some(name),
            FunctionCommand::Install { .. }
            | FunctionCommand::Flush
            | FunctionCommand::List { .. }
            | FunctionCommand::Dump
            | FunctionCommand::Stats => None,
        };
        if let Some(name) = name
            && self.libraries.1.acknowledge(node, name, self.now)
        {
            let is_load = matches!(command, FunctionCommand::Load { .. });
            *reply = if is_load { Reply::Bulk(name.clone()) } else { Reply::Ok };
        }
    }

    /// Returns the lowest name among the libraries with these sources, if all are installed.
    fn first_installed(&self, codes: &[Bytes]) -> Option<&Bytes> {
        let wanted: OrdSet<&[u8]> = codes.iter().map(|code| &**code).collect();
        let found: Vec<_> = self.libraries.iter().filter(|it| wanted.contains(&*it.code)).collect();
        found.first().filter(|_| found.len() == codes.len()).map(|library| &library.name)
    }
}
