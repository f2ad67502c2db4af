//! Storage: the log in memory and on disk, snapshot files, and a real and a simulated disk.
//!
//! Entries are opaque to this module. Invariants: data reported as durable survives a power cut;
//! corruption causes an error that names the file and offset, never wrong data.
//!
//! With `node.data_dir`, one thread writes all that is queued as one frame, syncs it, and only then
//! acknowledges it (`writer.rs`). Besides the entries, the log holds a few values in numbered
//! slots, among them the node's id, its vote, the commit index and the formation
//! (`src/raft/replica/log/mod.rs`). The log on disk is read only at the start. All other reads use
//! the log in memory.
//!
//! This log is our own, because the crate `raft-log` writes its files itself, so no test could cut
//! the power between two of its calls. The price is that each group of writes takes at least 512
//! bytes and a sync, and that entries stay in memory until a snapshot covers them.
//!
//! # The files of a data folder
//!
//! `NUMBER` stands for 16 hexadecimal digits.
//!
//! | file | contents | described in |
//! |---|---|---|
//! | `lock` | Locked by the running process, so that no second one opens the folder. | `real.rs` |
//! | `log-NUMBER` | A segment of the log, of about 16 MiB. | `format.rs` |
//! | `snapshot-NUMBER` | A snapshot of the state. A start uses the one with the highest number. | `file.rs` |
//! | `snapshot-NUMBER.part` | A snapshot that is still being written. | `file.rs` |
//! | `yielded-log-NUMBER`, `yielded-snapshot-NUMBER` | The files that the node set aside when it last gave up its state to join another cluster. | `aside.rs` |
//! | `yielding` | An empty marker that exists while those files are being renamed. | `aside.rs` |
//! | `dump.rdb` | The file that `SAVE` writes, in the format of Redis. | `src/node/dumps.rs` |
//!
//! The folder may also have a user's files, which are left alone (`series.rs`).
//!
//! # Snapshots
//!
//! When the log has grown, the state is written as a snapshot in the background, synced and
//! renamed. Only then are old entries and segments removed. A snapshot that another node has sent
//! is durable before it is acknowledged.
//!
//! A node that receives a snapshot also needs the entries that were written during the transfer. So
//! the log may grow for a node that lags, up to the largest of these sizes
//! (`src/raft/observers/compaction.rs`):
//!
//! - Twice `consensus.snapshot_log_bytes`.
//! - 8 MiB.
//! - The size of the state. With a disk it is a quarter of that, because entries then count by
//!   their smaller size on disk.
//!
//! When the log is that large, each node that needs more than half of it gets a snapshot instead,
//! and the sender logs a warning. For a voter without a link, only the first size applies, and
//! there is no warning.
//!
//! # A start
//!
//! The node reads the snapshot, and then the log. A write that a power cut has torn is dropped,
//! because it was never acknowledged. Any other damage stops the start; `scan.rs` explains the
//! difference. The restarted node takes no part in elections until the promises of its earlier
//! process have expired (`src/raft/replica/restart.rs`). If its address has changed, the others
//! learn that through gossip.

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
