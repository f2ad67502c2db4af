//! Storage: the log in memory and on disk, snapshot files, and a real and a simulated disk.
//!
//! Entries are opaque to this module. Invariants: data reported as durable survives a power cut;
//! corruption causes an error that names the file and offset, never wrong data.
//!
//! `writer.rs` writes and syncs the log through `wal.rs`. The log on disk is read only at the start
//! (`scan.rs`), and all other reads use `memory_log.rs`. `src/raft/observers/compaction.rs` decides
//! when to take a snapshot and to remove old entries.
//!
//! This log is our own, because the crate `raft-log` writes its files itself, so no test could cut
//! the power between two of its calls. The price is that each group of writes takes at least 512
//! bytes and a sync, and that entries stay in memory until a snapshot covers them.
//!
//! # The files of a data folder
//!
//! `NUMBER` stands for 16 hexadecimal digits. A user's own files are left alone (`series.rs`).
//!
//! | file | contents | described in |
//! |---|---|---|
//! | `lock` | Locked by the running process, so that no second one opens the folder. | `real.rs` |
//! | `log-NUMBER` | A segment of the log, of about 16 MiB. | `format.rs` |
//! | `snapshot-NUMBER` | A snapshot of the state. A start uses the one with the highest number. | `file.rs` |
//! | `snapshot-NUMBER.part` | A snapshot that is still being written. | `file.rs` |
//! | `yielded-log-NUMBER`, `yielded-snapshot-NUMBER` | The files that the node set aside when it last gave up its state to join another cluster. | `aside.rs` |
//! | `yielding` | An empty marker that exists while those files are being renamed. | `aside.rs` |
//! | `dump.rdb` | The file that `SAVE` writes, in the format of Redis. | `src/node/redis_clients/dumps.rs` |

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
