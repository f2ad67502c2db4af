//! Takes a backup of a running cluster, and reads one back to start a new cluster.
//!
//! A new cluster gets the keys, but nothing that is bound to a process. The file has the layout of
//! a snapshot file; see `storage`. Invariant: a backup has every write that was acknowledged before
//! the backup was requested.

use std::io::{BufRead, Read};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};

use crate::codec;
use crate::command::{self, Action, Entry, Level};
use crate::consensus::Consensus;
use crate::consensus::error::Error;
use crate::consensus::replica::history::History;
use crate::consensus::replica::raft::{SnapshotMeta, foreign_id};
use crate::consensus::replica::record::{Position, Record};
use crate::consensus::replica::recorder::Recorder;
use crate::consensus::survival::formation;
use crate::ids::NodeId;
use crate::keyspace::{self, Keyspace, Limits, Restore, Snapshot};
use crate::rdb::{self, FileReader, LeftOut};
use crate::storage::{self, BackupFile, Encoder};
use crate::time::{Timestamp, UnixOffset};

/// How many chunks wait for the receiver.
const BUFFERED_CHUNKS: usize = 2;

/// Why a file is no backup. Give up on it.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// It cannot be read, or was damaged or cut short.
    #[error("{0}")]
    File(#[from] storage::Error),
    /// It is whole, but what it holds is no state.
    #[error("{place}: {source}")]
    Content {
        /// The file.
        place: String,
        /// What is wrong with it.
        source: keyspace::Error,
    },
    /// It is an RDB file of Redis that cannot be read, or a part of it cannot be.
    #[error("{place}: {source}")]
    Redis {
        /// The file.
        place: String,
        /// What is wrong with it.
        source: rdb::Error,
    },
    /// It is an RDB file of Redis with a key that has no place here.
    #[error("{place}: the key '{key}' of database {database}: {source}")]
    Key {
        /// The file.
        place: String,
        /// The number of its database.
        database: u64,
        /// The key.
        key: String,
        /// What is wrong with it.
        source: command::Error,
    },
    /// Its head is of another version.
    #[error("{place}: its head is of a version that this program does not know")]
    Head {
        /// The file.
        place: String,
    },
    /// It is an RDB file of Redis with a library of functions that cannot be loaded.
    #[error("{place}: a library of functions: {source}")]
    Library {
        /// The file.
        place: String,
        /// What is wrong with it.
        source: command::Error,
    },
}

/// The state of a cluster that was, without its processes.
#[derive(Debug)]
pub struct Backup {
    /// The index of the last entry whose effect is in it.
    index: u64,
    keyspace: Keyspace,
}

impl Backup {
    /// Reads a backup whole and checks every byte, or an RDB file of Redis. What was bound to a
    /// process is left out, since that process is not part of the new cluster. Cost: that of
    /// reading and decoding the file; call it on a thread that may block.
    ///
    /// # Errors
    /// When it is no backup, damaged, cut short, or of another version.
    pub fn read(path: &Path, limits: Limits) -> Result<Self, BackupError> {
        let mut file = storage::open_foreign(path)?;
        if file.fill_buf().is_ok_and(rdb::is_file) {
            return Self::read_redis(path, file, limits);
        }
        let mut backup = Self::read_with_sessions(path, limits)?;
        backup.keyspace.end_all_sessions();
        Ok(backup)
    }

    /// Reads a backup as it was taken.
    pub(crate) fn read_with_sessions(path: &Path, limits: Limits) -> Result<Self, BackupError> {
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
        Ok(Self { index: meta.last_log_id.map_or(0, |id| id.index()), keyspace })
    }

    /// Reads the position of a saved state from its head. The only voter needs no holder but itself.
    pub(crate) fn position_of(path: &Path) -> Option<Position> {
        let meta: SnapshotMeta = codec::decode(&BackupFile::open(path).ok()?.next()?.ok()?).ok()?;
        let (last, members) = (meta.last_log_id?, meta.last_membership.membership());
        let position = match members.voter_ids().count() {
            2.. => Position::new(last, members, &super::SessionPeers::new()),
            _ => Position::at(last),
        };
        // Its incarnation is not known, so its term cannot be compared.
        Some(Position { leader: None, ..position })
    }

    pub(crate) const fn new(index: u64, keyspace: Keyspace) -> Self {
        Self { index, keyspace }
    }

    /// Applies an entry that came after it.
    pub(crate) fn apply(&mut self, index: u64, entry: &Entry) {
        self.keyspace.apply(index, entry);
        self.index = index;
    }

    pub(crate) const fn level(&self) -> Level {
        self.keyspace.level()
    }

    pub(crate) fn into_parts(self) -> (u64, Keyspace) {
        (self.index, self.keyspace)
    }

    /// Gives the bytes of its file, piece by piece.
    pub(crate) fn to_chunks(&self) -> mpsc::Receiver<Bytes> {
        let last_log_id = Some(foreign_id(NodeId::from_random(0), self.index));
        encode(SnapshotMeta { last_log_id, ..SnapshotMeta::default() }, self.keyspace.snapshot())
    }

    /// Puts each key of an RDB file as a command would.
    fn read_redis(path: &Path, file: impl Read, limits: Limits) -> Result<Self, BackupError> {
        let place = || path.display().to_string();
        let damaged = |source| BackupError::Redis { place: place(), source };
        let mut keyspace = Keyspace::at_start_of_log(limits);
        // The deadlines in the file are instants of Unix time. The first leader tells what time it is.
        let action = Action::SetUnixTime { offset: UnixOffset::default() };
        keyspace.apply(0, &Entry { at: Timestamp::ZERO, action });
        let mut reader = FileReader::open(file).map_err(damaged)?;
        while let Some(entry) = reader.next_key().map_err(|source| BackupError::Redis {
            place: format!("{} ({})", place(), reader.origin()),
            source,
        })? {
            let (database, key) = (entry.database, entry.key.clone());
            keyspace.load(entry).map_err(|source| BackupError::Key {
                place: place(),
                database,
                key: String::from_utf8_lossy(&key).into_owned(),
                source,
            })?;
        }
        for library in crate::scripts::read_libraries(reader.take_libraries()) {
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
        Ok(Self { index: 1, keyspace })
    }
}

impl Consensus {
    /// Takes a backup: every write that was acknowledged before this call is in it. Gives the bytes of the file piece by piece,
    /// the next ones when these are taken; a backup that is not taken whole ends without its end. Cost: one confirmed read, then
    /// that of encoding everything on a thread of its own; writes go on.
    ///
    /// # Errors
    /// As [`Consensus::confirm_read`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn backup(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        self.confirm_read().await?;
        let snapshot = self.with_state(Keyspace::snapshot).without_bridge();
        Ok(encode(self.shared.replica.state.snapshot_meta(), snapshot))
    }

    /// The same as an RDB file, which Redis loads. What is bound to a process is not in it.
    ///
    /// # Errors
    /// As [`Consensus::confirm_read`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn backup_for_redis(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        self.confirm_read().await?;
        let mut keyspace = self.shared.replica.state.with(Keyspace::fork);
        let (outbox, chunks) = mpsc::channel(BUFFERED_CHUNKS);
        let _writing = tokio::task::spawn_blocking(move || {
            keyspace.end_all_sessions();
            let snapshot = keyspace.snapshot();
            drop(keyspace);
            // A receiver that has gone does not need the rest.
            let _all = snapshot.redis_file().try_for_each(|piece| outbox.blocking_send(piece));
        });
        Ok(chunks)
    }

    /// Tells whether others have taken over from this node, which leaves.
    #[must_use]
    pub fn is_relieved(&self) -> bool {
        self.shared.voters.is_leave_confirmed()
    }

    /// Gives what this node has when it has stopped, in the same form: each write that was ever acknowledged, if it was the last
    /// node. None when another node has taken over.
    ///
    /// # Errors
    /// When the log cannot be read to its end.
    pub async fn last_state(&self) -> Result<Option<mpsc::Receiver<Bytes>>, Error> {
        if self.is_relieved() {
            return Ok(None);
        }
        self.state_at_stop().await.map(Some)
    }

    /// The same, whether or not another node has taken over.
    pub(crate) async fn state_at_stop(&self) -> Result<mpsc::Receiver<Bytes>, Error> {
        self.shared.drain_log().await?;
        Ok(self.encode_state(|_, _| {}))
    }

    /// Encodes the state of this node as it is, in the same form. `meanwhile` is called with the applied index and the feature
    /// level, while no entry can be applied.
    pub(crate) fn encode_state(
        &self,
        under_lock: impl FnOnce(u64, Level),
    ) -> mpsc::Receiver<Bytes> {
        let state = &self.shared.replica.state;
        let snapshot = state.with(|keyspace| {
            under_lock(state.applied_index(), keyspace.level());
            keyspace.snapshot()
        });
        // In this order, so that the position is not behind what is in the snapshot.
        encode(state.snapshot_meta(), snapshot)
    }

    /// Looks at the state as this node has applied it.
    pub(crate) fn with_state<R>(&self, read: impl FnOnce(&Keyspace) -> R) -> R {
        self.shared.replica.state.with(read)
    }

    /// Has `recorder` told of each change of the state from now on. The first one stays.
    pub(crate) fn set_recorder(&self, recorder: &Arc<dyn Recorder>) {
        let state = &self.shared.replica.state;
        state.recorder.get_or_init(|| Arc::clone(recorder));
        state.record_position(&**recorder);
    }

    /// Returns the history whose entries this node applies.
    pub(crate) fn watch_history(&self) -> watch::Receiver<History> {
        self.shared.replica.links.watch_history()
    }

    /// Returns a copy on this machine that is ahead of this node's log.
    pub(crate) async fn newer_copy(&self) -> Option<Record> {
        self.shared.newer_copy().await
    }

    /// Passes the entries that a stopped node has not applied to its recorder. Another node may have
    /// acknowledged them. They are not applied, so no caller here takes them for committed.
    pub(crate) fn record_unapplied(&self) {
        let replica = &self.shared.replica;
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
    #[cfg(test)]
    pub(crate) fn host(&self) -> crate::host::Host {
        self.shared.replica.links.host.clone()
    }

    /// Tells whether this node votes, by what it has applied.
    pub(crate) fn votes(&self) -> bool {
        self.shared.replica.state.votes(self.shared.replica.node)
    }

    /// Forms a cluster of this node alone that begins with the state of a backup.
    ///
    /// # Errors
    /// [`Error::Fatal`] when this node has a state of its own, or the engine refuses.
    pub async fn form_from(&self, backup: Backup) -> Result<(), Error> {
        formation::restore(&self.shared, backup.into_parts(), 0).await
    }
}

/// Makes the bytes of a backup on a thread of its own.
fn encode(meta: SnapshotMeta, snapshot: Snapshot) -> mpsc::Receiver<Bytes> {
    let (outbox, chunks) = mpsc::channel(BUFFERED_CHUNKS);
    let _writing = tokio::task::spawn_blocking(move || {
        let (mut encoder, begin) = Encoder::begin(&codec::encode(&meta));
        let mut sent = outbox.blocking_send(begin);
        for chunk in snapshot.chunks() {
            if sent.is_err() {
                return;
            }
            sent = outbox.blocking_send(encoder.chunk(&chunk));
        }
        // A receiver that has gone does not need the end.
        let _gone = outbox.blocking_send(encoder.end());
    });
    chunks
}
