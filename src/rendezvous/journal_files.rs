//! The names and the format of journal files.
//!
//! `replay.rs` reads them. Invariants: a journal counts only if its base exists; a file that
//! release 0.2.0 cannot read has a name that it ignores.
//!
//! ```text
//! feature level 2        from level 3 on
//! <node id>.<n>.base     <node id>.<n>.snapshot   a backup
//! <node id>.<n>.entries  <node id>.<n>.log        a snapshot file without an end. Head: the index of the base. Each chunk: index and entry
//! <node id>.<n>.epoch.<e>                         empty. The journal has reached epoch e. Release 0.2.0 writes none
//! <node id>.<n>.branch                            the branch that it is of. Without it: any
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::time::Duration;

use super::fence::allow;
use super::place::MeetingPlace;
use super::saved::{SIZE_MAX, create_private, too_large};
use crate::codec;
use crate::command::{Entry, Level};
use crate::ids::{Branch, NodeId};
use crate::storage::Encoder;

const BRANCH: &str = "branch";

/// Names one journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JournalName {
    pub(super) node: NodeId,
    pub(super) generation: u64,
    /// Whether its files have the names that release 0.2.0 ignores.
    pub(super) is_fenced: bool,
}

impl JournalName {
    pub(super) fn new(node: NodeId, generation: u64, level: Level) -> Self {
        Self { node, generation, is_fenced: level >= Level::V0_3 }
    }

    pub(super) fn base(self) -> String {
        self.file(if self.is_fenced { "snapshot" } else { "base" })
    }

    pub(super) fn entries(self) -> String {
        self.file(if self.is_fenced { "log" } else { "entries" })
    }

    fn epoch(self, epoch: u64) -> String {
        self.file(&format!("epoch.{epoch}"))
    }

    fn file(self, ending: &str) -> String {
        format!("{}.{}.{ending}", self.node, self.generation)
    }

    /// Tells whether both name one journal, before or after it was fenced.
    pub(super) fn is(self, other: Self) -> bool {
        (self.node, self.generation) == (other.node, other.generation)
    }

    /// The journal to which a file belongs, also an unfinished one.
    fn of_file(file: &str) -> Option<Self> {
        let mut parts = file.split('.');
        let (node, generation) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let is_fenced = match parts.next()? {
            "base" | "entries" | "epoch" | BRANCH => false,
            "snapshot" | "log" => true,
            _ => return None,
        };
        Some(Self { node, generation, is_fenced })
    }
}

/// Appends entries to one journal.
#[derive(Debug)]
pub(super) struct JournalWriter {
    name: JournalName,
    file: File,
    encoder: Encoder,
    bytes: u64,
    epoch: u64,
    branch: Option<Branch>,
}

impl JournalWriter {
    /// Begins the entries behind a base that stands at `index` of `epoch`.
    pub(super) fn create(
        place: &MeetingPlace,
        name: JournalName,
        epoch: u64,
        index: u64,
    ) -> io::Result<Self> {
        create_private(&place.path().join(name.epoch(epoch)))?;
        let mut file = create_private(&place.path().join(name.entries()))?;
        let (encoder, head) = Encoder::begin(&codec::encode(&index));
        file.write_all(&head)?;
        Ok(Self { name, file, encoder, bytes: 0, epoch, branch: None })
    }

    pub(super) const fn name(&self) -> JournalName {
        self.name
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Notes the branch that the next entries are of.
    pub(super) fn mark(&mut self, place: &MeetingPlace, branch: Branch) -> io::Result<()> {
        if self.branch != Some(branch) {
            create_private(&place.path().join(self.name.file(BRANCH)))?
                .write_all(branch.to_string().as_bytes())?;
            self.branch = Some(branch);
        }
        Ok(())
    }

    /// Appends an entry that was applied in `epoch`.
    pub(super) fn append(
        &mut self,
        place: &MeetingPlace,
        (epoch, index): (u64, u64),
        entry: &Entry,
    ) -> io::Result<()> {
        if epoch > self.epoch {
            create_private(&place.path().join(self.name.epoch(epoch)))?;
            self.epoch = epoch;
        }
        let piece = self.encoder.chunk(&codec::encode(&(index, entry)));
        self.bytes = self.bytes.saturating_add(piece.len() as u64);
        if self.bytes > (SIZE_MAX * 2_u64).as_u64() {
            return Err(too_large(SIZE_MAX * 2_u64));
        }
        self.file.write_all(&piece)
    }

    /// Gives the files their names for `level` too, so that the journal is whole under some name at each moment. Gives the name
    /// before, if it was another.
    pub(super) fn link(
        &mut self,
        place: &MeetingPlace,
        level: Level,
    ) -> io::Result<Option<JournalName>> {
        let (old, new) = (self.name, JournalName::new(self.name.node, self.name.generation, level));
        if old.is_fenced || !new.is_fenced {
            return Ok(None);
        }
        let path = |name| place.path().join(name);
        fs::hard_link(path(old.entries()), path(new.entries()))?;
        // A base that is still being written is renamed when it is whole.
        allow(fs::hard_link(path(old.base()), path(new.base())), io::ErrorKind::NotFound)?;
        self.name = new;
        Ok(Some(old))
    }

    /// Marks its files as fresh. Fails when one is gone.
    pub(super) fn touch(&self, place: &MeetingPlace) -> io::Result<()> {
        [self.name.base(), self.name.entries(), self.name.epoch(self.epoch)].iter().try_for_each(
            |name| {
                let file = File::options().write(true).open(place.path().join(name))?;
                let modified = file.metadata()?.modified()?;
                file.set_modified(modified + modified.elapsed().unwrap_or_default())
            },
        )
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

    /// Tells whether a journal here is of this lineage.
    pub(super) fn has_journal_of(&self, lineage: u64) -> bool {
        let branch =
            |name: JournalName| fs::read_to_string(self.path().join(name.file(BRANCH))).ok();
        self.journals()
            .into_iter()
            .filter_map(branch)
            .any(|it| it.starts_with(&format!("{lineage:016x}")))
    }

    /// Keeps the journals of one branch, since epochs and indexes of two cannot be compared: the one given, or that of the youngest.
    pub(super) fn keep_branch(&self, journals: &mut Vec<JournalName>, branch: Option<Branch>) {
        let of = |name: &JournalName| {
            fs::read_to_string(self.path().join(name.file(BRANCH))).ok().filter(|it| !it.is_empty())
        };
        let youngest =
            || journals.iter().min_by_key(|name| self.age(&name.entries()).ok()).and_then(of);
        let Some(kept) = branch.map(|branch| branch.to_string()).or_else(youngest) else { return };
        journals.retain(|name| of(name).is_none_or(|its| its == kept));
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

    /// The last epoch that a journal has reached, if it tells.
    pub(super) fn epoch_of(&self, name: JournalName) -> Option<u64> {
        let start = name.file("epoch.");
        let files = self.names().unwrap_or_default();
        files.iter().filter_map(|file| file.strip_prefix(&start)?.parse().ok()).max()
    }
}
