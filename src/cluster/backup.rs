//! Takes a backup of a running cluster, and reads one back to start a new cluster.
//!
//! A new cluster gets the keys, but not the data that ends with a process's session. The file has
//! the layout of a snapshot file; see `disk/log`. Invariant: a backup has every write that was
//! acknowledged before the backup was requested.

use std::io::{BufRead, Read};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::NodeId;
use quorate_base::task;
use quorate_base::time::{Timestamp, UnixOffset};
use quorate_data::colyseus_keys::warning_of_unseen;
use quorate_data::command::{self, Action, Entry};
use quorate_data::keyspace::{self, Keyspace, Limits, Restore, Snapshot};
use quorate_data::rdb::{self, FileReader, LeftOut};
use quorate_disk::log::{self, BackupFile, Encoder};
use quorate_raft::error::Error;
use quorate_raft::replica::history::History;
use quorate_raft::replica::raft::{SnapshotMeta, foreign_id};
use quorate_raft::replica::record::Position;
use quorate_raft::replica::recorder::Recorder;
use tokio::sync::{mpsc, watch};

use crate::Consensus;
use crate::recovery::formation;

const BUFFERED_CHUNKS: usize = 2;

/// An error from reading a backup file. Retrying does not help.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is unreadable, damaged or truncated.
    #[error("{0}")]
    File(#[from] log::Error),
    /// The file is intact, but does not contain a valid state.
    #[error("{place}: {source}")]
    Content {
        /// The file.
        place: String,
        /// The underlying error.
        source: keyspace::Error,
    },
    /// A Redis RDB file cannot be parsed.
    #[error("{place}: {source}")]
    Redis {
        /// The file.
        place: String,
        /// The underlying error.
        source: rdb::Error,
    },
    /// A Redis RDB file contains a key that cannot be loaded.
    #[error("{place}: the key '{key}' of database {database}: {source}")]
    Key {
        /// The file.
        place: String,
        /// The key's database.
        database: u64,
        /// The key.
        key: String,
        /// The underlying error.
        source: command::Error,
    },
    /// The file's header has an unknown version.
    #[error("{place}: its head is of a version that this program does not know")]
    Head {
        /// The file.
        place: String,
    },
    /// A Redis RDB file contains a function library that cannot be loaded.
    #[error("{place}: a library of functions: {source}")]
    Library {
        /// The file.
        place: String,
        /// The underlying error.
        source: command::Error,
    },
}

/// The saved state of a cluster, without its sessions.
#[derive(Debug)]
pub struct Backup {
    /// Index of the last entry included.
    index: u64,
    keyspace: Keyspace,
    /// The history that a cluster from this state continues. Without one, it replaces all others.
    history: Option<History>,
}

impl Backup {
    /// Reads and verifies a backup or a Redis RDB file.
    ///
    /// Drops state that is bound to a process, because that process is not part of the new cluster.
    /// Blocks while it reads and decodes the whole file.
    ///
    /// # Errors
    /// Fails if the file is not a backup, is damaged or truncated, or has an unknown version.
    pub fn read(path: &Path, limits: Limits) -> Result<Self, BackupError> {
        let mut file = log::open_foreign(path)?;
        if file.fill_buf().is_ok_and(rdb::is_file) {
            return Self::read_redis(path, file, limits);
        }
        Ok(Self::read_with_sessions(path, limits)?.detached())
    }

    /// Drops what belongs to the former cluster's processes and to its store.
    pub fn detached(mut self) -> Self {
        self.keyspace.end_all_sessions();
        self.keyspace.set_attachment(None);
        self
    }

    /// Makes a cluster that begins with this state the next formation of `history`.
    pub fn continuing(self, history: History) -> Self {
        Self { history: Some(history), ..self }
    }

    pub fn read_with_sessions(path: &Path, limits: Limits) -> Result<Self, BackupError> {
        let place = || path.display().to_string();
        let mut chunks = BackupFile::open(path)?;
        let head = chunks.next().transpose()?.unwrap_or_default();
        let meta: SnapshotMeta =
            codec::decode(&head).map_err(|_| BackupError::Head { place: place() })?;
        let content = |source| BackupError::Content { place: place(), source };
        let mut restore = Restore::new(limits);
        for chunk in chunks {
            restore.feed(&chunk?).map_err(content)?;
        }
        let keyspace = restore.finish().map_err(content)?;
        Ok(Self::new(meta.last_log_id.map_or(0, |id| id.index()), keyspace))
    }

    /// Reads the log position from a saved state's header. Lists the voters, which may have later
    /// entries, only if there were several.
    pub fn position_of(path: &Path) -> Option<Position> {
        let meta: SnapshotMeta = codec::decode(&BackupFile::open(path).ok()?.next()?.ok()?).ok()?;
        let last = meta.last_log_id?;
        let members = meta.last_membership.membership();
        let position = match members.voter_ids().count() {
            2.. => Position::new(last, members, &super::SessionPeers::new()),
            _ => Position::at(last),
        };
        // The formation is unknown, so the term cannot be compared.
        Some(Position { leader: None, ..position })
    }

    pub const fn new(index: u64, keyspace: Keyspace) -> Self {
        Self { index, keyspace, history: None }
    }

    pub fn apply(&mut self, index: u64, entry: &Entry) {
        self.keyspace.apply(index, entry);
        self.index = index;
    }

    pub fn into_parts(self) -> (u64, Keyspace) {
        (self.index, self.keyspace)
    }

    pub fn to_chunks(&self) -> mpsc::Receiver<Bytes> {
        let last_log_id = Some(foreign_id(NodeId::from_random(0), self.index));
        encode(SnapshotMeta { last_log_id, ..SnapshotMeta::default() }, self.keyspace.snapshot())
    }

    /// Returns the contents of a backup file, or of an RDB file.
    pub fn into_file(self, is_rdb: bool) -> Vec<u8> {
        let snapshot = self.keyspace.snapshot().without_bridge();
        let mut file = Vec::new();
        if is_rdb {
            snapshot.redis_file().for_each(|piece| file.extend_from_slice(&piece));
            return file;
        }
        let last_log_id = Some(foreign_id(NodeId::from_random(0), self.index));
        let meta = SnapshotMeta { last_log_id, ..SnapshotMeta::default() };
        let (mut encoder, begin) = Encoder::begin(&codec::encode(&meta));
        file.extend_from_slice(&begin);
        snapshot.chunks().for_each(|chunk| file.extend_from_slice(&encoder.chunk(&chunk)));
        file.extend_from_slice(&encoder.end());
        file
    }

    /// Loads each key of an RDB file as if a command had written it.
    fn read_redis(path: &Path, file: impl Read, limits: Limits) -> Result<Self, BackupError> {
        let place = || path.display().to_string();
        let damaged = |source| BackupError::Redis { place: place(), source };
        let mut keyspace = Keyspace::at_start_of_log(limits);
        // RDB deadlines are in Unix time. The first leader sets the real offset.
        let action = Action::SetUnixTime { offset: UnixOffset::default() };
        keyspace.apply(0, &Entry { at: Timestamp::ZERO, action });
        let mut reader = FileReader::open(file).map_err(damaged)?;
        while let Some(entry) = reader.next_key().map_err(|source| BackupError::Redis {
            place: format!("{} ({})", place(), reader.origin()),
            source,
        })? {
            let database = entry.database;
            let key = entry.key.clone();
            keyspace.load(entry).map_err(|source| BackupError::Key {
                place: place(),
                database,
                key: String::from_utf8_lossy(&key).into_owned(),
                source,
            })?;
        }
        for library in quorate_data::lua::read_libraries(reader.take_libraries()) {
            let loaded = library.and_then(|library| keyspace.load_library(library));
            loaded.map_err(|source| BackupError::Library { place: place(), source })?;
        }
        for left_out in reader.left_out() {
            match left_out {
                LeftOut::Functions => {}
                LeftOut::Module(name) => {
                    tracing::warn!(%name, "left out what a module keeps in {}", place());
                }
            }
        }
        if let Some(warning) = warning_of_unseen(keyspace.snapshot().stored_keys()) {
            tracing::warn!("{}: {warning}", place());
        }
        Ok(Self::new(1, keyspace))
    }
}

impl Consensus {
    /// Takes a backup that includes every write acknowledged before this call.
    ///
    /// Returns the file as a stream of chunks, with backpressure. An incomplete file lacks its end
    /// marker. Costs one confirmed read. A blocking thread encodes the state while writes continue.
    ///
    /// # Errors
    /// As [`Consensus::confirm_read`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn backup(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        let _copy = self.require_copy().await.map_err(Error::Fatal)?;
        self.confirm_read().await?;
        let snapshot = self.with_state(Keyspace::snapshot).without_bridge();
        Ok(encode(self.shared.replica.state.snapshot_meta(), snapshot))
    }

    /// Like [`Consensus::backup`], but in Redis's RDB format and without bound state.
    ///
    /// # Errors
    /// As [`Consensus::confirm_read`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn backup_for_redis(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        let _copy = self.require_copy().await.map_err(Error::Fatal)?;
        self.confirm_read().await?;
        let mut keyspace = self.shared.replica.state.with(Keyspace::fork);
        let (outbox, chunks) = mpsc::channel(BUFFERED_CHUNKS);
        let _writing = task::spawn_blocking(move || {
            keyspace.end_all_sessions();
            let snapshot = keyspace.snapshot();
            drop(keyspace);
            // Sending fails only if the receiver was dropped.
            let _all = snapshot.redis_file().try_for_each(|piece| outbox.blocking_send(piece));
        });
        Ok(chunks)
    }

    /// Returns `true` if this node is leaving and other nodes have taken over.
    #[must_use]
    pub fn is_relieved(&self) -> bool {
        self.shared.voters.is_leave_confirmed()
    }

    /// Encodes the current state as a backup. Calls `under_lock` with the applied index while no
    /// entry can be applied.
    pub fn encode_state(&self, under_lock: impl FnOnce(u64)) -> mpsc::Receiver<Bytes> {
        let state = &self.shared.replica.state;
        let snapshot = state.with(|keyspace| {
            under_lock(state.applied_index());
            keyspace.snapshot()
        });
        // Read the position after the snapshot, so that it is not behind the snapshot's content.
        encode(state.snapshot_meta(), snapshot)
    }

    pub fn with_state<R>(&self, read: impl FnOnce(&Keyspace) -> R) -> R {
        self.shared.replica.state.with(read)
    }

    /// Reports all further state changes to `recorder`, unless a recorder is already set.
    pub fn set_recorder(&self, recorder: &Arc<dyn Recorder>) {
        let state = &self.shared.replica.state;
        state.recorder.get_or_init(|| Arc::clone(recorder));
        if let Some(trace) = self.shared.replica.light_trace() {
            recorder.record_position(trace.position);
        }
        state.record_position(&**recorder);
    }

    pub fn watch_history(&self) -> watch::Receiver<History> {
        self.shared.replica.links.watch_history()
    }

    /// Passes this stopped node's unapplied entries to the recorder, since another node may have
    /// acknowledged them. They stay unapplied, so no local caller treats them as committed.
    pub fn record_unapplied(&self) {
        let replica = &self.shared.replica;
        // Stop applying first, so that the applied index cannot move during the copy.
        replica.engines.gate.lock().close();
        let (Some(recorder), Some(record)) =
            (replica.state.recorder.get(), self.shared.log_record())
        else {
            return;
        };
        let first = replica.state.applied_index().saturating_add(1);
        for entry in replica.log.read(first, u64::MAX, usize::MAX).iter().flat_map(|it| &it.entries)
        {
            if let openraft::EntryPayload::Normal(proposal) = &entry.payload {
                recorder.record_entry(entry.log_id.index, &proposal.0);
            }
        }
        recorder.record_position(record.position);
    }

    /// The lock of this node, for tests that kill it within their own process.
    #[cfg(any(test, feature = "testing"))]
    pub fn host(&self) -> quorate_disk::locks::Host {
        self.shared.replica.links.host.clone()
    }

    /// Returns `true` if this node is a voter in the applied membership.
    pub fn votes(&self) -> bool {
        self.shared.replica.state.votes(self.shared.replica.node)
    }

    /// Forms a single-node cluster from a backup.
    ///
    /// # Errors
    /// [`Error::Fatal`] when this node has a state of its own, or the engine refuses.
    pub async fn form_from(&self, mut backup: Backup) -> Result<(), Error> {
        let Some(history) = backup.history.take() else {
            return formation::restore(&self.shared, backup.into_parts(), 0).await;
        };
        formation::resume_alone(&self.shared, backup.into_parts(), history).await
    }
}

fn encode(meta: SnapshotMeta, snapshot: Snapshot) -> mpsc::Receiver<Bytes> {
    let (outbox, chunks) = mpsc::channel(BUFFERED_CHUNKS);
    let _writing = task::spawn_blocking(move || {
        let (mut encoder, begin) = Encoder::begin(&codec::encode(&meta));
        let mut sent = outbox.blocking_send(begin);
        for chunk in snapshot.chunks() {
            if sent.is_err() {
                return;
            }
            sent = outbox.blocking_send(encoder.chunk(&chunk));
        }
        // Sending fails only if the receiver was dropped.
        let _gone = outbox.blocking_send(encoder.end());
    });
    chunks
}
