//! The names and the format of the *journal* files, in which a node without a data folder records
//! its writes so that they survive a crash of all processes.
//!
//! `copies.rs` reads them. Invariants: a journal counts only if its base exists; a file that
//! release 0.2.0 cannot read has a name that it ignores.
//!
//! ```text
//! feature level 2        from level 3 on
//! <node id>.<n>.base     <node id>.<n>.snapshot   the base state, in the backup format
//! <node id>.<n>.entries  <node id>.<n>.log        the base's index, then (index, entry) chunks
//! <node id>.<n>.epoch.<e>    empty; marks that the journal reached epoch e (not in 0.2.0)
//! <node id>.<n>.branch       the journal's branch; if missing, it matches any branch
//! <node id>.<n>.branch.json  history, last leader and holders (up to 0.3.0: removed, never read)
//! ```
//!
//! The entries file is a snapshot file without an end marker. Generation 0 has only records: the
//! node's position, and its promises. `journal_mark.rs` adds one file to it.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::time::Duration;

use bytes::{Buf, Bytes};
use quorate_base::ids::{Branch, FormationId, NodeId};
use quorate_base::ordered::{ColdSort, OrdSet};
use quorate_base::{codec, task};
use quorate_cluster::Record;
use quorate_data::command::{Entry, Level};
use quorate_disk::log::Encoder;

use super::cluster_dir::ClusterDir;
use super::downgrade_guard::ignore_kind;
use super::state_file::{SIZE_MAX, create_private, is_snapshot, too_large};

/// How many bytes of entries wait in memory for room on the disk.
const BACKLOG_MAX: u64 = 64 * 1024 * 1024;
const BRANCH_SUFFIX: &str = "branch";
pub(super) const RECORDS_SUFFIX: &str = "branch.json";

/// Identifies a journal and derives its file names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JournalName {
    pub(super) node: NodeId,
    pub(super) generation: u64,
    /// Whether the files use the names that release 0.2.0 ignores.
    pub(super) is_guarded: bool,
}

impl JournalName {
    pub(super) fn new(node: NodeId, generation: u64, level: Level) -> Self {
        Self { node, generation, is_guarded: level >= Level::V0_3 }
    }

    /// Returns generation 0, which holds the records that a node keeps even without a journal.
    pub(super) const fn records_only(node: NodeId) -> Self {
        Self { node, generation: 0, is_guarded: false }
    }

    pub(super) fn base(self) -> String {
        self.file(if self.is_guarded { "snapshot" } else { "base" })
    }

    pub(super) fn entries(self) -> String {
        self.file(if self.is_guarded { "log" } else { "entries" })
    }

    fn epoch(self, epoch: u64) -> String {
        self.file(&format!("epoch.{epoch}"))
    }

    pub(super) fn file(self, suffix: &str) -> String {
        format!("{}.{}.{suffix}", self.node, self.generation)
    }

    /// Returns `true` if both identify the same journal, guarded or not.
    pub(super) fn is_same(self, other: Self) -> bool {
        (self.node, self.generation) == (other.node, other.generation)
    }

    /// Returns the journal that has a file of exactly this name, even an incomplete one, and the
    /// test for that file's first bytes.
    fn from_file_name(file: &str) -> Option<(Self, FormatTest)> {
        let (node, rest) = file.split_once('.')?;
        let (generation, suffix) = rest.split_once('.')?;
        let is_format: FormatTest = match suffix {
            "base" | "base.new" | "entries" | "snapshot" | "snapshot.new" | "log" => is_snapshot,
            BRANCH_SUFFIX => is_branch,
            RECORDS_SUFFIX | "branch.json.new" => |start| start.starts_with(b"[{\"node\":"),
            // Marks and epochs have no data.
            "branch.mark" => |_| false,
            _ if suffix.strip_prefix("epoch.")?.parse::<u64>().is_ok() => |_| false,
            _ => return None,
        };
        let is_guarded = matches!(suffix, "snapshot" | "snapshot.new" | "log");
        let name =
            Self { node: node.parse().ok()?, generation: generation.parse().ok()?, is_guarded };
        (name.file(suffix) == file).then_some((name, is_format))
    }
}

type FormatTest = fn(&[u8]) -> bool;

fn is_branch(text: &[u8]) -> bool {
    str::from_utf8(text).is_ok_and(|text| Branch::parse_at(text, 1).is_some())
}

#[derive(Debug)]
enum Pending {
    /// The unwritten rest of an entry.
    Entry(Bytes),
    Record(Box<Record>),
}

/// Appends to a journal. What a full disk refuses waits in memory, so that the same journal can go
/// on without a gap, and without room for a second base.
#[derive(Debug)]
pub(super) struct JournalWriter {
    name: JournalName,
    file: File,
    encoder: Encoder,
    /// The size of all entries, and of those that are in the file.
    bytes: u64,
    written: u64,
    backlog: VecDeque<Pending>,
    formation: FormationId,
    pub(super) has_base: bool,
}

impl JournalWriter {
    /// Creates the entries file for the base that `record` describes.
    pub(super) fn create(dir: &ClusterDir, name: JournalName, record: &Record) -> io::Result<Self> {
        let mut file = create_private(&dir.path().join(name.entries()))?;
        let (encoder, head) = Encoder::begin(&codec::encode(&record.position.index));
        file.write_all(&head)?;
        let mut writer = Self {
            name,
            file,
            encoder,
            bytes: 0,
            written: 0,
            backlog: VecDeque::new(),
            formation: FormationId::NONE,
            has_base: false,
        };
        writer.write_record(dir, record)?;
        Ok(writer)
    }

    pub(super) const fn name(&self) -> JournalName {
        self.name
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Writes the record for subsequent entries, and the equivalent files for release 0.3.0.
    fn write_record(&mut self, dir: &ClusterDir, record: &Record) -> io::Result<()> {
        let formation = record.formation();
        dir.write_records(self.name, &[record])?;
        if self.formation != formation {
            create_private(&dir.path().join(self.name.epoch(formation.epoch)))?;
            create_private(&dir.path().join(self.name.file(BRANCH_SUFFIX)))?
                .write_all(formation.branch().to_string().as_bytes())?;
            self.formation = formation;
        }
        Ok(())
    }

    pub(super) fn push_entry(&mut self, index: u64, entry: &Entry) {
        let chunk = self.encoder.chunk(&codec::encode(&(index, entry)));
        self.bytes = self.bytes.saturating_add(chunk.len() as u64);
        self.backlog.push_back(Pending::Entry(chunk));
    }

    pub(super) fn push_record(&mut self, record: &Record) {
        self.backlog.pop_back_if(|last| matches!(last, Pending::Record(_)));
        self.backlog.push_back(Pending::Record(Box::new(record.clone())));
    }

    /// Writes what was pushed, in order. After an error, the next call goes on at the same byte.
    pub(super) fn flush(&mut self, dir: &ClusterDir) -> io::Result<()> {
        if self.bytes > (SIZE_MAX * 2_u64).as_u64() {
            return Err(too_large(SIZE_MAX * 2_u64));
        }
        while let Some(mut next) = self.backlog.pop_front() {
            let result = match &mut next {
                Pending::Entry(rest) => self.write_rest(rest),
                Pending::Record(record) => self.write_record(dir, record),
            };
            if result.is_err() {
                self.backlog.push_front(next);
                return result;
            }
        }
        Ok(())
    }

    fn write_rest(&mut self, rest: &mut Bytes) -> io::Result<()> {
        while !rest.is_empty() {
            match self.file.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    rest.advance(count);
                    self.written = self.written.saturating_add(count as u64);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns `true` if the files have the base and all that was pushed.
    pub(super) fn is_complete(&self) -> bool {
        self.has_base && self.backlog.is_empty()
    }

    /// Returns `true` if so much is unwritten that a new journal must replace this one.
    pub(super) const fn is_overrun(&self) -> bool {
        self.bytes.saturating_sub(self.written) > BACKLOG_MAX
    }

    /// Hard-links the files under their names for `level`, so that the journal is always complete
    /// under some name. Returns the old name if it changed.
    pub(super) fn link(
        &mut self,
        dir: &ClusterDir,
        level: Level,
    ) -> io::Result<Option<JournalName>> {
        let old = self.name;
        let new = JournalName::new(self.name.node, self.name.generation, level);
        if old.is_guarded || !new.is_guarded {
            return Ok(None);
        }
        let path = |name| dir.path().join(name);
        fs::hard_link(path(old.entries()), path(new.entries()))?;
        // A base that is still being written is renamed once it is complete.
        ignore_kind(fs::hard_link(path(old.base()), path(new.base())), io::ErrorKind::NotFound)?;
        self.name = new;
        Ok(Some(old))
    }

    /// Updates the files' modification times. Fails if a file is missing.
    pub(super) fn touch(&self, dir: &ClusterDir) -> io::Result<()> {
        let name = self.name;
        let epoch = self.formation.epoch;
        let files = [
            name.base(),
            name.entries(),
            name.epoch(epoch),
            name.file(BRANCH_SUFFIX),
            name.file(RECORDS_SUFFIX),
        ];
        files.iter().try_for_each(|file| dir.touch(file))
    }

    /// Makes the journal survive a power cut. Blocks.
    pub(super) fn sync(&self, dir: &ClusterDir) -> io::Result<()> {
        self.file.sync_data()?;
        File::options()
            .write(true)
            .open(dir.path().join(self.name.file(RECORDS_SUFFIX)))?
            .sync_data()
    }
}

impl ClusterDir {
    pub(super) fn touch(&self, name: &str) -> io::Result<()> {
        let file = File::options().write(true).open(self.path().join(name))?;
        let modified = file.metadata()?.modified()?;
        file.set_modified(modified + modified.elapsed().unwrap_or_default())
    }

    /// Atomically replaces the records of a journal.
    pub(super) fn write_records(&self, name: JournalName, records: &[&Record]) -> io::Result<()> {
        let path = self.path().join(name.file(RECORDS_SUFFIX));
        let temp_path = path.with_added_extension("new");
        create_private(&temp_path)?.write_all(&serde_json::to_vec(records)?)?;
        fs::rename(temp_path, path)
    }

    /// Returns the records of a journal. An earlier release writes none, and a power cut can leave
    /// the file empty.
    pub(super) fn read_records(&self, name: JournalName) -> Vec<Record> {
        let bytes = fs::read(self.path().join(name.file(RECORDS_SUFFIX))).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Returns a journal's formation according to the files that release 0.3.0 writes.
    pub(super) fn formation_of(&self, name: JournalName) -> Option<FormationId> {
        let branch = fs::read_to_string(self.path().join(name.file(BRANCH_SUFFIX))).ok()?;
        Branch::parse_at(&branch, self.epoch_of(name)?)
    }

    /// Lists the files of all journals. Empty if the folder is unreadable.
    ///
    /// A user's `1772366400000.1.log` has a valid name too. So the contents of some file must show
    /// that the id is a node's. That node's other files then count even if they are damaged.
    pub(super) fn journal_files(&self) -> Vec<(JournalName, String)> {
        let mut nodes = OrdSet::new();
        let mut files = Vec::new();
        for file in self.names().unwrap_or_default() {
            let Some((name, is_format)) = JournalName::from_file_name(&file) else { continue };
            if !nodes.contains(&name.node) && self.is_own(&file, &is_format) {
                nodes.insert(name.node);
            }
            files.push((name, file));
        }
        files.retain(|(name, _)| nodes.contains(&name.node));
        files
    }

    /// Lists all journals, including incomplete ones. Empty if the folder is unreadable.
    pub(super) fn journals(&self) -> OrdSet<JournalName> {
        let names = self.journal_files().into_iter().map(|(name, _)| name);
        names.filter(|it| it.generation > 0).collect()
    }

    /// Lists the journals that have a base and are younger than `age_max`.
    pub(super) fn usable_journals(&self, age_max: Duration) -> Vec<JournalName> {
        let is_usable = |name: &JournalName| {
            self.path().join(name.base()).exists()
                && self.age(&name.entries()).is_ok_and(|age| age < age_max)
        };
        self.journals().into_iter().filter(is_usable).collect()
    }

    /// Removes the matching journals on a blocking thread, since large files take long.
    pub(super) async fn remove_journals(&self, should_remove: impl Fn(JournalName) -> bool) {
        let mut files = self.journal_files();
        files.retain(|(name, _)| should_remove(*name));
        // Remove the base first: without it, the other files are ignored.
        files.cold_sort_by_key(|(name, file)| name.base() != *file);
        for (_, file) in files {
            let path = self.path().join(file);
            // Another process may have removed the file. Otherwise the next cleanup retries.
            let _removed = task::spawn_blocking(|| fs::remove_file(path)).await;
        }
    }

    fn epoch_of(&self, name: JournalName) -> Option<u64> {
        let prefix = name.file("epoch.");
        let files = self.names().unwrap_or_default();
        files.iter().filter_map(|file| file.strip_prefix(&prefix)?.parse().ok()).max()
    }
}
