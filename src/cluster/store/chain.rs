//! Writes and loads the objects of a chain.
//!
//! A run is a stream of frames, each with its length in 8 bytes, cut into sealed objects. A frame is
//! a chunk of a snapshot, or an index with its entry. Invariant: a name never gets other contents,
//! so a write that lands late does no harm.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{FutureExt, StreamExt, stream};
use openraft::EntryPayload;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::head::{Chain, Head, Run};
use super::remote::Remote;
use crate::base::codec;
use crate::base::time::{Timestamp, timeouts};
use crate::data::command::{Entry, Level};
use crate::data::keyspace::{Keyspace, Limits, Restore, Snapshot};
use crate::disk::object_store::{Condition, DataKey, Error};
use crate::raft::replica::history::History;
use crate::raft::replica::long_entry::run_blocking;
use crate::raft::replica::raft::LogEntry;
use crate::raft::replica::record::Position;

pub(super) const OBJECT_BYTES: usize = 4 << 20;
/// The number of objects that a load requests at once.
const PREFETCH: usize = 8;

/// Appends frames to a run.
struct RunWriter<'a> {
    remote: &'a Remote,
    key: DataKey,
    run: Run,
    buffer: BytesMut,
}

impl RunWriter<'_> {
    async fn push(&mut self, frame: &[u8]) -> Result<(), Error> {
        self.buffer.put_u64(frame.len() as u64);
        self.buffer.put_slice(frame);
        while self.buffer.len() >= OBJECT_BYTES {
            self.put(OBJECT_BYTES).await?;
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<Run, Error> {
        if !self.buffer.is_empty() {
            self.put(self.buffer.len()).await?;
        }
        Ok(self.run)
    }

    /// Tries for a minute. The first deadline is short, so that a lost reply costs little.
    async fn put(&mut self, length: usize) -> Result<(), Error> {
        let plain = self.buffer.split_to(length);
        let name = self.run.name(self.run.objects);
        let key = self.key.clone();
        let sealed_name = name.clone();
        let sealed = run_blocking(move || key.seal(&sealed_name, &plain)).await;
        let sealed = sealed.map_err(|error| Error::Failed(error.to_string()))??;
        let started = Instant::now();
        loop {
            let deadline = timeouts::SILENCE_TIMEOUT + started.elapsed();
            let bucket = self.remote.bucket.with_timeout(deadline);
            match bucket.put(&name, sealed.clone(), Condition::Always).await {
                Ok(_) => break,
                Err(error) if started.elapsed() >= timeouts::TRANSFER_TIMEOUT => return Err(error),
                Err(_) => sleep(timeouts::IDLE_INTERVAL).await,
            }
        }
        self.run.objects += 1;
        self.run.bytes += length as u64;
        Ok(())
    }
}

fn next_frame(buffer: &mut BytesMut) -> Option<Bytes> {
    let (length, rest) = buffer.split_first_chunk::<8>()?;
    let length = usize::try_from(u64::from_be_bytes(*length)).ok()?;
    // A copy, so that a value in the state cannot keep a whole object in memory.
    let frame = Bytes::copy_from_slice(rest.get(..length)?);
    buffer.advance(8 + length);
    Some(frame)
}

impl Remote {
    /// Stores `snapshot` as the beginning of a chain with a new key.
    pub(crate) async fn write_snapshot(
        &self,
        run: Run,
        snapshot: &Snapshot,
        (history, position): (History, Position),
        complete_at: Timestamp,
    ) -> Result<Chain, Error> {
        let key = DataKey::generate()?;
        let wrap = self.wrap(&key)?;
        let mut writer = RunWriter { remote: self, key, run, buffer: BytesMut::new() };
        let chunks: Box<dyn Iterator<Item = Bytes> + Send + '_> = Box::new(snapshot.chunks());
        for chunk in chunks {
            writer.push(&chunk).await?;
            yield_now().await;
        }
        let snapshot = writer.finish().await?;
        Ok(Chain {
            key: wrap,
            snapshot_index: position.index,
            history,
            position,
            complete_at,
            snapshot,
            entries: Vec::new(),
        })
    }

    /// Appends `entries` to `run`. After an error or a cancellation, the run must not be continued.
    pub(super) async fn write_entries(
        &self,
        chain: &Chain,
        run: Run,
        entries: &[LogEntry],
    ) -> Result<Run, Error> {
        let key = self.key(&chain.key)?;
        let mut writer = RunWriter { remote: self, key, run, buffer: BytesMut::new() };
        for entry in entries {
            if let EntryPayload::Normal(proposal) = &entry.payload {
                writer.push(&codec::encode(&(entry.log_id.index, &*proposal.0))).await?;
            }
        }
        writer.finish().await
    }

    /// Fetches an object. It tries three times, since one failure would restart a whole load.
    async fn fetch(&self, key: &DataKey, name: String) -> Result<Bytes, Error> {
        let patient = self.bucket.with_timeout(timeouts::TRANSFER_TIMEOUT);
        let mut result = self.bucket.get(&name).await;
        for _ in 0..2 {
            if result.is_err() {
                sleep(timeouts::RETRY_INTERVAL).await;
                result = patient.get(&name).await;
            }
        }
        let missing = || Error::Invalid(format!("object {name} is missing"));
        key.open(&name, &result?.ok_or_else(missing)?.0)
    }

    /// Visits the frames of `run`. Only a damaged or missing object gives [`Error::Invalid`].
    async fn read_run(
        &self,
        key: &DataKey,
        run: Run,
        visit: &mut (dyn FnMut(Bytes) -> Result<(), String> + Send),
    ) -> Result<(), Error> {
        let fetch = |number| self.fetch(key, run.name(number)).boxed();
        let mut objects = stream::iter(0..run.objects).map(fetch).buffered(PREFETCH).boxed();
        let mut buffer = BytesMut::new();
        while let Some(object) = objects.next().await {
            buffer.put_slice(&object?);
            while let Some(frame) = next_frame(&mut buffer) {
                visit(frame).map_err(|why| {
                    Error::Failed(format!("this release cannot read its copy: {why}"))
                })?;
            }
            yield_now().await;
        }
        Ok(())
    }

    /// Loads `chain`, with its sessions. If `may_cut`, a damaged object of entries ends it, and the
    /// returned chain has the position and time that were reached.
    pub(crate) async fn load(
        &self,
        chain: &Chain,
        limits: Limits,
        may_cut: bool,
    ) -> Result<(Chain, Keyspace), Error> {
        let key = self.key(&chain.key)?;
        let mut restore = Restore::new(limits);
        let mut feed = |chunk: Bytes| restore.feed(&chunk).map_err(|it| it.to_string());
        self.read_run(&key, chain.snapshot, &mut feed).await?;
        let mut keyspace = restore.finish().map_err(|it| Error::Failed(it.to_string()))?;
        let mut last = chain.snapshot_index;
        for run in &chain.entries {
            let mut apply = |frame: Bytes| {
                let (index, entry): (u64, Entry) =
                    codec::decode(&frame).map_err(|it| it.to_string())?;
                if let Some(level) = entry.raises_to().filter(|it| *it > Level::NEWEST) {
                    return Err(format!("it needs feature level {level}"));
                }
                keyspace.apply(index, &entry);
                last = index;
                Ok(())
            };
            match self.read_run(&key, *run, &mut apply).await {
                Err(Error::Invalid(why)) if may_cut => {
                    tracing::warn!(why, last, "the stored copy ends early");
                    let position = Position { index: last, ..Position::default() };
                    let complete_at = keyspace.offset().unwrap_or_default().to_unix(keyspace.now());
                    return Ok((Chain { position, complete_at, ..chain.clone() }, keyspace));
                }
                result => result?,
            }
        }
        Ok((chain.clone(), keyspace))
    }

    /// Loads the intact beginning of the newest chain whose snapshot is intact, if there is one.
    pub(crate) async fn salvage(
        &self,
        head: &Head,
        limits: Limits,
    ) -> Result<Option<(Chain, Keyspace)>, Error> {
        for chain in [Some(&head.chain), head.previous.as_ref()] {
            let Some(chain) = chain else { break };
            match self.load(chain, limits, true).await {
                Err(Error::Invalid(why)) => tracing::warn!(why, "a stored snapshot is unusable"),
                result => return result.map(Some),
            }
        }
        Ok(None)
    }
}
