//! Keeps a log entry that takes long to apply, such as one that adds a million members to a set,
//! from blocking the node.
//!
//! The work of some commands grows with their data, as for `SUNIONSTORE` of large sets or
//! `SPOP key 500000`. Each node therefore estimates an entry's work before it applies it
//! (`src/data/keyspace/cost/effort.rs`). An entry of `LONG_EFFORT` elements or more is *long*.
//! Another thread applies it to a fork of the state, which then replaces the state. The price is
//! that the fork copies all sessions, waits and bindings.
//!
//! Heartbeats, sessions, messages and local reads continue meanwhile. Later writes and linearizable
//! reads wait for the entry, as they would in Redis, for up to `request_timeout`.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;

use quorate_base::task;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{mpsc, oneshot, watch};

/// An entry with this many elements is long: it takes a few milliseconds to apply.
pub const LONG_EFFORT: usize = 8192;

/// Tracks which long entries are cleared to become visible; see `requests/long_entry_clearance.rs`.
#[derive(Debug, Default)]
pub struct Clearance {
    /// Unset while the engine replays the log at startup.
    pub(crate) requests: OnceLock<mpsc::Sender<(u64, oneshot::Sender<()>)>>,
    /// The index of the last long entry that was cleared.
    pub cleared: watch::Sender<u64>,
    /// The lowest valid read index: that of the last snapshot or uncleared long entry.
    pub read_floor: AtomicU64,
}

impl Clearance {
    /// Starts clearing the entry at `index`. Dropping the receiver cancels the request.
    pub(super) async fn request(&self, index: u64) -> oneshot::Receiver<()> {
        let (done, cleared) = oneshot::channel();
        if let Some(requests) = self.requests.get() {
            // A failure drops `done`, which the receiver reports.
            let _stopped = requests.send((index, done)).await;
        }
        cleared
    }
}

/// Runs `work` on a blocking thread, or inline on a single-threaded runtime.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    task::spawn_blocking(work).await.map_err(io::Error::other)
}
