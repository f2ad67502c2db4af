//! Cuts the contents of a hash or set, and then its changes, into small pages for a program that
//! keeps a live view of it. A large key then does not block other tasks.
//!
//! Invariant: the snapshot is linearizable, so a view that starts again, here or at another
//! replica, never goes back in time.

use std::collections::VecDeque;

use quorate_cluster::{ChangeQueue, CopyGuard, EntryChanges};
use quorate_data::keyspace::follow::{Contents, FieldChange, FollowedKey};
use serde::{Deserialize, Serialize};

use crate::node::listings::ROOMS_KEY;
use crate::node::{Error, Node};

/// A page ends once its fields have reached this size in memory.
const PAGE_BYTES: usize = 128 * 1024;

/// How a follower must apply the fields of a [`Page`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PageKind {
    /// They replace all that it has.
    Snapshot,
    /// An empty snapshot of a key that is neither a hash nor a set.
    WrongType,
    /// They change what it has.
    Changes,
}

/// A run of the fields of a snapshot, or of changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) kind: PageKind,
    pub(crate) fields: Vec<FieldChange>,
    /// Whether the next page continues this one.
    pub(super) has_more: bool,
}

/// The pages of one key, up to the first gap.
#[derive(Debug)]
pub(super) struct Pages {
    /// `None` once the whole snapshot has been read.
    contents: Option<Contents>,
    queue: ChangeQueue,
    taken: VecDeque<EntryChanges>,
    /// The next field of `contents`, or else of the first entry in `taken`.
    position: usize,
}

impl Pages {
    /// Takes a snapshot of `key`. The guard is needed no longer: giving up the copy is a gap.
    pub(super) async fn open(
        node: &Node,
        _copy: CopyGuard,
        key: FollowedKey,
    ) -> Result<Self, Error> {
        let deadline = node.consensus().deadline();
        node.quorum().confirm(deadline).await?;
        if key.0 == 0 && key.1 == ROOMS_KEY {
            node.counts().await_counts(deadline).await?;
        }
        let (contents, queue) = node.consensus().follow_key(key);
        Ok(Self { contents: Some(contents), queue, taken: VecDeque::new(), position: 0 })
    }

    /// Waits for the next page. Returns `None` at a gap.
    pub(super) async fn next(&mut self) -> Option<Page> {
        let kind = match &self.contents {
            Some(contents) if contents.is_wrong_type() => PageKind::WrongType,
            Some(_) => PageKind::Snapshot,
            None => PageKind::Changes,
        };
        if kind == PageKind::Changes && self.taken.is_empty() {
            self.taken = self.queue.take().await?;
        } else {
            // Let other tasks run between the pages of a large hash.
            tokio::task::yield_now().await;
        }
        let mut fields = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && let Some(field) = self.next_field()
        {
            bytes += field.size();
            fields.push(field);
        }
        Some(Page { kind, fields, has_more: self.contents.is_some() || !self.taken.is_empty() })
    }

    /// Returns `None` at the end of the snapshot, and at the end of the changes taken so far.
    fn next_field(&mut self) -> Option<FieldChange> {
        if let Some(contents) = &self.contents {
            let Some((field, value)) = contents.at(self.position) else {
                self.contents = None;
                self.position = 0;
                return None;
            };
            self.position += 1;
            return Some(FieldChange { field, value: Some(value), has_more: false });
        }
        let entry = self.taken.front()?;
        let change = entry.get(self.position).cloned();
        self.position += 1;
        if self.position >= entry.len() {
            self.taken.pop_front();
            self.position = 0;
        }
        change
    }
}
