//! Lists and reads the copies that processes have left in a machine's folder.
//!
//! `consensus` chooses among them. Invariant: unreadable data is an error, except for a torn last
//! entry and for entries that a power cut left unsynced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Error;
use super::journal_files::{JournalName, RECORDS};
use super::place::MeetingPlace;
use super::saved::STATE;
use crate::codec;
use crate::command::{Entry, Level};
use crate::consensus::{Backup, Kind, Record};
use crate::host::Place;
use crate::ids::{FormationId, NodeId};
use crate::keyspace::Limits;
use crate::storage::{self, BackupFile};

/// The index of a copy whose end cannot be read. It may be the newest, so it must not be passed over.
const UNREADABLE: u64 = u64::MAX;

/// The copies in one folder. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Copies {
    pub(super) place: MeetingPlace,
    pub(super) locks: Place,
    /// A file counts if it was younger than this when the process started.
    pub(super) keep_state: Duration,
    started: Instant,
    is_final: bool,
    /// The last index of each journal that was read, by its name and length.
    ends: Arc<Mutex<BTreeMap<(JournalName, u64), u64>>>,
}

impl Copies {
    pub(super) fn new(place: MeetingPlace, locks: Place, keep_state: Duration) -> Self {
        Self {
            place,
            locks,
            keep_state,
            started: Instant::now(),
            is_final: false,
            ends: Arc::default(),
        }
    }

    /// Treats every process as dead.
    pub(super) fn into_final(self) -> Self {
        Self { is_final: true, ..self }
    }

    pub(super) fn is_dead(&self, node: NodeId) -> bool {
        self.is_final || matches!(self.locks.is_held(node), Ok(false))
    }

    /// Returns the nodes that have journals or records here.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        let names = self.place.names().unwrap_or_default();
        names.iter().filter_map(|it| Some(JournalName::of_file(it)?.node)).collect()
    }

    /// Returns all records, without reading any journal. Their indexes are lower bounds.
    pub(super) fn records(&self) -> Vec<Record> {
        if self.keep_state.is_zero() {
            return Vec::new();
        }
        let (place, age_max) =
            (&self.place, self.keep_state.saturating_add(self.started.elapsed()));
        // Deaths come first: the files that are read afterwards are final.
        let nodes: Vec<_> = self.nodes().into_iter().map(|it| (it, self.is_dead(it))).collect();
        let (journals, mut records) = (place.young_journals(age_max), Vec::new());
        for (node, is_dead) in nodes {
            let trace = JournalName::trace(node);
            if place.age(&trace.file(RECORDS)).is_ok_and(|age| age < age_max) {
                records.extend(
                    place.read_records(trace).into_iter().map(|it| Record { is_dead, ..it }),
                );
            }
            for name in journals.iter().filter(|it| it.node == node) {
                let kind = if is_dead {
                    Kind::Stored { generation: name.generation }
                } else {
                    Kind::Trace
                };
                records.push(Record { node, is_dead, kind, ..self.record_of(*name) });
            }
        }
        if let Ok(Some(path)) = place.saved(age_max) {
            // No journal has generation 0.
            let saved = Record::legacy(NodeId::default(), 0, FormationId::NONE, UNREADABLE);
            let position = Backup::position_of(&path).unwrap_or_else(|| saved.position.clone());
            records.push(Record { is_dead: true, position, ..saved });
        }
        records
    }

    /// Marks the files of dead processes as fresh, if they count. Returns whether there are any.
    pub(super) fn refresh(&self) -> bool {
        let file_of = |record: &Record| match self.journal_of(record) {
            Some(name) => name.entries(),
            None if record.is_stored() => STATE.to_owned(),
            None => JournalName::trace(record.node).file(RECORDS),
        };
        let dead = self.records().into_iter().filter(|it| it.is_dead);
        dead.filter(|it| self.place.touch(&file_of(it)).is_ok()).count() > 0
    }

    pub(super) fn record_of(&self, name: JournalName) -> Record {
        self.place.read_records(name).pop().unwrap_or_else(|| {
            let formation = self.place.formation_of(name).unwrap_or_default();
            Record::legacy(name.node, name.generation, formation, 0)
        })
    }

    /// Returns all records, with the true end of each stored copy. Reads each journal once.
    pub(super) async fn scan(&self) -> Vec<Record> {
        let mut records = self.records();
        for record in &mut records {
            let Some(name) = self.journal_of(record) else { continue };
            let length = self.place.path().join(name.entries()).metadata().map_or(0, |it| it.len());
            let (copies, known) = (
                self.clone(),
                self.ends.try_lock().and_then(|it| it.get(&(name, length)).copied()),
            );
            let end = match known {
                Some(end) => Some(end),
                None => tokio::task::spawn_blocking(move || copies.end_of(name, length))
                    .await
                    .ok()
                    .flatten(),
            };
            record.position.index = record.position.index.max(end.unwrap_or(UNREADABLE));
        }
        records
    }

    /// Blocks. A second caller waits for the result of the first.
    fn end_of(&self, name: JournalName, length: u64) -> Option<u64> {
        let mut ends = self.ends.lock();
        ends.retain(|(name, _), _| self.place.path().join(name.base()).exists());
        if let Some(end) = ends.get(&(name, length)) {
            return Some(*end);
        }
        let mut last = 0;
        let first = self.entries(name, |index, _| last = index).ok()?;
        Some(*ends.entry((name, length)).or_insert(first.max(last)))
    }

    fn journal_of(&self, copy: &Record) -> Option<JournalName> {
        let Kind::Stored { generation: generation @ 1.. } = copy.kind else { return None };
        let fenced = JournalName { node: copy.node, generation, is_fenced: true };
        Some(JournalName { is_fenced: self.place.path().join(fenced.base()).exists(), ..fenced })
    }

    /// Reads a stored copy with its sessions, on another thread.
    pub(super) async fn load(&self, copy: &Record, limits: Limits) -> Result<Backup, Error> {
        let (copies, journal, end) = (self.clone(), self.journal_of(copy), copy.position.index);
        let base = self.place.path().join(journal.map_or(STATE.to_owned(), JournalName::base));
        let read = move || {
            let state = Backup::read_with_sessions(&base, limits);
            let mut state = state.map_err(|error| Error::unreadable(&base, &error))?;
            if let Some(name) = journal {
                copies.entries(name, |index, entry| state.apply(index, &entry))?;
            }
            if end == UNREADABLE {
                return Err(Error::unreadable(
                    &base,
                    &"it could not be read a moment ago; try again",
                ));
            }
            Ok(state)
        };
        tokio::task::spawn_blocking(read).await.map_err(|error| self.place.failed(error.into()))?
    }

    /// Hands over each entry of a journal. Gives the index of its base.
    fn entries(&self, name: JournalName, mut take: impl FnMut(u64, Entry)) -> Result<u64, Error> {
        let path = self.place.path().join(name.entries());
        let file = BackupFile::open_appended(&path);
        let mut first = None;
        for piece in file.map_err(|error| Error::unreadable(&path, &error))? {
            let piece = match piece {
                Err(error @ storage::Error::Damaged { .. })
                    if self.locks.is_of_earlier_boot(name.node) =>
                {
                    tracing::warn!(%error, "the machine went down before the journal was on its disk; later writes are lost");
                    break;
                }
                piece => piece.map_err(|error| Error::unreadable(&path, &error))?,
            };
            if first.is_none() {
                let index = codec::decode(&piece);
                first = Some(index.map_err(|error| Error::unreadable(&path, &error))?);
            } else {
                let (index, entry) =
                    decode(&piece).map_err(|why| Error::unreadable(&path, &why))?;
                take(index, entry);
            }
        }
        Ok(first.unwrap_or_default())
    }
}

/// Decodes an entry whose checksum fits.
fn decode(piece: &Bytes) -> Result<(u64, Entry), String> {
    let (version, newest) = (env!("CARGO_PKG_VERSION"), Level::NEWEST);
    let (index, entry): (u64, Entry) = codec::decode(piece).map_err(|error| {
        format!("it has an entry that quorate {version} does not know ({error})")
    })?;
    match entry.raises_to() {
        Some(level) if level > newest => Err(format!(
            "entry {index} raises the feature level to {level}, and quorate {version} supports levels up to {newest}"
        )),
        Some(_) | None => Ok((index, entry)),
    }
}
