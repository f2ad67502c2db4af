//! Storage: the log in memory and on disk, snapshot files, and a real and a simulated disk.
//!
//! Entries are opaque to this module. Invariants: data reported as durable survives a power cut;
//! corruption causes an error that names the file and offset, never wrong data.

#[doc(hidden)]
pub mod aside;
mod backup;
mod crc;
mod disk;
mod error;
mod file;
mod format;
mod memory_log;
mod positioned_io;
mod real;
mod scan;
mod series;
mod sim;
#[cfg(test)]
mod tests;
mod wal;
mod writer;

pub use self::backup::{BackupFile, open_foreign};
pub use self::disk::{Disk, DiskFile};
pub use self::error::Error;
pub use self::file::{Contents, Decoder, Encoder, SnapshotFile, SnapshotWriter};
pub use self::memory_log::{Gap, MemoryLog};
pub use self::real::RealDisk;
pub use self::sim::{SimDisk, Survival};
pub use self::wal::{Layout, Recovered, Write};
pub use self::writer::{Done, LogWriter};
