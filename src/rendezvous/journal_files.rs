//! The files of journals, and the way from them back to a state.
//!
//! Owns their names and their form. Does not decide who writes one. Invariant: a journal counts only when its base is there, and
//! only up to its first entry that is not whole.
//!
//! ```text
//! <node id>.<generation>.base      a backup
//! <node id>.<generation>.entries   a snapshot file without an end. Head: the index of the base. Each chunk: index and entry
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::time::Duration;

use super::place::MeetingPlace;
use super::saved::{SIZE_MAX, create_private, too_large};
use crate::codec;
use crate::command::Entry;
use crate::consensus::Backup;
use crate::ids::NodeId;
use crate::keyspace::Limits;
use crate::storage::{BackupFile, Encoder};

/// Names one journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JournalName {
    pub(super) node: NodeId,
    pub(super) generation: u64,
}

impl JournalName {
    pub(super) fn base(self) -> String {
        format!("{}.{}.base", self.node, self.generation)
    }

    pub(super) fn entries(self) -> String {
        format!("{}.{}.entries", self.node, self.generation)
    }

    /// The journal to which a file belongs, also an unfinished one.
    fn of_file(file: &str) -> Option<Self> {
        let mut parts = file.split('.');
        let (node, generation) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        matches!(parts.next()?, "base" | "entries").then_some(Self { node, generation })
    }
}

/// Appends entries to one journal.
#[derive(Debug)]
pub(super) struct JournalWriter {
    name: JournalName,
    file: File,
    encoder: Encoder,
    bytes: u64,
}

impl JournalWriter {
    /// Begins the entries behind a base that stands at `index`.
    pub(super) fn create(place: &MeetingPlace, name: JournalName, index: u64) -> io::Result<Self> {
        let mut file = create_private(&place.path().join(name.entries()))?;
        let (encoder, head) = Encoder::begin(&codec::encode(&index));
        file.write_all(&head)?;
        Ok(Self { name, file, encoder, bytes: 0 })
    }

    pub(super) const fn name(&self) -> JournalName {
        self.name
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn append(&mut self, index: u64, entry: &Entry) -> io::Result<()> {
        let piece = self.encoder.chunk(&codec::encode(&(index, entry)));
        self.bytes = self.bytes.saturating_add(piece.len() as u64);
        if self.bytes > (SIZE_MAX * 2_u64).as_u64() {
            return Err(too_large(SIZE_MAX * 2_u64));
        }
        self.file.write_all(&piece)
    }

    /// Marks both files as fresh. Fails when one is gone.
    pub(super) fn touch(&self, place: &MeetingPlace) -> io::Result<()> {
        [self.name.base(), self.name.entries()].iter().try_for_each(|name| {
            let file = File::options().write(true).open(place.path().join(name))?;
            let modified = file.metadata()?.modified()?;
            file.set_modified(modified + modified.elapsed().unwrap_or_default())
        })
    }
}

impl MeetingPlace {
    /// Lists the journals, whole or not. A folder that cannot be read has none.
    pub(super) fn journals(&self) -> BTreeSet<JournalName> {
        self.names().unwrap_or_default().iter().filter_map(|it| JournalName::of_file(it)).collect()
    }

    /// Lists those that a cluster may begin with.
    pub(super) fn young_journals(&self, age_max: Duration) -> Vec<JournalName> {
        let is_usable = |name: &JournalName| {
            self.path().join(name.base()).exists()
                && self.age(&name.entries()).is_ok_and(|age| age < age_max)
        };
        self.journals().into_iter().filter(is_usable).collect()
    }

    /// Removes the files of some journals, on another thread: large ones take long.
    pub(super) async fn remove_journals(&self, is_meant: impl Fn(JournalName) -> bool) {
        let mut files = self.names().unwrap_or_default();
        files.retain(|file| JournalName::of_file(file).is_some_and(&is_meant));
        for file in files {
            let path = self.path().join(file);
            // Another process may have removed it. One that stays is found by the next look.
            let _removed = tokio::task::spawn_blocking(|| fs::remove_file(path)).await;
        }
    }

    /// Gives the state of the journal that reaches furthest and can be read. Blocks.
    pub(super) fn replay(&self, mut journals: Vec<JournalName>, limits: Limits) -> Option<Backup> {
        journals.sort_by_cached_key(|name| {
            let (first, entries) = self.entries(*name)?;
            Some(entries.last().map_or(first, |(index, _)| index))
        });
        journals.into_iter().rev().find_map(|name| {
            let mut entries = self.entries(name).into_iter().flat_map(|(_, entries)| entries);
            let base = self.path().join(name.base());
            let state = Backup::replay(&base, limits, &mut entries);
            state.map_err(|error| self.set_aside(&base, &error)).ok()
        })
    }

    /// The index of a journal's base, and its entries.
    fn entries(&self, name: JournalName) -> Option<(u64, impl Iterator<Item = (u64, Entry)>)> {
        let file = BackupFile::open(&self.path().join(name.entries())).ok()?;
        let mut pieces = file.map_while(Result::ok);
        let first = codec::decode(&pieces.next()?).ok()?;
        Some((first, pieces.map_while(|piece| codec::decode(&piece).ok())))
    }
}
