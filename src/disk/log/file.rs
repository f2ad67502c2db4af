//! Snapshot files: written under a temporary name, synced, then renamed. Fully checksummed.
//!
//! A backup has the same layout. Invariant: a file under its final name was fully synced, so any
//! fault in it is damage.
//!
//! The entries and segments that a snapshot covers are removed only after that rename. Likewise, a
//! snapshot from another node is acknowledged only once it is durable.
//!
//! ```text
//! file     "QUORSNAP" | format version, u32 | piece | piece … | last piece
//! piece    kind, u8: 1 head, 2 chunk, 3 end | length, u32 | CRC32C of number of the piece (u64), kind, length and bytes, u32 | bytes
//! head     the first piece: the caller's metadata
//! end      how many pieces came before it, u64
//! ```

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::crc::crc32c;
use super::disk::{Disk, DiskFile};
use super::error::Error;
use super::series::SNAPSHOTS;

pub(super) const MAGIC: [u8; 8] = *b"QUORSNAP";
const VERSION: u32 = 1;
pub(super) const TEMP_SUFFIX: &str = ".part";
const PIECE_HEADER_LEN: usize = 9;
const FILE_HEADER_LEN: usize = 12;
/// Maximum length of a piece. Bounds the allocation that a corrupt length can cause.
const PIECE_MAX: usize = 256 * 1024 * 1024;
/// Bytes written between syncs, which keep the final sync short.
const SYNC_INTERVAL_BYTES: u64 = 8 * 1024 * 1024;
/// Read size for checking whether a file ends in zeros.
const ZERO_SCAN_LEN: usize = 64 * 1024;
const HEAD: u8 = 1;
const CHUNK: u8 = 2;
const END: u8 = 3;

fn checksum(number: u64, kind: u8, bytes: &[u8]) -> u32 {
    let length = (bytes.len() as u64).to_le_bytes();
    let sum = crc32c(crc32c(crc32c(0, &number.to_le_bytes()), &[kind]), &length);
    crc32c(sum, bytes)
}

/// Encodes a snapshot file piece by piece.
#[derive(Debug, Default)]
pub struct Encoder {
    pieces: u64,
}

impl Encoder {
    fn put_piece(&mut self, kind: u8, bytes: &[u8], out: &mut BytesMut) {
        out.reserve(PIECE_HEADER_LEN.saturating_add(bytes.len()));
        self.put_piece_with(kind, out, |out| out.put_slice(bytes));
    }

    fn put_piece_with(&mut self, kind: u8, out: &mut BytesMut, append: impl FnOnce(&mut BytesMut)) {
        let start = out.len();
        out.put_bytes(0, PIECE_HEADER_LEN);
        append(out);
        let (mut header, bytes) = out[start..].split_at_mut(PIECE_HEADER_LEN);
        header.put_u8(kind);
        header.put_u32_le(u32::try_from(bytes.len()).expect("a chunk is far below 4 GiB"));
        header.put_u32_le(checksum(self.pieces, kind, bytes));
        self.pieces = self.pieces.saturating_add(1);
    }

    /// Returns a new encoder and the first bytes of the file, which include `head`.
    #[must_use]
    pub fn begin(head: &[u8]) -> (Self, Bytes) {
        let mut encoder = Self::default();
        let mut out = BytesMut::new();
        out.put_slice(&MAGIC);
        out.put_u32_le(VERSION);
        encoder.put_piece(HEAD, head, &mut out);
        (encoder, out.freeze())
    }

    /// Encodes the next chunk.
    #[must_use]
    pub fn chunk(&mut self, chunk: &[u8]) -> Bytes {
        let mut out = BytesMut::new();
        self.put_piece(CHUNK, chunk, &mut out);
        out.freeze()
    }

    /// Like [`Self::chunk`], for the bytes that `append` adds to a buffer. Saves their copy.
    #[must_use]
    pub fn chunk_with(&mut self, append: impl FnOnce(&mut BytesMut)) -> Bytes {
        let mut out = BytesMut::with_capacity(256);
        self.put_piece_with(CHUNK, &mut out, append);
        out.freeze()
    }

    /// Encodes the end marker.
    #[must_use]
    pub fn end(mut self) -> Bytes {
        let mut out = BytesMut::new();
        let pieces = self.pieces;
        self.put_piece(END, &pieces.to_le_bytes(), &mut out);
        out.freeze()
    }
}

/// Decodes a snapshot file from any byte source.
#[derive(Debug)]
pub struct Decoder {
    path: String,
    offset: u64,
    pieces: u64,
    is_ended: bool,
}

impl Decoder {
    /// Creates a decoder. `path` is only used in error messages.
    #[must_use]
    pub const fn new(path: String) -> Self {
        Self { path, offset: 0, pieces: 0, is_ended: false }
    }

    fn damaged(&self, what: &'static str) -> Error {
        Error::Damaged { place: self.path.clone(), offset: self.offset, what }
    }

    /// Returns the head, then each chunk, then `None`.
    ///
    /// `read(offset, length)` may return fewer than `length` bytes only at the end of the file.
    ///
    /// # Errors
    /// Fails if the file is corrupt or `read` fails.
    pub fn next(
        &mut self,
        mut read: impl FnMut(u64, usize) -> Result<Bytes, Error>,
    ) -> Result<Option<Bytes>, Error> {
        if self.offset == 0 {
            let head = read(0, FILE_HEADER_LEN)?;
            if head.get(..MAGIC.len()) != Some(&MAGIC) {
                return Err(self.damaged("this is no snapshot"));
            }
            let version = head.get(MAGIC.len()..).and_then(<[u8]>::first_chunk::<4>);
            let version = version.ok_or_else(|| self.damaged("cut short"))?;
            let found = u32::from_le_bytes(*version);
            let known = VERSION;
            if found != known {
                return Err(Error::Version { place: self.path.clone(), found, known });
            }
            self.offset = FILE_HEADER_LEN as u64;
        }
        if self.is_ended {
            let is_eof = read(self.offset, 1)?.is_empty();
            return if is_eof { Ok(None) } else { Err(self.damaged("bytes behind the end")) };
        }
        let head = read(self.offset, PIECE_HEADER_LEN)?;
        let (kind, length, sum) = parse_header(&head).ok_or_else(|| self.damaged("cut short"))?;
        if length > PIECE_MAX {
            return Err(self.damaged("a piece of impossible length"));
        }
        let bytes = read(self.offset.saturating_add(PIECE_HEADER_LEN as u64), length)?;
        if bytes.len() < length {
            return Err(self.damaged("cut short"));
        }
        if checksum(self.pieces, kind, &bytes) != sum {
            return Err(self.damaged("a piece's checksum does not fit"));
        }
        if (kind == HEAD) != (self.pieces == 0) || !matches!(kind, HEAD | CHUNK | END) {
            return Err(self.damaged("a piece that cannot stand there"));
        }
        self.offset = self.offset.saturating_add((PIECE_HEADER_LEN + length) as u64);
        if kind == END {
            if *bytes != self.pieces.to_le_bytes() {
                return Err(self.damaged("pieces are missing"));
            }
            self.is_ended = true;
            return self.next(read);
        }
        self.pieces = self.pieces.saturating_add(1);
        Ok(Some(bytes))
    }

    /// Returns `true` if the damage that [`Decoder::next`] found is only an interrupted write: the
    /// file ends in the middle of a chunk, or in zeros.
    pub(super) fn is_torn(
        &self,
        mut read: impl FnMut(u64, usize) -> Result<Bytes, Error>,
    ) -> Result<bool, Error> {
        let head = read(self.offset, PIECE_HEADER_LEN)?;
        match parse_header(&head) {
            _ if self.pieces == 0 || self.is_ended => Ok(false),
            None => Ok(true),
            Some((CHUNK, length, sum)) if length <= PIECE_MAX => {
                let rest = read(self.offset.saturating_add(PIECE_HEADER_LEN as u64), length)?;
                // A corrupt length can also point past EOF, but then this chunk or the next is
                // intact.
                Ok(rest.len() < length
                    && checksum(self.pieces, CHUNK, &rest) != sum
                    && !has_chunk(&rest, self.pieces.saturating_add(1)))
            }
            Some(_) => {
                let mut offset = self.offset;
                loop {
                    let bytes = read(offset, ZERO_SCAN_LEN)?;
                    if bytes.is_empty() || bytes.iter().any(|byte| *byte != 0) {
                        return Ok(bytes.is_empty());
                    }
                    offset = offset.saturating_add(bytes.len() as u64);
                }
            }
        }
    }
}

/// Parses the kind, length and checksum at the start of `bytes`.
fn parse_header(bytes: &[u8]) -> Option<(u8, usize, u32)> {
    let [kind, a, b, c, d, e, f, g, h] = *bytes.first_chunk::<PIECE_HEADER_LEN>()?;
    let length = usize::try_from(u32::from_le_bytes([a, b, c, d])).unwrap_or(usize::MAX);
    Some((kind, length, u32::from_le_bytes([e, f, g, h])))
}

/// Returns `true` if `bytes` contains an intact chunk with this number at any offset. Gives up
/// after checksumming [`PIECE_MAX`] bytes.
fn has_chunk(bytes: &[u8], number: u64) -> bool {
    let candidates = (0..bytes.len()).filter_map(|at| {
        let rest = bytes.get(at..)?;
        let (_, length, sum) = parse_header(rest).filter(|(kind, ..)| *kind == CHUNK)?;
        Some((rest.get(PIECE_HEADER_LEN..)?.get(..length)?, sum))
    });
    let mut checked = 0_usize;
    let mut within_budget = candidates.take_while(|(chunk, _)| {
        checked = checked.saturating_add(chunk.len());
        checked <= PIECE_MAX
    });
    within_budget.any(|(chunk, sum)| checksum(number, CHUNK, chunk) == sum)
}

/// A snapshot file. Cheap to clone, and stays readable after a newer snapshot replaces it.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    file: Arc<dyn DiskFile>,
    path: String,
    number: u64,
    head: Bytes,
}

impl SnapshotFile {
    /// Opens the newest snapshot, if any, and removes partial files left by an interrupted run.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or the snapshot's head is damaged.
    pub fn newest(disk: &dyn Disk) -> Result<Option<Self>, Error> {
        let folder = disk.place("");
        let names = disk.list().map_err(Error::io(folder, "list the folder"))?;
        let is_partial = |name: &str| {
            name.strip_suffix(TEMP_SUFFIX).and_then(|it| SNAPSHOTS.number(it)).is_some()
        };
        for name in names.iter().filter(|name| is_partial(name)) {
            SNAPSHOTS.remove(disk, name).map_err(Error::io(disk.place(name), "remove it"))?;
        }
        let Some(number) = names.iter().filter_map(|name| SNAPSHOTS.number(name)).max() else {
            return Ok(None);
        };
        let name = SNAPSHOTS.name(number);
        let path = disk.place(&name);
        let file = disk.open(&name).map_err(Error::io(path.clone(), "open it"))?;
        let mut snapshot = Self { file: file.into(), path, number, head: Bytes::new() };
        let head = snapshot.contents().next();
        snapshot.head = head.unwrap_or_else(|| Ok(Bytes::new()))?;
        Ok(Some(snapshot))
    }

    /// Returns the metadata passed to [`SnapshotWriter::create`].
    #[must_use]
    pub fn head(&self) -> Bytes {
        self.head.clone()
    }

    /// Returns an iterator over the head and then the chunks.
    #[must_use]
    pub fn contents(&self) -> Contents {
        Contents { file: Arc::clone(&self.file), decoder: Some(Decoder::new(self.path.clone())) }
    }
}

/// An iterator over the head and then the chunks of a snapshot. Ends after the first error.
#[derive(Debug)]
pub struct Contents {
    file: Arc<dyn DiskFile>,
    decoder: Option<Decoder>,
}

impl Iterator for Contents {
    type Item = Result<Bytes, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let decoder = self.decoder.as_mut()?;
        let file = &self.file;
        let path = decoder.path.clone();
        let piece = decoder.next(|offset, count| {
            let mut buffer = vec![0; count];
            let read = file.read_at(offset, &mut buffer);
            buffer.truncate(read.map_err(Error::io(path.clone(), "read it"))?);
            Ok(Bytes::from(buffer))
        });
        let piece = piece.transpose();
        if !matches!(piece, Some(Ok(_))) {
            self.decoder = None;
        }
        piece
    }
}

/// Writes a snapshot file. If dropped unfinished, the previous snapshot stays in place.
#[derive(Debug)]
pub struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    file: Arc<dyn DiskFile>,
    temp_name: String,
    head: Bytes,
    encoder: Encoder,
    offset: u64,
    synced: u64,
    is_renamed: bool,
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if !self.is_renamed {
            // If this fails, the next start removes the file.
            let _ignored = self.disk.remove(&self.temp_name);
        }
    }
}

impl SnapshotWriter {
    /// Creates a temporary snapshot file. Concurrent writers must use different numbers.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn create(disk: Arc<dyn Disk>, number: u64, head: Bytes) -> Result<Self, Error> {
        let temp_name = format!("{}{TEMP_SUFFIX}", SNAPSHOTS.name(number));
        let file =
            SNAPSHOTS.check_replaceable(&*disk, &temp_name).and_then(|()| disk.create(&temp_name));
        let file = file.map_err(Error::io(disk.place(&temp_name), "create it"))?;
        let (encoder, bytes) = Encoder::begin(&head);
        let file = file.into();
        let offset = 0;
        let synced = 0;
        let is_renamed = false;
        let mut writer = Self { disk, file, temp_name, head, encoder, offset, synced, is_renamed };
        writer.write(&bytes)?;
        Ok(writer)
    }

    fn io_error(&self, what: &'static str) -> impl FnOnce(std::io::Error) -> Error + use<> {
        Error::io(self.disk.place(&self.temp_name), what)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.file.write_at(self.offset, bytes).map_err(self.io_error("write it"))?;
        self.offset = self.offset.saturating_add(bytes.len() as u64);
        if self.offset.saturating_sub(self.synced) >= SYNC_INTERVAL_BYTES {
            self.synced = self.offset;
            self.file.sync_data().map_err(self.io_error("sync it"))?;
        }
        Ok(())
    }

    /// Writes the next chunk.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn put(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let bytes = self.encoder.chunk(chunk);
        self.write(&bytes)
    }

    /// Makes the snapshot durable under its final number, which must be the highest, and removes
    /// the older ones.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn finish(mut self, number: u64) -> Result<SnapshotFile, Error> {
        let bytes = std::mem::take(&mut self.encoder).end();
        self.write(&bytes)?;
        self.file.sync_data().map_err(self.io_error("sync it"))?;
        let name = SNAPSHOTS.name(number);
        let folder = self.disk.place("");
        SNAPSHOTS.check_replaceable(&*self.disk, &name).map_err(self.io_error("rename it"))?;
        self.disk.rename(&self.temp_name, &name).map_err(self.io_error("rename it"))?;
        self.is_renamed = true;
        // The new name must be durable before the older snapshots are removed.
        self.disk.sync_folder().map_err(Error::io(folder.clone(), "sync the folder"))?;
        let names = self.disk.list().map_err(Error::io(folder, "list the folder"))?;
        let is_older = |name: &String| SNAPSHOTS.number(name).is_some_and(|other| other < number);
        for older in names.iter().filter(|name| is_older(name)) {
            let removed = SNAPSHOTS.remove(&*self.disk, older);
            removed.map_err(Error::io(self.disk.place(older), "remove it"))?;
        }
        let path = self.disk.place(&name);
        Ok(SnapshotFile { file: Arc::clone(&self.file), path, number, head: self.head.clone() })
    }
}

impl SnapshotFile {
    /// Returns the snapshot's number. The next snapshot must have a higher one.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }
}
