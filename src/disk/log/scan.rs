//! Reads one segment of the log and distinguishes a torn tail from damage.
//!
//! Read-only. Invariant: a tail classed as torn was never acknowledged, provided that the disk kept
//! what it reported as synced. A start therefore drops such a tail, and fails on any damage.
//!
//! Why: the writer handles one frame at a time. It writes the frame, syncs it, acknowledges it, and
//! only then writes the next. So after a power cut, all frames but the last were synced. Each
//! sector of the last frame is either present or missing, because a disk writes whole sectors; a
//! missing one has the old zeros, or is past the end of the file. Therefore:
//!
//! - A sector that ends with its mark, or a remnant of it, was written whole. If its checksum is
//!   wrong, it has changed since. That is damage, wherever it is.
//! - A frame with missing sectors is a tear if nothing of a later frame was written, because it was
//!   never acknowledged. Each sector carries its frame's number. If a sector of a later frame
//!   exists, the frame had been synced, so it is damage.
//! - A segment is begun only after the previous segment's last frame was synced, and that segment
//!   is then sealed. So a segment that is sealed, or followed by frames, cannot be torn.
//!
//! Two faults cannot be detected: a disk that loses whole synced sectors of the very last frame,
//! and a file system that loses the newest segments together with the seal that names them.

use bytes::{Bytes, BytesMut};

use super::error::Error;
use super::format::{self, BODY_LEN, HEADER_LEN, MAGIC, Record, SECTOR, Sector, VERSION};

#[derive(Debug, Default)]
pub(super) struct Scan {
    /// The records of each complete frame.
    pub(super) frames: Vec<Vec<Record>>,
    /// The first sector after the last complete frame.
    pub(super) end: u64,
    /// The number of the next frame, or `None` if the first frame is incomplete.
    pub(super) next_frame: Option<u64>,
    /// The number of the next segment, if this one is sealed.
    pub(super) sealed: Option<u64>,
    /// Whether the segment ends in a partial frame.
    pub(super) is_torn: bool,
}

pub(super) struct Segment<'a> {
    /// Used in error messages.
    pub(super) path: &'a str,
    pub(super) number: u64,
    pub(super) bytes: &'a [u8],
}

impl Segment<'_> {
    fn damaged(&self, sector: u64, what: &'static str) -> Error {
        let offset = sector.saturating_mul(SECTOR as u64);
        Error::Damaged { place: self.path.to_owned(), offset, what }
    }

    fn sector(&self, index: u64) -> Result<Sector<'_>, Error> {
        match format::decode_sector(self.bytes, self.number, index) {
            Sector::Damaged => Err(self.damaged(index, "a sector's checksum does not fit")),
            sector @ (Sector::Unwritten | Sector::Written { .. }) => Ok(sector),
        }
    }

    fn sector_count(&self) -> u64 {
        self.bytes.len().div_ceil(SECTOR) as u64
    }

    fn check_version(&self) -> Result<(), Error> {
        let known = VERSION;
        let magic = self.bytes.get(..MAGIC.len());
        let found = self.bytes.get(MAGIC.len()..).and_then(<[u8]>::first_chunk::<4>);
        match (magic, found.map(|bytes| u32::from_le_bytes(*bytes))) {
            (Some(magic), Some(found)) if magic == MAGIC && found != known => {
                Err(Error::Version { place: self.path.to_owned(), found, known })
            }
            _ => Ok(()),
        }
    }

    /// Reads all complete frames. `expected` is the number of the first one, if known.
    pub(super) fn scan(&self, expected: Option<u64>) -> Result<Scan, Error> {
        self.check_version()?;
        let mut scan = Scan { next_frame: expected, ..Scan::default() };
        while let Some((records, sectors, frame)) = self.read_frame(scan.end, scan.next_frame)? {
            if scan.sealed.is_some() {
                return Err(self.damaged(scan.end, "a frame behind the seal"));
            }
            if let Some(Record::Seal { next }) = records.last() {
                scan.sealed = Some(*next);
            }
            scan.frames.push(records);
            scan.end = scan.end.saturating_add(sectors);
            scan.next_frame = Some(frame.saturating_add(1));
        }
        if scan.frames.is_empty() {
            scan.next_frame = None;
        }
        // Any sector written after the last complete frame must belong to the one torn frame.
        for index in scan.end..self.sector_count() {
            let Sector::Written { frame, .. } = self.sector(index)? else { continue };
            let next = scan.next_frame.or(expected);
            if next.is_some_and(|next| frame != next) || scan.sealed.is_some() {
                return Err(self.damaged(scan.end, "a synced frame is missing before a later one"));
            }
            scan.is_torn = true;
        }
        Ok(scan)
    }

    /// Returns the records, sector count and number of the frame at sector `begin`, if complete.
    fn read_frame(
        &self,
        begin: u64,
        expected: Option<u64>,
    ) -> Result<Option<(Vec<Record>, u64, u64)>, Error> {
        let Sector::Written { frame, body } = self.sector(begin)? else {
            return Ok(None);
        };
        if expected.is_some_and(|expected| frame != expected) {
            return Err(self.damaged(begin, "a frame out of its order"));
        }
        let prefix = if begin == 0 { HEADER_LEN } else { 0 };
        let length = format::records_len(body, prefix);
        let sectors = format::sector_count(prefix, length) as u64;
        let rest = self.sector_count().saturating_sub(begin);
        let mut bodies = BytesMut::with_capacity(
            BODY_LEN.saturating_mul(usize::try_from(sectors.min(rest)).unwrap_or(0)),
        );
        bodies.extend_from_slice(body);
        for index in begin.saturating_add(1)..begin.saturating_add(sectors) {
            match self.sector(index)? {
                Sector::Written { frame: number, body } if number == frame => {
                    bodies.extend_from_slice(body);
                }
                Sector::Written { .. } => {
                    return Err(self.damaged(index, "a sector of another frame"));
                }
                Sector::Unwritten | Sector::Damaged => return Ok(None),
            }
        }
        let mut bytes = format::records(&bodies.freeze(), prefix, length);
        let mut records = Vec::new();
        while !bytes.is_empty() {
            let record = Record::decode(&mut bytes);
            records.push(record.ok_or_else(|| self.damaged(begin, "a malformed record"))?);
        }
        Ok(Some((records, sectors, frame)))
    }
}

/// The log state built by replaying the records of all segments.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// The remaining entries, with consecutive indexes up to `span.end`.
    pub(super) entries: std::collections::VecDeque<(u64, Bytes)>,
    pub(super) slots: std::collections::BTreeMap<u8, Bytes>,
    /// The index and log id of the last purged entry.
    pub(super) purged: Option<(u64, Bytes)>,
    /// The entries that the log should hold, including any in missing segments.
    pub(super) span: Span,
    has_records: bool,
}

/// The index range `first..end` of a log's entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) first: u64,
    pub(super) end: u64,
}

impl Span {
    pub(super) const fn is_empty(self) -> bool {
        self.first >= self.end
    }

    /// Extends the span by `index`. Returns `false` if `index` is not consecutive.
    pub(super) const fn push(&mut self, index: u64) -> bool {
        if self.is_empty() {
            self.first = index;
        } else if index != self.end {
            return false;
        }
        self.end = index.saturating_add(1);
        true
    }

    pub(super) const fn truncate(&mut self, from: u64) {
        if from < self.end {
            self.end = if from > self.first { from } else { self.first };
        }
    }

    pub(super) const fn purge(&mut self, index: u64) {
        if index >= self.first {
            self.first = index.saturating_add(1);
        }
        if self.end < self.first {
            self.end = self.first;
        }
    }
}

impl Replay {
    pub(super) fn apply(&mut self, record: Record) -> Result<(), &'static str> {
        match record {
            Record::Entry { index, bytes } => {
                if !self.span.push(index) {
                    return Err("an entry out of its order");
                }
                self.entries.push_back((index, bytes));
            }
            Record::Truncate { from } => {
                self.span.truncate(from);
                while self.entries.back().is_some_and(|(index, _)| *index >= from) {
                    self.entries.pop_back();
                }
            }
            Record::Purge { index, id } => {
                self.span.purge(index);
                while self.entries.front().is_some_and(|(first, _)| *first <= index) {
                    self.entries.pop_front();
                }
                self.purged = Some((index, id));
            }
            Record::Set { slot, value } => {
                self.slots.insert(slot, value);
            }
            Record::Span { first, end } => {
                let span = Span { first, end };
                if self.has_records
                    && span != self.span
                    && !(span.is_empty() && self.span.is_empty())
                {
                    return Err("the segment before it held other entries");
                }
                self.span = span;
            }
            Record::Seal { .. } => {}
        }
        self.has_records = true;
        Ok(())
    }

    /// Returns `true` if no entry of the span is missing.
    pub(super) fn is_complete(&self) -> bool {
        let first = self.entries.front().map_or(self.span.end, |(index, _)| *index);
        self.span.is_empty() || first == self.span.first
    }
}
