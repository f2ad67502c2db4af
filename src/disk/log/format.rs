//! The layout of a log segment: sectors hold frames, and frames hold records.
//!
//! Does no I/O. Each written sector ends in a mark that no single bit flip can turn into zero, so
//! corruption is not mistaken for an unwritten sector.
//!
//! ```text
//! segment  sectors of 512 bytes; those that were not written yet are zeros, or beyond the end of the file
//! sector   499 bytes of its frame | frame number, u64 | CRC32C of segment number, sector index and those bytes, u32 | 0xa5
//! frame    starts at a sector boundary: length of the records, u32 | records | zeros
//! header   prefix of a segment's first frame: "QUORLOG\0" | format version, u32 | segment number, u64
//! record   kind, u8 | length, u32 | bytes
//! ```
//!
//! All numbers are little endian. Frame numbers continue across segments.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::crc::crc32c;

/// The size of a sector, the unit that a disk writes atomically.
pub(super) const SECTOR: usize = 512;
/// Bytes of frame data per sector.
pub(super) const BODY_LEN: usize = 499;
/// The last byte of every written sector.
const END_MARK: u8 = 0xa5;
pub(super) const MAGIC: [u8; 8] = *b"QUORLOG\0";
pub(super) const VERSION: u32 = 1;
/// Length of the segment header: magic, version and segment number.
pub(super) const HEADER_LEN: usize = 20;
/// Size of the length field of a frame or record.
const LENGTH_SIZE: usize = 4;

/// One log operation, as stored in a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Record {
    Entry {
        index: u64,
        bytes: Bytes,
    },
    Truncate {
        from: u64,
    },
    /// Removes all entries up to and including `index`. `id` is its encoded Raft log id.
    Purge {
        index: u64,
        id: Bytes,
    },
    /// Stores a metadata value in a numbered slot.
    Set {
        slot: u8,
        value: Bytes,
    },
    /// The range of entries that precede this segment. Stored in its first frame.
    Span {
        first: u64,
        end: u64,
    },
    /// The last record of a segment. Proves that segment `next` exists.
    Seal {
        next: u64,
    },
}

impl Record {
    pub(super) fn encode(&self, buffer: &mut BytesMut) {
        match self {
            Self::Entry { index, bytes } => {
                put_entry(*index, buffer, |buffer| buffer.put_slice(bytes))
            }
            Self::Truncate { from } => put_record(2, buffer, |buffer| buffer.put_u64_le(*from)),
            Self::Purge { index, id } => put_record(3, buffer, |buffer| {
                buffer.put_u64_le(*index);
                buffer.put_slice(id);
            }),
            Self::Set { slot, value } => put_record(4, buffer, |buffer| {
                buffer.put_u8(*slot);
                buffer.put_slice(value);
            }),
            Self::Span { first, end } => put_record(5, buffer, |buffer| {
                buffer.put_u64_le(*first);
                buffer.put_u64_le(*end);
            }),
            Self::Seal { next } => put_record(6, buffer, |buffer| buffer.put_u64_le(*next)),
        }
    }

    /// Consumes the next record from `bytes`. Returns `None` if it is malformed.
    pub(super) fn decode(bytes: &mut Bytes) -> Option<Self> {
        let kind = bytes.try_get_u8().ok()?;
        let length = usize::try_from(bytes.try_get_u32_le().ok()?).ok()?;
        if length > bytes.len() {
            return None;
        }
        let mut rest = bytes.split_to(length);
        let mut read_u64 = || rest.try_get_u64_le().ok();
        let record = match kind {
            1 => Self::Entry { index: read_u64()?, bytes: std::mem::take(&mut rest) },
            2 => Self::Truncate { from: read_u64()? },
            3 => Self::Purge { index: read_u64()?, id: std::mem::take(&mut rest) },
            4 => Self::Set { slot: rest.try_get_u8().ok()?, value: std::mem::take(&mut rest) },
            5 => Self::Span { first: read_u64()?, end: read_u64()? },
            6 => Self::Seal { next: read_u64()? },
            _ => return None,
        };
        rest.is_empty().then_some(record)
    }
}

pub(super) fn put_entry(index: u64, buffer: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    put_record(1, buffer, |buffer| {
        buffer.put_u64_le(index);
        write(buffer);
    });
}

fn put_record(kind: u8, buffer: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    buffer.put_u8(kind);
    let at = buffer.len();
    buffer.put_u32_le(0);
    write(buffer);
    let length = u32::try_from(buffer.len().saturating_sub(at + LENGTH_SIZE));
    let length = length.expect("a record is far below 4 GiB, since a frame on the wire is");
    if let Some(length_field) = buffer.get_mut(at..at + LENGTH_SIZE) {
        length_field.copy_from_slice(&length.to_le_bytes());
    }
}

/// Returns the number of sectors needed for a frame with `records_len` bytes of records.
pub(super) const fn sector_count(prefix: usize, records_len: usize) -> usize {
    (prefix + LENGTH_SIZE + records_len).div_ceil(BODY_LEN)
}

/// Encodes a frame as sectors, to be written from sector `index` of `segment` on.
pub(super) fn encode_frame(
    segment: u64,
    index: u64,
    frame: u64,
    records: &[u8],
    out: &mut Vec<u8>,
) {
    let mut head = Vec::with_capacity(HEADER_LEN + LENGTH_SIZE);
    if index == 0 {
        head.extend_from_slice(&MAGIC);
        head.extend_from_slice(&VERSION.to_le_bytes());
        head.extend_from_slice(&segment.to_le_bytes());
    }
    let length = u32::try_from(records.len()).expect("a frame is far below 4 GiB");
    head.extend_from_slice(&length.to_le_bytes());
    let (first, rest) = records.split_at(records.len().min(BODY_LEN - head.len()));
    head.extend_from_slice(first);
    out.reserve(sector_count(0, records.len() + HEADER_LEN) * SECTOR);
    for (body, index) in std::iter::once(&*head).chain(rest.chunks(BODY_LEN)).zip(index..) {
        let begin = out.len();
        out.extend_from_slice(body);
        out.resize(begin + BODY_LEN, 0);
        out.extend_from_slice(&frame.to_le_bytes());
        let sum = checksum(segment, index, out.get(begin..).unwrap_or_default());
        out.extend_from_slice(&sum.to_le_bytes());
        out.push(END_MARK);
    }
}

fn checksum(segment: u64, index: u64, bytes: &[u8]) -> u32 {
    let salt = crc32c(crc32c(0, &segment.to_le_bytes()), &index.to_le_bytes());
    crc32c(salt, bytes)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sector<'a> {
    /// Never written, or only partly.
    Unwritten,
    /// An intact part of frame number `frame`.
    Written { frame: u64, body: &'a [u8] },
    /// Written, but corrupt.
    Damaged,
}

/// Decodes sector `index` of a segment, given the contents of its file.
pub(super) fn decode_sector(file: &[u8], segment: u64, index: u64) -> Sector<'_> {
    let begin = usize::try_from(index).unwrap_or(usize::MAX).saturating_mul(SECTOR);
    let Some(bytes) = file.get(begin..begin.saturating_add(SECTOR)) else {
        return Sector::Unwritten;
    };
    let parts = || {
        let (mark, rest) = bytes.split_last()?;
        let (covered, sum) = rest.split_last_chunk::<4>()?;
        let (body, frame) = covered.split_last_chunk::<8>()?;
        Some((*mark, u32::from_le_bytes(*sum), covered, u64::from_le_bytes(*frame), body))
    };
    match parts() {
        None | Some((0, ..)) => Sector::Unwritten,
        Some((END_MARK, sum, covered, frame, body)) if sum == checksum(segment, index, covered) => {
            Sector::Written { frame, body }
        }
        Some(_) => Sector::Damaged,
    }
}

/// Returns the byte length of a frame's records, given the body of its first sector.
pub(super) fn records_len(body: &[u8], prefix: usize) -> usize {
    let bytes = body.get(prefix..).and_then(<[u8]>::first_chunk::<LENGTH_SIZE>);
    bytes.map_or(0, |bytes| usize::try_from(u32::from_le_bytes(*bytes)).unwrap_or(usize::MAX))
}

/// Returns the records of a frame, given the concatenated bodies of its sectors.
pub(super) fn records(bodies: &Bytes, prefix: usize, length: usize) -> Bytes {
    let begin = (prefix + LENGTH_SIZE).min(bodies.len());
    bodies.slice(begin..begin.saturating_add(length).min(bodies.len()))
}
