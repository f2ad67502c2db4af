//! Writes a snapshot and the log entries after it to the object store, and loads the state from
//! them again. Together they are called a *chain*.
//!
//! The data is written in *runs*. A run is a stream of frames, each with its length in 8 bytes, cut
//! into encrypted objects. A frame is a chunk of a snapshot, or an index with its entry. Invariant:
//! an object's name never gets other contents, so a write that lands late does no harm.
//!
//! A missing or damaged object stops a start, with an error that names it. `quorate recover` then
//! continues from the intact beginning of the newest chain whose snapshot is intact, and reports
//! the time up to which that is complete.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{FutureExt, StreamExt, stream};
use quorate_base::codec;
use quorate_base::time::{Timestamp, timeouts};
use quorate_data::command::{Action, Entry, Level};
use quorate_data::keyspace::{Keyspace, Limits, Restore, Snapshot};
use quorate_disk::object_store::{Bucket, Condition, DataKey, Error, LARGE_BYTES};
use quorate_raft::replica::history::History;
use quorate_raft::replica::long_entry::run_blocking;
use quorate_raft::replica::record::Position;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::head::{Chain, Extension, Head, Run};
use super::remote::Remote;

pub(super) const OBJECT_BYTES: usize = 4 << 20;
/// The number of objects that a load requests at once.
const PREFETCH: usize = 8;
/// The same for small objects, whose time is that of the round trip.
const SMALL_PREFETCH: usize = 32;

/// How much of a chain to load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    Whole,
    /// Up to the first damaged object of entries.
    Intact,
    /// The snapshot, and the entries up to this Unix time.
    UpTo(Timestamp),
}

type Visit<'a> = &'a mut (dyn FnMut(Bytes) -> Result<(), String> + Send);

/// Appends the frame of an entry.
pub(super) fn push_entry(frames: &mut Vec<u8>, index: u64, entry: &Entry) {
    let frame = codec::encode(&(index, entry));
    frames.put_u64(frame.len() as u64);
    frames.put_slice(&frame);
}

/// Appends frames to a run.
struct RunWriter<'a> {
    remote: &'a Remote,
    key: DataKey,
    run: Run,
    /// The number of the first object that this writer adds.
    first: u64,
    buffer: BytesMut,
}

impl<'a> RunWriter<'a> {
    fn new(remote: &'a Remote, key: DataKey, run: Run) -> Self {
        Self { remote, key, run, first: run.objects, buffer: BytesMut::new() }
    }

    async fn push(&mut self, frame: &[u8]) -> Result<(), Error> {
        self.buffer.put_u64(frame.len() as u64);
        self.append(frame).await
    }

    async fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.buffer.put_slice(bytes);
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

    /// Tries for a minute. If the store stays full, it removes what this writer has added.
    async fn put(&mut self, length: usize) -> Result<(), Error> {
        let plain = self.buffer.split_to(length);
        let name = self.run.name(self.run.objects);
        let key = self.key.clone();
        let sealed_name = name.clone();
        let sealed = run_blocking(move || key.seal(&sealed_name, &plain)).await;
        let sealed = sealed.map_err(|error| Error::Failed(error.to_string()))??;
        let started = Instant::now();
        let bucket = self.remote.bucket_for(length);
        let put = |_| bucket.put(&name, sealed.clone(), Condition::Always);
        loop {
            match self.remote.with_room(&put).await {
                Ok(_) => break,
                Err(error) if error.is_full() => {
                    self.remote.discard(self.run, self.first).await;
                    return Err(error);
                }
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

/// Visits the whole frames at the start of `buffer`, and removes them.
fn visit_frames(buffer: &mut BytesMut, visit: Visit<'_>) -> Result<(), Error> {
    while let Some(frame) = next_frame(buffer) {
        visit(frame)
            .map_err(|why| Error::Failed(format!("this release cannot read its copy: {why}")))?;
    }
    Ok(())
}

/// Returns the Unix time of `entry`, or else of the last one that `keyspace` has applied.
fn unix_time(keyspace: &Keyspace, entry: Option<&Entry>) -> Timestamp {
    let offset = match entry {
        Some(Entry { action: Action::SetUnixTime { offset }, .. }) => *offset,
        _ => keyspace.offset().unwrap_or_default(),
    };
    offset.to_unix(entry.map_or(keyspace.now(), |it| it.at))
}

/// Applies the entries of a chain, up to the Unix time `end` if there is one.
struct Replay {
    keyspace: Keyspace,
    /// The index of the last entry that was applied.
    last: u64,
    end: Option<Timestamp>,
    has_ended: bool,
    /// The entries since the clock has jumped beyond `end`. If it is set back to before then, it was
    /// wrong, and they are applied after all.
    deferred: Vec<(u64, Entry)>,
}

impl Replay {
    fn visit(&mut self, frame: &[u8]) -> Result<(), String> {
        let (index, entry): (u64, Entry) = codec::decode(frame).map_err(|it| it.to_string())?;
        if let Some(level) = entry.raises_to().filter(|it| *it > Level::NEWEST) {
            return Err(format!("it needs feature level {level}"));
        }
        let sets_clock = matches!(entry.action, Action::SetUnixTime { .. });
        let is_beyond = self.end.is_some_and(|end| unix_time(&self.keyspace, Some(&entry)) > end);
        let is_deferred = if sets_clock { is_beyond } else { !self.deferred.is_empty() };
        if self.has_ended || is_beyond && !is_deferred {
            self.has_ended = true;
        } else if is_deferred {
            self.deferred.push((index, entry));
        } else {
            for (index, entry) in self.deferred.drain(..).chain([(index, entry)]) {
                self.keyspace.apply(index, &entry);
                self.last = index;
            }
        }
        Ok(())
    }
}

impl Remote {
    /// Returns the bucket with the deadlines for an object of about `bytes`.
    fn bucket_for(&self, bytes: usize) -> Bucket {
        let bucket = self.bucket.with_retries(bytes);
        if bytes < LARGE_BYTES { bucket } else { bucket.with_timeout(timeouts::TRANSFER_TIMEOUT) }
    }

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
        let mut writer = RunWriter::new(self, key, run);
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
            extension: Extension { began_at: complete_at, ..Extension::default() },
        })
    }

    /// Appends the inline entries of `chain` to `run`. After an error or a cancellation, the run
    /// must not be continued.
    pub(super) async fn write_inline(&self, chain: &Chain, run: Run) -> Result<Run, Error> {
        let key = self.key(&chain.key)?;
        let mut writer = RunWriter::new(self, key, run);
        if let Some(inline) = &chain.extension.inline {
            writer.append(&inline.frames).await?;
        }
        writer.finish().await
    }

    /// Fetches an object of about `bytes`. It tries again, since a failure would restart a whole load.
    pub(super) async fn fetch(
        &self,
        key: &DataKey,
        name: String,
        bytes: usize,
    ) -> Result<Bytes, Error> {
        let started = Instant::now();
        let mut result = self.bucket_for(bytes).get(&name).await;
        for _ in 0..4 {
            if result.is_err() {
                // The object may be larger than expected, but only a slow failure suggests that. A
                // request for a large one that gets no answer is repeated much later.
                let is_slow = started.elapsed() >= timeouts::CATCH_UP_TIMEOUT;
                sleep(timeouts::RETRY_INTERVAL).await;
                result =
                    self.bucket_for(if is_slow { OBJECT_BYTES } else { bytes }).get(&name).await;
            }
        }
        let missing = || Error::Invalid(format!("object {name} is missing"));
        key.open(&name, &result?.ok_or_else(missing)?.0)
    }

    /// Visits the frames of `run`. Only a damaged or missing object gives [`Error::Invalid`].
    pub(super) async fn read_run(
        &self,
        key: &DataKey,
        run: Run,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        let bytes = usize::try_from(run.bytes / run.objects.max(1)).unwrap_or(OBJECT_BYTES);
        let prefetch = if bytes < LARGE_BYTES { SMALL_PREFETCH } else { PREFETCH };
        let fetch = |number| self.fetch(key, run.name(number), bytes).boxed();
        let mut objects = stream::iter(0..run.objects).map(fetch).buffered(prefetch).boxed();
        let mut buffer = BytesMut::new();
        while let Some(object) = objects.next().await {
            buffer.put_slice(&object?);
            visit_frames(&mut buffer, visit)?;
            yield_now().await;
        }
        Ok(())
    }

    async fn read_entries(
        &self,
        key: &DataKey,
        chain: &Chain,
        visit: Visit<'_>,
    ) -> Result<(), Error> {
        for run in &chain.entries {
            self.read_run(key, *run, visit).await?;
        }
        let Some(inline) = &chain.extension.inline else { return Ok(()) };
        visit_frames(&mut inline.frames.as_slice().into(), visit)
    }

    /// Loads `chain`, with its sessions. The returned chain has the position and time that were
    /// reached.
    pub(crate) async fn load(
        &self,
        chain: &Chain,
        limits: Limits,
        extent: Extent,
    ) -> Result<(Chain, Keyspace), Error> {
        let key = self.key(&chain.key)?;
        let mut restore = Restore::new(limits);
        let mut feed = |chunk: Bytes| restore.feed(&chunk).map_err(|it| it.to_string());
        self.read_run(&key, chain.snapshot, &mut feed).await?;
        let keyspace = restore.finish().map_err(|it| Error::Failed(it.to_string()))?;
        let began_at = unix_time(&keyspace, None).max(chain.extension.began_at);
        let end = if let Extent::UpTo(end) = extent { Some(end) } else { None };
        let has_ended = end.is_some_and(|end| began_at > end);
        let last = chain.snapshot_index;
        let mut replay = Replay { keyspace, last, end, has_ended, deferred: Vec::new() };
        let result = self.read_entries(&key, chain, &mut |frame| replay.visit(&frame)).await;
        let Replay { keyspace, last, has_ended, deferred, .. } = replay;
        let complete_at = match (result, extent) {
            // Damage after that time does no harm.
            (_, Extent::UpTo(end)) if has_ended => began_at.max(end),
            // The fleet was down at that time, and a crash may have cost its last writes.
            (Ok(()), Extent::UpTo(_)) if !deferred.is_empty() => unix_time(&keyspace, None),
            (Ok(()), Extent::UpTo(end)) => chain.complete_at.min(end),
            (Ok(()), Extent::Whole | Extent::Intact) => return Ok((chain.clone(), keyspace)),
            (Err(Error::Invalid(why)), Extent::Intact) => {
                tracing::warn!(why, last, "the stored copy ends early");
                unix_time(&keyspace, None)
            }
            (Err(error), _) => return Err(error),
        };
        let position = Position { index: last, ..Position::default() };
        Ok((Chain { position, complete_at, ..chain.clone() }, keyspace))
    }

    /// Loads the intact beginning of the newest chain whose snapshot is intact, if there is one.
    pub(crate) async fn salvage(
        &self,
        head: &Head,
        limits: Limits,
    ) -> Result<Option<(Chain, Keyspace)>, Error> {
        for chain in [Some(&head.chain), head.previous.as_ref()] {
            let Some(chain) = chain else { break };
            match self.load(chain, limits, Extent::Intact).await {
                Err(Error::Invalid(why)) => tracing::warn!(why, "a stored snapshot is unusable"),
                result => return result.map(Some),
            }
        }
        Ok(None)
    }
}
