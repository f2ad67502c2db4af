//! The names and the format of the *journal* files, in which a node without a data folder records
//! its writes so that they survive the end of all processes.
//!
//! `copies.rs` reads them. Invariant: a journal counts only if its base exists, and the base gets
//! its name only when the other files are on disk.
//!
//! ```text
//! <node id>.<n>.snapshot     the base state, in the backup format
//! <node id>.<n>.log          the base's index, then (index, entry) chunks
//! <node id>.<n>.branch.json  the record: history, last leader and holders
//! <node id>.<n>.synced.json  the record at the last sync, and the id of the machine's boot
//! ```
//!
//! The entries file is a snapshot file without an end marker. Generation 0 has only records: the
//! node's position, and its promises. `journal_mark.rs` adds one file to it.
//!
//! Up to release 0.8.0, there was no `synced.json`, and at feature level 2 the first two files ended
//! in `base` and `entries`. Up to 0.3.0, `epoch.<e>` and `branch` stood for the record.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use quorate_base::ids::{Branch, FormationId, NodeId};
use quorate_base::ordered::OrdSet;
use quorate_base::{codec, task};
use quorate_cluster::Record;
use quorate_data::command::Entry;
use quorate_disk::locks;
use quorate_disk::log::Encoder;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::cluster_dir::{ClusterDir, sync_folder, touch};

/// How many bytes of entries wait in memory for room on the disk.
const BACKLOG_MAX: u64 = 64 * 1024 * 1024;
const BRANCH_SUFFIX: &str = "branch";
pub(super) const RECORDS_SUFFIX: &str = "branch.json";
const SYNCED_SUFFIX: &str = "synced.json";

/// Identifies a journal and derives its file names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JournalName {
    pub(super) node: NodeId,
    pub(super) generation: u64,
    /// Whether the files have the names that earlier releases used at feature level 2.
    has_early_names: bool,
}

impl JournalName {
    pub(super) const fn new(node: NodeId, generation: u64) -> Self {
        Self { node, generation, has_early_names: false }
    }

    /// Returns generation 0, which holds the records that a node keeps even without a journal.
    pub(super) const fn records_only(node: NodeId) -> Self {
        Self::new(node, 0)
    }

    /// Returns this journal with the names that it has in `dir`.
    pub(super) fn as_found_in(self, dir: &ClusterDir) -> Self {
        Self { has_early_names: !dir.file(&self.base()).exists(), ..self }
    }

    pub(super) fn base(self) -> String {
        self.file(if self.has_early_names { "base" } else { "snapshot" })
    }

    pub(super) fn entries(self) -> String {
        self.file(if self.has_early_names { "entries" } else { "log" })
    }

    pub(super) fn file(self, suffix: &str) -> String {
        format!("{}.{}.{suffix}", self.node, self.generation)
    }

    /// Returns the journal that has a file of exactly this name, even an incomplete one, and the
    /// test for that file's first bytes.
    fn from_file_name(file: &str) -> Option<(Self, FormatTest)> {
        let (node, rest) = file.split_once('.')?;
        let (generation, suffix) = rest.split_once('.')?;
        let kind = suffix.strip_suffix(".new").unwrap_or(suffix);
        let is_format: FormatTest = match kind {
            "base" | "entries" | "snapshot" | "log" => is_snapshot,
            BRANCH_SUFFIX => is_branch,
            RECORDS_SUFFIX => |start| start.starts_with(b"[{\"node\":"),
            SYNCED_SUFFIX => |start| start.starts_with(b"{\"boot\":"),
            // Marks and epochs have no data.
            "branch.mark" => |_| false,
            _ if suffix.strip_prefix("epoch.")?.parse::<u64>().is_ok() => |_| false,
            _ => return None,
        };
        let name = Self {
            node: node.parse().ok()?,
            generation: generation.parse().ok()?,
            has_early_names: matches!(kind, "base" | "entries"),
        };
        (name.file(suffix) == file).then_some((name, is_format))
    }
}

type FormatTest = fn(&[u8]) -> bool;

/// Returns `true` for the first bytes of a saved state, or of a journal's base or entries.
pub(super) fn is_snapshot(start: &[u8]) -> bool {
    start.starts_with(b"QUORSNAP")
}

fn is_branch(text: &[u8]) -> bool {
    str::from_utf8(text).is_ok_and(|text| Branch::parse_at(text, 1).is_some())
}

/// The contents of `synced.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Synced {
    /// `None` if the system has no boot id.
    pub(super) boot: Option<String>,
    pub(super) records: Vec<Record>,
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
    pub(super) file: Arc<File>,
    encoder: Encoder,
    /// The size of all entries, and of those that are in the file.
    bytes: u64,
    written: u64,
    backlog: VecDeque<Pending>,
    /// The last record that was written.
    record: Record,
    pub(super) has_base: bool,
    /// Set after a failed sync, because the system may drop the pages that it could not write.
    pub(super) may_have_gap: bool,
}

impl JournalWriter {
    /// Creates the entries file for the base that `record` describes.
    pub(super) fn create(dir: &ClusterDir, name: JournalName, record: &Record) -> io::Result<Self> {
        let mut file = create_private(&dir.path().join(name.entries()))?;
        let (encoder, head) = Encoder::begin(&codec::encode(&record.position.index));
        file.write_all(&head)?;
        dir.write_records(name, &[record])?;
        Ok(Self {
            name,
            file: Arc::new(file),
            encoder,
            bytes: 0,
            written: 0,
            backlog: VecDeque::new(),
            record: record.clone(),
            has_base: false,
            may_have_gap: false,
        })
    }

    pub(super) const fn record(&self) -> &Record {
        &self.record
    }

    pub(super) const fn name(&self) -> JournalName {
        self.name
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Writes the record for subsequent entries.
    fn write_record(&mut self, dir: &ClusterDir, record: &Record) -> io::Result<()> {
        dir.write_records(self.name, &[record])?;
        self.record.clone_from(record);
        Ok(())
    }

    pub(super) fn push_entry(&mut self, index: u64, entry: &Entry) {
        let chunk = self.encoder.chunk_with(|out| codec::encode_into(&(index, entry), out));
        self.bytes = self.bytes.saturating_add(chunk.len() as u64);
        self.backlog.push_back(Pending::Entry(chunk));
    }

    pub(super) fn push_record(&mut self, record: &Record) {
        self.backlog.pop_back_if(|last| matches!(last, Pending::Record(_)));
        self.backlog.push_back(Pending::Record(Box::new(record.clone())));
    }

    /// Writes what was pushed, in order. After an error, the next call goes on at the same byte.
    pub(super) fn flush(&mut self, dir: &ClusterDir) -> io::Result<()> {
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
            match self.file.as_ref().write(rest) {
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

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Returns `true` if the files have the base and all that was pushed.
    pub(super) fn is_complete(&self) -> bool {
        self.has_base && self.backlog.is_empty()
    }

    /// Returns `true` if so much is unwritten that a new journal must replace this one.
    pub(super) const fn is_overrun(&self) -> bool {
        self.bytes.saturating_sub(self.written) > BACKLOG_MAX
    }

    /// Updates the files' modification times. Fails if a file is missing.
    pub(super) fn touch(&self, dir: &ClusterDir) -> io::Result<()> {
        let name = self.name;
        let files = [name.base(), name.entries(), name.file(RECORDS_SUFFIX)];
        files.iter().try_for_each(|file| touch(&dir.file(file)))
    }
}

impl ClusterDir {
    pub(super) fn age(&self, name: &str) -> io::Result<Duration> {
        // A time in the future means that the clock was set back, and counts as age zero.
        Ok(fs::metadata(self.file(name))?.modified()?.elapsed().unwrap_or_default())
    }

    /// Writes and syncs a journal's base on another thread, and gives it its name once `others` has
    /// put the journal's other files on disk. Returns its size.
    pub(super) async fn write_base(
        &self,
        name: JournalName,
        mut chunks: mpsc::Receiver<Bytes>,
        others: impl Future<Output = io::Result<()>>,
    ) -> io::Result<u64> {
        let path = self.path().join(name.base());
        let temp_path = path.with_added_extension("new");
        let mut file = create_private(&temp_path)?;
        let write = move || {
            while let Some(chunk) = chunks.blocking_recv() {
                file.write_all(&chunk)?;
            }
            file.sync_data()?;
            file.metadata().map(|it| it.len())
        };
        let result = async {
            let size = task::spawn_blocking(write).await??;
            others.await?;
            fs::rename(&temp_path, path)?;
            let folder = self.path().to_owned();
            task::spawn_blocking(move || sync_folder(&folder)).await?.map(|()| size)
        };
        // Best effort: a cleanup removes a leftover.
        result.await.inspect_err(|_| drop(fs::remove_file(&temp_path)))
    }

    /// Atomically replaces the records of a journal.
    pub(super) fn write_records(&self, name: JournalName, records: &[&Record]) -> io::Result<()> {
        let path = self.path().join(name.file(RECORDS_SUFFIX));
        let temp_path = path.with_added_extension("new");
        create_private(&temp_path)?.write_all(&serde_json::to_vec(records)?)?;
        fs::rename(temp_path, path)
    }

    /// Replaces the copy of a journal's records that survives a power cut, once the folder is
    /// synced too. Blocks.
    pub(super) fn write_synced(&self, name: JournalName, synced: &Synced) -> io::Result<()> {
        let path = self.path().join(name.file(SYNCED_SUFFIX));
        let temp_path = path.with_added_extension("new");
        let mut file = create_private(&temp_path)?;
        file.write_all(&serde_json::to_vec(synced)?)?;
        file.sync_data()?;
        fs::rename(temp_path, path)
    }

    pub(super) fn read_synced(&self, name: JournalName) -> Option<Synced> {
        serde_json::from_slice(&fs::read(self.file(&name.file(SYNCED_SUFFIX))).ok()?).ok()
    }

    /// Returns the records of a journal, or those of its last sync if a power cut has torn them.
    pub(super) fn read_records(&self, name: JournalName) -> Vec<Record> {
        let bytes = fs::read(self.file(&name.file(RECORDS_SUFFIX))).unwrap_or_default();
        let records = serde_json::from_slice(&bytes).ok();
        records.or_else(|| Some(self.read_synced(name)?.records)).unwrap_or_default()
    }

    /// Returns a journal's formation according to the files that release 0.3.0 writes.
    pub(super) fn formation_of(&self, name: JournalName) -> Option<FormationId> {
        let branch = fs::read_to_string(self.file(&name.file(BRANCH_SUFFIX))).ok()?;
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
            if !nodes.contains(&name.node) && locks::is_own_file(&self.file(&file), &is_format) {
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
            self.file(&name.base()).exists()
                && self.age(&name.entries()).is_ok_and(|age| age < age_max)
        };
        self.journals().into_iter().filter(is_usable).collect()
    }

    /// Returns whether a saved state or a journal here is younger than `age_max`.
    pub(crate) fn has_state(&self, age_max: Duration) -> bool {
        self.saved_state(age_max).is_some() || !self.usable_journals(age_max).is_empty()
    }

    /// Like [`Self::has_state`], but the position of a node without a journal counts too.
    pub(crate) fn has_records(&self, age_max: Duration) -> bool {
        let is_recent = |(_, file): &(_, String)| self.age(file).is_ok_and(|age| age < age_max);
        self.saved_state(age_max).is_some() || self.journal_files().iter().any(is_recent)
    }

    /// Removes the matching journals on a blocking thread, since large files take long. What fails
    /// is left for the next cleanup.
    pub(super) async fn remove_journals(&self, should_remove: impl Fn(JournalName) -> bool) {
        let mut files = self.journal_files();
        files.retain(|(name, _)| should_remove(*name));
        if files.is_empty() {
            return;
        }
        let dir = self.clone();
        let remove = move || {
            let (bases, others): (Vec<_>, Vec<_>) =
                files.into_iter().partition(|(name, file)| name.base() == *file);
            let remove = |(_, file): &(_, String)| drop(fs::remove_file(dir.file(file)));
            // Without its base, the other files of a journal are ignored, also after a power cut.
            bases.iter().for_each(remove);
            if bases.is_empty() || sync_folder(dir.path()).is_ok() {
                others.iter().for_each(remove);
            }
        };
        let _has_panicked = task::spawn_blocking(remove).await.is_err();
    }

    /// Removes every copy of the state and every record.
    pub(crate) async fn remove_state(&self) {
        self.remove_saved_state();
        self.remove_journals(|_| true).await;
    }

    fn epoch_of(&self, name: JournalName) -> Option<u64> {
        let prefix = name.file("epoch.");
        let files = self.names().unwrap_or_default();
        files.iter().filter_map(|file| file.strip_prefix(&prefix)?.parse().ok()).max()
    }
}

/// Creates an empty owner-only file, replacing any existing one.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed?,
    }
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
}
