//! Tells the log segments and snapshots of a data folder from the other files in it.
//!
//! The folder may have a user's files, with any name. Invariant: a file is removed, renamed or
//! replaced only if it has both the exact name and the first bytes of one of a series.

use std::io::{self, ErrorKind};

use super::disk::Disk;
use super::format::{self, HEADER_LEN};

/// A kind of numbered file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Series {
    prefix: &'static str,
    magic: [u8; 8],
}

pub(super) const SEGMENTS: Series = Series { prefix: "log-", magic: format::MAGIC };
pub(super) const SNAPSHOTS: Series = Series { prefix: "snapshot-", magic: super::file::MAGIC };

impl Series {
    pub(super) fn name(self, number: u64) -> String {
        format!("{}{number:016x}", self.prefix)
    }

    /// Returns the number for which [`Self::name`] gives exactly `name`.
    pub(super) fn number(self, name: &str) -> Option<u64> {
        let number = u64::from_str_radix(name.strip_prefix(self.prefix)?, 16).ok()?;
        (self.name(number) == name).then_some(number)
    }

    /// Returns `true` if the file begins with the magic bytes, or if a crash has interrupted their
    /// write. Logs any other file, since the caller expected one of this series.
    pub(super) fn includes(self, disk: &dyn Disk, name: &str) -> io::Result<bool> {
        // The first write to either kind of file covers at least this much.
        let mut start = [0; HEADER_LEN];
        disk.open(name)?.read_at(0, &mut start)?;
        let written = start.iter().zip(self.magic).take_while(|(a, b)| **a == *b).count();
        let is_own = written == self.magic.len() || start[written..].iter().all(|it| *it == 0);
        if !is_own {
            tracing::warn!(file = disk.place(name), "keeping a file that quorate has not written");
        }
        Ok(is_own)
    }

    /// Removes the file if it is of this series.
    pub(super) fn remove(self, disk: &dyn Disk, name: &str) -> io::Result<()> {
        if self.includes(disk, name)? { disk.remove(name) } else { Ok(()) }
    }

    /// Fails if a new file of this name would replace one that is not of this series.
    pub(super) fn check_replaceable(self, disk: &dyn Disk, name: &str) -> io::Result<()> {
        match self.includes(disk, name) {
            Ok(false) => Err(name_is_taken(name)),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Ok(true) | Err(_) => Ok(()),
        }
    }
}

pub(super) fn name_is_taken(name: &str) -> io::Error {
    let text = format!("quorate has not written the file {name}; move it out of the folder");
    io::Error::new(ErrorKind::AlreadyExists, text)
}
