//! The log on disk: segments of frames, written and synced one frame at a time.
//!
//! Invariants: a frame is written only after the previous one was synced; after a failed write or
//! sync, nothing more is written. `scan.rs` relies on both.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_base::ordered::ColdSort;

use super::disk::{Disk, DiskFile};
use super::error::Error;
use super::format::{self, Record, SECTOR};
use super::scan::{Replay, Scan, Segment, Span};
use super::series::SEGMENTS;

const FIRST_SEGMENT: u64 = 1;
/// Segments are preallocated in steps of this many bytes, so a sync rarely updates the length.
const ALLOCATION_STEP: u64 = 1024 * 1024;

/// How the log is laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Target size of a segment in bytes. A single large frame may exceed it.
    pub segment_bytes: u64,
}

impl Default for Layout {
    fn default() -> Self {
        Self { segment_bytes: 16 * 1024 * 1024 }
    }
}

/// A change to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write<E> {
    /// Appends an entry, which must follow the last one unless the log is empty.
    Entry {
        /// The log index.
        index: u64,
        /// The payload.
        entry: E,
    },
    /// Removes entries from the end of the log.
    Truncate {
        /// The first index to remove.
        from: u64,
    },
    /// Removes entries from the start of the log.
    Purge {
        /// The last index to remove.
        index: u64,
        /// The caller's opaque id of that entry, returned on recovery.
        id: Bytes,
    },
    /// Stores a metadata value, replacing the slot's previous value. The slots hold the node's id,
    /// its vote, the commit index and the formation, among others (`src/raft/replica/log/mod.rs`).
    Set {
        /// The slot number.
        slot: u8,
        /// The new value.
        value: Bytes,
    },
}

/// The contents of a log at the time it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The entries with their consecutive indexes.
    pub entries: Vec<(u64, Bytes)>,
    /// Metadata values by slot number.
    pub slots: BTreeMap<u8, Bytes>,
    /// The index and id of the last purged entry.
    pub purged: Option<(u64, Bytes)>,
    /// The path of the segment that ended in a torn, unacknowledged write, if any.
    pub torn: Option<String>,
}

#[derive(Debug)]
pub(super) struct Wal<E> {
    disk: Arc<dyn Disk>,
    layout: Layout,
    encode: fn(&E, &mut BytesMut),
    file: Box<dyn DiskFile>,
    number: u64,
    /// The first sector after the last frame.
    end: u64,
    /// The number of the next frame.
    frame: u64,
    /// Whether the current segment holds only its first frame.
    is_fresh: bool,
    /// The number and highest entry index of each segment, oldest first.
    segments: VecDeque<(u64, Option<u64>)>,
    span: Span,
    slots: BTreeMap<u8, Bytes>,
    purged: Option<(u64, Bytes)>,
    records: BytesMut,
    frame_buf: Vec<u8>,
    failure: Option<Error>,
}

/// Creates an empty segment. It replaces only one that a crash has left.
fn create_segment(disk: &dyn Disk, name: &str) -> std::io::Result<Box<dyn DiskFile>> {
    SEGMENTS.check_replaceable(disk, name)?;
    disk.create(name)
}

/// Returns the newest run of consecutive segment numbers, and the last number before that run.
fn list_segments(disk: &dyn Disk) -> Result<(Vec<u64>, Option<u64>), Error> {
    let names = disk.list().map_err(Error::io(disk.place(""), "list the folder"))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| SEGMENTS.number(name)).collect();
    numbers.cold_sort();
    let mut from = numbers.len().saturating_sub(1);
    while let (Some(before), Some(number)) =
        (from.checked_sub(1).and_then(|before| numbers.get(before)), numbers.get(from))
        && before.saturating_add(1) == *number
    {
        from -= 1;
    }
    let stale = from.checked_sub(1).and_then(|before| numbers.get(before)).copied();
    Ok((numbers.split_off(from), stale))
}

fn read_segment(disk: &dyn Disk, number: u64) -> Result<Vec<u8>, Error> {
    let name = SEGMENTS.name(number);
    let io_error = |what| Error::io(disk.place(&name), what);
    let file = disk.open(&name).map_err(io_error("open it"))?;
    let len = file.len().map_err(io_error("read its length"))?;
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    let count = file.read_at(0, &mut bytes).map_err(io_error("read it"))?;
    bytes.truncate(count);
    Ok(bytes)
}

/// The position at which appending resumes.
#[derive(Clone, Copy, Debug)]
struct Tail {
    number: u64,
    /// The first free sector.
    end: u64,
    frame: u64,
    is_fresh: bool,
}

/// The state gathered from all segments while opening the log.
struct Recovery {
    replay: Replay,
    segments: VecDeque<(u64, Option<u64>)>,
    tail: Option<Tail>,
    /// The path of the last segment, if it ends in a partial frame.
    torn: Option<String>,
}

impl Recovery {
    fn read(disk: &dyn Disk) -> Result<Self, Error> {
        let (numbers, stale) = list_segments(disk)?;
        let mut recovery =
            Self { replay: Replay::default(), segments: VecDeque::new(), tail: None, torn: None };
        let mut before: Option<(u64, Scan)> = None;
        for number in numbers {
            let path = disk.place(&SEGMENTS.name(number));
            let bytes = read_segment(disk, number)?;
            // If the previous segment is unsealed, skip the frame number reserved for its seal, the
            // closing record that names the next segment.
            let expected = match &before {
                Some((_, before)) if before.sealed.is_some() => before.next_frame,
                Some((_, before)) => before.next_frame.map(|next| next.saturating_add(1)),
                None => (number == FIRST_SEGMENT).then_some(1),
            };
            let scan = Segment { path: &path, number, bytes: &bytes }.scan(expected)?;
            if let Some((_, before)) = &before {
                let has_data = scan.frames.len() > 1 || scan.is_torn && !scan.frames.is_empty();
                match before.sealed {
                    Some(next) if next == number && !scan.frames.is_empty() => {}
                    // The writer crashed before sealing the previous segment, so this one is
                    // unused.
                    None if !has_data && !before.is_torn => break,
                    _ => return Err(damaged(path, "it does not follow the segment before it")),
                }
            } else if scan.frames.is_empty() && number != FIRST_SEGMENT {
                return Err(damaged(path, "its first frame is missing"));
            }
            recovery.add_segment(disk, number, &scan, &path)?;
            before = Some((number, scan));
        }
        if let Some((number, Some(next))) = before.map(|(number, scan)| (number, scan.sealed))
            && recovery.tail.is_some_and(|tail| tail.number == number)
        {
            let what = "the segment before it says that it is there";
            return Err(Error::Missing { place: disk.place(&SEGMENTS.name(next)), what });
        }
        if !recovery.replay.is_complete() {
            let first = recovery.segments.front().map_or(FIRST_SEGMENT, |(number, _)| *number);
            let missing = first.saturating_sub(1).max(stale.map_or(0, |stale| stale + 1));
            let what = "entries in it are still needed";
            return Err(Error::Missing { place: disk.place(&SEGMENTS.name(missing)), what });
        }
        Ok(recovery)
    }

    fn add_segment(
        &mut self,
        disk: &dyn Disk,
        number: u64,
        scan: &Scan,
        path: &str,
    ) -> Result<(), Error> {
        let mut highest = None;
        for record in scan.frames.iter().flatten() {
            if let Record::Entry { index, .. } = record {
                highest = highest.max(Some(*index));
            }
            self.replay.apply(record.clone()).map_err(|what| damaged(path.to_owned(), what))?;
        }
        let Some(next) = scan.next_frame else {
            return Ok(());
        };
        self.segments.push_back((number, highest));
        let is_fresh = scan.frames.len() < 2;
        self.tail = Some(Tail { number, end: scan.end, frame: next, is_fresh });
        self.torn = scan.is_torn.then(|| disk.place(&SEGMENTS.name(number)));
        Ok(())
    }
}

fn damaged(path: String, what: &'static str) -> Error {
    Error::Damaged { place: path, offset: 0, what }
}

impl<E> Wal<E> {
    /// Opens the log on `disk`, or creates one with `initial_slots`.
    ///
    /// # Errors
    /// Fails without changing anything if the existing log is unreadable or corrupt.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        layout: Layout,
        encode: fn(&E, &mut BytesMut),
        initial_slots: BTreeMap<u8, Bytes>,
    ) -> Result<(Self, Recovered), Error> {
        let Recovery { replay, segments, tail, torn } = Recovery::read(&*disk)?;
        let Replay { entries, slots, purged, span, .. } = replay;
        let slots = if tail.is_some() { slots } else { initial_slots };
        let new = Tail { number: FIRST_SEGMENT, end: 0, frame: 1, is_fresh: true };
        let Tail { number, end, frame, is_fresh } = tail.unwrap_or(new);
        let name = SEGMENTS.name(number);
        let io_error = |what| Error::io(disk.place(&name), what);
        let file = match tail {
            Some(_) => disk.open(&name).map_err(io_error("open it"))?,
            None => create_segment(&*disk, &name).map_err(io_error("create it"))?,
        };
        let recovered = Recovered {
            entries: entries.into(),
            slots: slots.clone(),
            purged: purged.clone(),
            torn,
        };
        let mut wal = Self {
            disk: Arc::clone(&disk),
            layout,
            encode,
            file,
            number,
            end,
            frame,
            is_fresh,
            segments,
            span,
            slots,
            purged,
            records: BytesMut::new(),
            frame_buf: Vec::new(),
            failure: None,
        };
        if tail.is_some() {
            wal.clean_tail()?;
        } else {
            wal.start_segment(number)?;
        }
        Ok((wal, recovered))
    }

    /// Sets the log and snapshots aside, and starts an empty log with only the `kept` slots.
    pub(super) fn reset(&mut self, kept: &[u8]) {
        let mut slots = self.slots.clone();
        slots.retain(|slot, _| kept.contains(slot));
        let open = |()| Self::open(Arc::clone(&self.disk), self.layout, self.encode, slots);
        match self
            .failure
            .clone()
            .map_or_else(|| super::aside::begin(&*self.disk), Err)
            .and_then(open)
        {
            Ok((wal, _)) => *self = wal,
            Err(error) => self.failure = Some(error),
        }
    }

    /// Zeroes everything after the last frame and removes stray segments.
    fn clean_tail(&mut self) -> Result<(), Error> {
        let io_error = |what| Error::io(self.disk.place(&SEGMENTS.name(self.number)), what);
        let end = self.end.saturating_mul(SECTOR as u64);
        let len = self.file.len().map_err(io_error("read its length"))?;
        if len > end {
            let zeros = vec![0; usize::try_from(len - end).unwrap_or(0)];
            self.file.write_at(end, &zeros).map_err(io_error("write it"))?;
        }
        // A killed process may have left its last frame unsynced, and that frame counts from now
        // on.
        self.file.sync_data().map_err(io_error("sync it"))?;
        let path = self.disk.place("");
        let first = self.segments.front().map(|(number, _)| *number);
        let names = self.disk.list().map_err(Error::io(path.clone(), "list the folder"))?;
        for name in names {
            let is_stray = SEGMENTS.number(&name).is_some_and(|number| {
                number > self.number || first.is_some_and(|first| number < first)
            });
            if is_stray {
                let path = self.disk.place(&name);
                SEGMENTS.remove(&*self.disk, &name).map_err(Error::io(path, "remove it"))?;
            }
        }
        self.disk.sync_folder().map_err(Error::io(path, "sync the folder"))
    }

    /// Writes the current span, purge point and slots as the first frame of the empty `self.file`.
    fn start_segment(&mut self, number: u64) -> Result<(), Error> {
        (self.number, self.end, self.is_fresh) = (number, 0, true);
        self.records.clear();
        Record::Span { first: self.span.first, end: self.span.end }.encode(&mut self.records);
        if let Some((index, id)) = self.purged.clone() {
            Record::Purge { index, id }.encode(&mut self.records);
        }
        for (slot, value) in &self.slots {
            Record::Set { slot: *slot, value: value.clone() }.encode(&mut self.records);
        }
        self.write_frame()?;
        self.segments.push_back((number, None));
        let path = self.disk.place("");
        self.disk.sync_folder().map_err(Error::io(path, "sync the folder"))
    }

    /// Writes `self.records` as one frame and syncs it.
    fn write_frame(&mut self) -> Result<(), Error> {
        let io_error = |what| Error::io(self.disk.place(&SEGMENTS.name(self.number)), what);
        self.frame_buf.clear();
        format::encode_frame(self.number, self.end, self.frame, &self.records, &mut self.frame_buf);
        let begin = self.end.saturating_mul(SECTOR as u64);
        let end = begin.saturating_add(self.frame_buf.len() as u64);
        let len = self.file.len().map_err(io_error("read its length"))?;
        if end > len {
            let step = ALLOCATION_STEP.min(self.layout.segment_bytes);
            self.file.allocate(end.next_multiple_of(step)).map_err(io_error("make it longer"))?;
        }
        self.file.write_at(begin, &self.frame_buf).map_err(io_error("write it"))?;
        self.file.sync_data().map_err(io_error("sync it"))?;
        self.end = end / SECTOR as u64;
        self.frame = self.frame.saturating_add(1);
        Ok(())
    }

    /// Starts a new segment unless `len` bytes of records and the closing `Seal` record fit in the
    /// current one.
    fn rotate_if_full(&mut self, len: usize) -> Result<(), Error> {
        let needed = self.end.saturating_add(format::sector_count(0, len) as u64).saturating_add(1);
        if needed.saturating_mul(SECTOR as u64) <= self.layout.segment_bytes || self.is_fresh {
            return Ok(());
        }
        let next = self.number.saturating_add(1);
        let name = SEGMENTS.name(next);
        let file = create_segment(&*self.disk, &name);
        let file = file.map_err(Error::io(self.disk.place(&name), "create it"))?;
        let before = (std::mem::replace(&mut self.file, file), self.number, self.end);
        // Reserve the seal's frame number, which precedes that of the new segment's first frame.
        let seal = self.frame;
        self.frame = self.frame.saturating_add(1);
        self.start_segment(next)?;
        let after = (self.number, self.end, self.frame);
        // Seal the old segment only now: a seal asserts that the next segment is durable.
        let new = std::mem::replace(&mut self.file, before.0);
        (self.number, self.end, self.frame) = (before.1, before.2, seal);
        self.records.clear();
        Record::Seal { next }.encode(&mut self.records);
        self.write_frame()?;
        self.file = new;
        (self.number, self.end, self.frame) = after;
        Ok(())
    }

    /// Writes `batches` as one frame and syncs it, so that they persist atomically.
    ///
    /// # Errors
    /// Fails if this write or any earlier one failed.
    pub(super) fn write<'a>(
        &mut self,
        batches: impl Iterator<Item = &'a Vec<Write<E>>> + Clone,
    ) -> Result<(), Error>
    where
        E: 'a,
    {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let result = self.write_all(batches);
        if let Err(failure) = &result {
            self.failure = Some(failure.clone());
        }
        result
    }

    fn write_all<'a>(
        &mut self,
        batches: impl Iterator<Item = &'a Vec<Write<E>>> + Clone,
    ) -> Result<(), Error>
    where
        E: 'a,
    {
        let mut records = BytesMut::with_capacity(self.records.capacity());
        for write in batches.clone().flatten() {
            self.encode_write(write, &mut records);
        }
        if records.is_empty() {
            return Ok(());
        }
        self.rotate_if_full(records.len())?;
        self.records = records;
        self.write_frame()?;
        self.is_fresh = false;
        let mut has_purge = false;
        for write in batches.flatten() {
            has_purge |= matches!(write, Write::Purge { .. });
            self.track_write(write)?;
        }
        if has_purge { self.drop_segments() } else { Ok(()) }
    }

    fn encode_write(&self, write: &Write<E>, records: &mut BytesMut) {
        match write {
            Write::Entry { index, entry } => {
                format::put_entry(*index, records, |records| (self.encode)(entry, records));
            }
            Write::Truncate { from } => Record::Truncate { from: *from }.encode(records),
            Write::Purge { index, id } => {
                Record::Purge { index: *index, id: id.clone() }.encode(records);
            }
            Write::Set { slot, value } => {
                Record::Set { slot: *slot, value: value.clone() }.encode(records);
            }
        }
    }

    /// Updates the in-memory state that goes into the first frame of the next segment.
    fn track_write(&mut self, write: &Write<E>) -> Result<(), Error> {
        match write {
            Write::Entry { index, .. } => {
                if !self.span.push(*index) {
                    let path = self.disk.place(&SEGMENTS.name(self.number));
                    return Err(damaged(path, "an entry was written out of its order"));
                }
                if let Some((_, highest)) = self.segments.back_mut() {
                    *highest = (*highest).max(Some(*index));
                }
            }
            Write::Truncate { from } => self.span.truncate(*from),
            Write::Purge { index, id } => {
                self.span.purge(*index);
                self.purged = Some((*index, id.clone()));
            }
            Write::Set { slot, value } => {
                self.slots.insert(*slot, value.clone());
            }
        }
        Ok(())
    }

    fn drop_segments(&mut self) -> Result<(), Error> {
        let Some(purged) = self.purged.as_ref().map(|(index, _)| *index) else {
            return Ok(());
        };
        let mut dropped = false;
        while self.segments.len() > 1
            && let Some((number, highest)) = self.segments.front().copied()
            && highest.is_none_or(|highest| highest <= purged)
        {
            let name = SEGMENTS.name(number);
            let path = self.disk.place(&name);
            self.disk.remove(&name).map_err(Error::io(path, "remove it"))?;
            self.segments.pop_front();
            dropped = true;
        }
        if dropped {
            let path = self.disk.place("");
            self.disk.sync_folder().map_err(Error::io(path, "sync the folder"))?;
        }
        Ok(())
    }
}
