//! The disk trait: one folder of files, without sub-folders.
//!
//! Invariant: data survives a power cut only after `sync_data` has returned, and a name only after
//! `sync_folder` has.

use std::fmt;
use std::io;

/// A folder of files. Names have no `/`.
pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;

    /// Creates an empty file, replacing any file of that name.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;

    /// Returns the sorted names of all files.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Renames a file, atomically replacing any file named `to`.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Open handles remain readable.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes all file creations, renames and removals durable.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn sync_folder(&self) -> io::Result<()>;

    /// Returns the path of a file for use in messages.
    fn place(&self, name: &str) -> String;

    /// Returns `true` if calls block and so need a dedicated thread. A simulated disk is called
    /// directly instead, so that a paused clock does not advance during I/O.
    fn is_blocking(&self) -> bool;
}

/// An open file. Holes read as zeros.
pub trait DiskFile: fmt::Debug + Send + Sync + 'static {
    /// Writes all of `bytes` at `offset`; the file grows as needed.
    ///
    /// # Errors
    /// Returns any I/O error. Some of the bytes may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills `buffer` from `offset` and returns the bytes read. Reads are short only at EOF.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Makes all previous writes durable.
    ///
    /// # Errors
    /// Returns any I/O error. The file's contents are then unknown, so it must not be used again.
    fn sync_data(&self) -> io::Result<()>;

    /// Extends the file with zeros to at least `len` bytes and reserves the disk space.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn len(&self) -> io::Result<u64>;

    /// Returns `true` if the file is empty.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}
