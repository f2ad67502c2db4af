//! Reads a backup: a snapshot file at any path, outside a data folder.
//!
//! Invariants: a piece with a bad checksum is never returned; a truncated file is an error.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use bytes::Bytes;

use super::error::Error;
use super::file::Decoder;
use super::positioned_io::read_at;

const FOREIGN_BUFFER_LEN: usize = 256 * 1024;

/// An iterator over the head and then the chunks of a backup file. Ends after the first error.
#[derive(Debug)]
pub struct BackupFile {
    file: File,
    path: String,
    /// `None` after the end or an error.
    decoder: Option<Decoder>,
    /// Whether the file is append-only and therefore has no end marker.
    is_append_only: bool,
}

impl BackupFile {
    /// Opens the backup at `path`; reads nothing yet.
    ///
    /// # Errors
    /// Fails if the file does not exist or cannot be opened.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let display_path = path.display().to_string();
        let file = File::open(path).map_err(Error::io(display_path.clone(), "open it"))?;
        let decoder = Some(Decoder::new(display_path.clone()));
        Ok(Self { file, path: display_path, decoder, is_append_only: false })
    }

    /// Opens an append-only file. A torn last chunk counts as the end; other damage is an error.
    pub fn open_appended(path: &Path) -> Result<Self, Error> {
        Ok(Self { is_append_only: true, ..Self::open(path)? })
    }

    fn read(&self, offset: u64, length: usize) -> Result<Bytes, Error> {
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while filled < length {
            let rest = bytes.get_mut(filled..).unwrap_or_default();
            let at = offset.saturating_add(filled as u64);
            match read_at(&self.file, rest, at) {
                Ok(0) => break,
                Ok(count) => filled = filled.saturating_add(count),
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Error::io(self.path.clone(), "read it")(error)),
            }
        }
        bytes.truncate(filled);
        Ok(bytes.into())
    }
}

/// Opens a file that another program wrote.
///
/// # Errors
/// Fails if the file does not exist or cannot be opened.
pub fn open_foreign(path: &Path) -> Result<BufReader<File>, Error> {
    let file = File::open(path).map_err(Error::io(path.display().to_string(), "open it"))?;
    Ok(BufReader::with_capacity(FOREIGN_BUFFER_LEN, file))
}

impl Iterator for BackupFile {
    type Item = Result<Bytes, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut decoder = self.decoder.take()?;
        match decoder.next(|offset, length| self.read(offset, length)) {
            Ok(None) => None,
            Ok(Some(piece)) => {
                self.decoder = Some(decoder);
                Some(Ok(piece))
            }
            Err(error @ Error::Damaged { .. }) if self.is_append_only => {
                match decoder.is_torn(|offset, length| self.read(offset, length)) {
                    Ok(true) => None,
                    Ok(false) => Some(Err(error)),
                    Err(error) => Some(Err(error)),
                }
            }
            Err(error) => Some(Err(error)),
        }
    }
}
