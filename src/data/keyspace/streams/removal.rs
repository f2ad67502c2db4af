//! Executes XDELEX and XACKDEL of `command/streams/removal.rs`.
//!
//! Invariant: as with XACK, changing only the groups does not count as a change for `WATCH`.

use std::sync::Arc;

use bytes::Bytes;

use super::entries::Stream;
use crate::command::removal::{References, Removal};
use crate::command::{Error, Reply, StreamId};
use crate::keyspace::What;
use crate::keyspace::records::access::{Change, IfMissing, Writer};

/// The reply codes for each ID.
const NOT_FOUND: Reply = Reply::Integer(-1);
const REMOVED: Reply = Reply::Integer(1);
const STILL_NEEDED: Reply = Reply::Integer(2);

impl Writer<'_> {
    pub(super) fn stream_remove(&mut self, removal: &Removal) -> Result<Reply, Error> {
        let Removal { key, ids, .. } = removal;
        let what = Some(What::DeleteEntries);
        let replies = self.edit(key, IfMissing::Skip, what, |stream: &mut Stream| {
            let before = stream.len();
            let replies: Vec<_> = ids.iter().map(|id| remove(stream, removal, *id)).collect();
            Ok((replies, Change::when(stream.len() < before)))
        })?;
        Ok(Reply::Array(replies.unwrap_or_else(|| vec![NOT_FOUND; ids.len()])))
    }
}

fn remove(stream: &mut Stream, removal: &Removal, id: StreamId) -> Reply {
    if removal.group.as_ref().is_some_and(|name| !acknowledge(stream, name, id)) {
        return NOT_FOUND;
    }
    match removal.references {
        References::Keep => {}
        References::Delete => {
            let names: Vec<_> = stream.groups.keys().cloned().collect();
            for name in &names {
                acknowledge(stream, name, id);
            }
        }
        References::Respect => {
            if stream.groups.values().any(|group| group.last < id || group.get(id).is_some()) {
                return STILL_NEEDED;
            }
        }
    }
    let existed = stream.remove(id);
    if existed {
        stream.deleted = stream.deleted.max(id);
    }
    if existed || removal.group.is_some() { REMOVED } else { NOT_FOUND }
}

/// Acknowledges an entry for a group. Returns `true` if it was pending.
fn acknowledge(stream: &mut Stream, name: &Bytes, id: StreamId) -> bool {
    let is_pending = stream.groups.get(name).is_some_and(|group| group.get(id).is_some());
    if is_pending && let Some(mut group) = stream.groups.remove(name) {
        Arc::make_mut(&mut group).remove(id);
        stream.groups.insert(name.clone(), group);
    }
    is_pending
}
