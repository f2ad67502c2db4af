//! Lists and reads the copies of the data that earlier processes have left in a machine's shared
//! folder, so that a restarted cluster can continue from the newest.
//!
//! `cluster` chooses among them. Invariant: unreadable data is an error, except for a torn last
//! entry and for entries that a power cut left unsynced.
//!
//! If a process needs a file that is damaged, or that a later release wrote, it refuses to start or
//! stops serving, and its error names the file. The operator can start the release that wrote the
//! file, or move the file away. The process then uses another journal, or starts empty if there is
//! none.
//!
//! A power cut can leave a gap in a journal. After a reboot, a journal is therefore read up to its
//! first gap, and the cluster reports that later writes may have been lost. On macOS and Windows
//! there is no boot id to show a reboot, so every gap is treated that way.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::ordered::OrdMap;
use quorate_base::{codec, task};
use quorate_cluster::{ALL_LOST, Backup, Completeness, Kind, Record, decide_alone};
use quorate_data::command::{Entry, Level};
use quorate_data::keyspace::Limits;
use quorate_disk::locks::Place;
use quorate_disk::log::{self, BackupFile};
use tokio::time::Instant;

use super::Error;
use super::cluster_dir::ClusterDir;
use super::journal_files::{JournalName, RECORDS_SUFFIX};
use super::journal_mark::Mark;
use super::state_file::STATE_FILE;

/// The index assumed for an unreadable copy. It may be the newest, so it must not be skipped.
const UNREADABLE_INDEX: u64 = u64::MAX;

/// The stored copies of the state in one folder. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct StoredCopies {
    pub(super) dir: ClusterDir,
    pub(super) locks: Place,
    /// The maximum age of a usable file, measured when this process started.
    pub(super) keep_state: Duration,
    started: Instant,
    assumes_all_dead: bool,
    /// Caches each journal's last index, keyed by its name and file length.
    last_indexes: Arc<Mutex<OrdMap<(JournalName, u64), u64>>>,
}

/// What the processes of a stopped cluster have left.
#[derive(Default)]
pub(super) struct Newest {
    pub(super) state: Option<Backup>,
    pub(super) formation: FormationId,
    /// A text for the operator if acknowledged writes may be missing.
    pub(super) loss: Option<&'static str>,
}

impl StoredCopies {
    pub(super) fn new(dir: ClusterDir, locks: Place, keep_state: Duration) -> Self {
        Self {
            dir,
            locks,
            keep_state,
            started: Instant::now(),
            assumes_all_dead: false,
            last_indexes: Arc::default(),
        }
    }

    pub(super) fn is_dead(&self, node: NodeId) -> bool {
        self.assumes_all_dead || matches!(self.dir.is_alive(&self.locks, node), Ok(false))
    }

    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        self.dir.journal_files().into_iter().map(|(name, _)| name.node).collect()
    }

    /// Returns all records, without reading any journal. Their indexes are lower bounds.
    pub(super) fn records(&self) -> Vec<Record> {
        if self.keep_state.is_zero() {
            return Vec::new();
        }
        let dir = &self.dir;
        let age_max = self.keep_state.saturating_add(self.started.elapsed());
        // Check for deaths first, so that a dead node's files cannot change after they are read.
        let nodes: Vec<_> = self.nodes().into_iter().map(|it| (it, self.is_dead(it))).collect();
        let journals = dir.usable_journals(age_max);
        let mut records = Vec::new();
        for (node, is_dead) in nodes {
            let completeness =
                if is_dead { self.completeness_of(node) } else { Completeness::Complete };
            let is_closed = is_dead && dir.mark_of(node) == Some(Mark::Synced);
            let trace = JournalName::records_only(node);
            // A process that stands still does not refresh its files.
            if !is_dead || !dir.age(&trace.file(RECORDS_SUFFIX)).is_ok_and(|age| age >= age_max) {
                records.extend(dir.read_records(trace).into_iter().map(|it| Record {
                    is_dead,
                    completeness,
                    ..it
                }));
            }
            for name in journals.iter().filter(|it| it.node == node) {
                let kind = if is_dead {
                    Kind::Stored { generation: name.generation }
                } else {
                    Kind::Trace
                };
                let record = self.record_of(*name);
                records.push(Record { node, is_dead, kind, completeness, is_closed, ..record });
            }
        }
        if let Some(path) = dir.saved_state(age_max) {
            // No journal has generation 0.
            let saved = Record::legacy(NodeId::default(), 0, FormationId::NONE, UNREADABLE_INDEX);
            let position = Backup::position_of(&path).unwrap_or_else(|| saved.position.clone());
            records.push(Record { is_dead: true, position, ..saved });
        }
        records
    }

    fn completeness_of(&self, node: NodeId) -> Completeness {
        match self.dir.mark_of(node) {
            Some(Mark::Behind) => Completeness::Behind,
            Some(Mark::Current) if self.is_from_earlier_boot(node) => Completeness::Unsynced,
            Some(Mark::Current | Mark::Synced) | None => Completeness::Complete,
        }
    }

    /// Returns `true` if the machine may have rebooted since `node` ran.
    fn is_from_earlier_boot(&self, node: NodeId) -> bool {
        match self.dir.read_synced(JournalName::records_only(node)) {
            Some(synced) => synced.boot.is_none() || synced.boot != self.locks.boot_id(),
            None => self.locks.is_from_earlier_boot(node),
        }
    }

    /// Returns `true` if a power cut may have torn the last writes of `node`.
    fn may_be_torn(&self, node: NodeId) -> bool {
        self.dir.mark_of(node) != Some(Mark::Synced) && self.is_from_earlier_boot(node)
    }

    /// Returns the record of a journal that this process has stopped writing, if it still exists.
    pub(super) fn closed_copy(&self, name: JournalName) -> Option<Record> {
        let kind = Kind::Stored { generation: name.generation };
        let exists = [name.base(), name.entries()].iter().all(|it| self.dir.file(it).exists());
        exists.then(|| Record { kind, ..self.record_of(name) })
    }

    pub(super) fn record_of(&self, name: JournalName) -> Record {
        self.dir.read_records(name).pop().unwrap_or_else(|| {
            let formation = self.dir.formation_of(name).unwrap_or_default();
            Record::legacy(name.node, name.generation, formation, 0)
        })
    }

    /// Returns all records, with the exact last index of each stored copy. Reads each journal once.
    pub(super) async fn scan(&self) -> Vec<Record> {
        self.with_exact_indexes(self.records()).await
    }

    /// Gives each stored copy among `records` the index of its last entry.
    pub(super) async fn with_exact_indexes(&self, mut records: Vec<Record>) -> Vec<Record> {
        for record in &mut records {
            let Some(name) = self.journal_of(record) else { continue };
            let length = self.dir.file(&name.entries()).metadata().map_or(0, |it| it.len());
            let copies = self.clone();
            let cached =
                self.last_indexes.try_lock().and_then(|it| it.get(&(name, length)).copied());
            let end = match cached {
                Some(end) => Some(end),
                None => task::spawn_blocking(move || copies.last_index(name, length))
                    .await
                    .ok()
                    .flatten(),
            };
            let end = end.unwrap_or(UNREADABLE_INDEX);
            // A record can reach the disk before the entries that it follows.
            if record.position.index > end
                && self.may_be_torn(name.node)
                && let Some(synced) = self.dir.read_synced(name).and_then(|mut it| it.records.pop())
            {
                (record.history, record.position) = (synced.history, synced.position);
            }
            record.position.index = record.position.index.max(end);
        }
        records
    }

    /// Returns a journal's last index. Blocks under the lock, so concurrent callers share a read.
    fn last_index(&self, name: JournalName, length: u64) -> Option<u64> {
        let mut cache = self.last_indexes.lock();
        cache.retain(|(name, _), _| self.dir.file(&name.base()).exists());
        if let Some(end) = cache.get(&(name, length)) {
            return Some(*end);
        }
        let mut last = 0;
        let first = self.read_entries(name, |index, _| last = index).ok()?;
        Some(*cache.entry((name, length)).or_insert(first.max(last)))
    }

    fn journal_of(&self, copy: &Record) -> Option<JournalName> {
        let Kind::Stored { generation: generation @ 1.. } = copy.kind else { return None };
        Some(JournalName::new(copy.node, generation).as_found_in(&self.dir))
    }

    /// Loads the newest copy of a cluster that exists only on this machine. The caller must hold
    /// the startup lock, and have seen no live member.
    pub(super) async fn load_newest(&self, limits: Limits) -> Result<Newest, Error> {
        // Each journal is final then, even if its process still holds its lock.
        let copies = Self { assumes_all_dead: true, ..self.clone() };
        let records = copies.scan().await;
        let refusal = |what| Error::Foreign { folder: self.dir.path().to_owned(), what };
        let Some(copy) = decide_alone(records.clone()).map_err(refusal)? else {
            let loss = records.iter().any(Record::has_position).then_some(ALL_LOST);
            return Ok(Newest { state: None, formation: FormationId::NONE, loss });
        };
        let mut state = copies.load(&copy, limits).await?.detached();
        let formation = copy.formation();
        if formation.is_some() {
            let later = records.iter().map(Record::formation).filter(|it| it.follows(formation));
            let epoch = later.map(|it| it.epoch).fold(formation.epoch, u64::max);
            state =
                state.continuing(copy.history.for_formation(FormationId { epoch, ..formation }));
        }
        let loss = copy.possible_loss(&records.iter().collect::<Vec<_>>());
        Ok(Newest { state: Some(state), formation, loss })
    }

    /// Reads a stored copy with its sessions, on another thread.
    pub(super) async fn load(&self, copy: &Record, limits: Limits) -> Result<Backup, Error> {
        let copies = self.clone();
        let journal = self.journal_of(copy);
        let end = copy.position.index;
        let base = self.dir.file(&journal.map_or(STATE_FILE.to_owned(), JournalName::base));
        let read = move || {
            let state = Backup::read_with_sessions(&base, limits);
            let mut state = state.map_err(|error| Error::unreadable(&base, &error))?;
            if let Some(name) = journal {
                copies.read_entries(name, |index, entry| state.apply(index, &entry))?;
            }
            if end == UNREADABLE_INDEX {
                return Err(Error::unreadable(
                    &base,
                    &"it could not be read a moment ago; try again",
                ));
            }
            Ok(state)
        };
        task::spawn_blocking(read).await.map_err(|error| self.dir.io_error(error.into()))?
    }

    /// Calls `visit` for each entry of a journal. Returns the index of its base snapshot.
    fn read_entries(
        &self,
        name: JournalName,
        mut visit: impl FnMut(u64, Entry),
    ) -> Result<u64, Error> {
        let path = self.dir.file(&name.entries());
        let file = BackupFile::open_appended(&path);
        let mut base_index = None;
        for chunk in file.map_err(|error| Error::unreadable(&path, &error))? {
            let chunk = match chunk {
                Err(error @ log::Error::Damaged { .. }) if self.may_be_torn(name.node) => {
                    tracing::warn!(%error, "the machine went down before the journal was on its disk; later writes are lost");
                    break;
                }
                chunk => chunk.map_err(|error| Error::unreadable(&path, &error))?,
            };
            if base_index.is_none() {
                let index = codec::decode(&chunk);
                base_index = Some(index.map_err(|error| Error::unreadable(&path, &error))?);
            } else {
                let (index, entry) =
                    decode(&chunk).map_err(|why| Error::unreadable(&path, &why))?;
                visit(index, entry);
            }
        }
        Ok(base_index.unwrap_or_default())
    }
}

/// Decodes an entry whose checksum has been verified.
fn decode(chunk: &Bytes) -> Result<(u64, Entry), String> {
    let version = env!("CARGO_PKG_VERSION");
    let newest = Level::NEWEST;
    let (index, entry): (u64, Entry) = codec::decode(chunk).map_err(|error| {
        format!("it has an entry that quorate {version} does not know ({error})")
    })?;
    match entry.raises_to() {
        Some(level) if level > newest => Err(format!(
            "entry {index} raises the feature level to {level}, and quorate {version} supports levels up to {newest}"
        )),
        Some(_) | None => Ok((index, entry)),
    }
}
