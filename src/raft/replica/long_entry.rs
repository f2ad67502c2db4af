//! Keeps a log entry that takes long to apply, such as one that adds a million members to a set,
//! from blocking the node.
//!
//! The work of some commands grows with their data, as for `SUNIONSTORE` of large sets or
//! `SPOP key 500000`. Each node therefore estimates an entry's work before it applies it
//! (`src/data/keyspace/cost/effort.rs`). An entry of `LONG_EFFORT` elements or more is *long*.
//! Another thread applies it to a fork of the state, which then replaces the state. The price is
//! that the fork copies each chunk of keys that the entry changes. So requests that need not be
//! atomic together, such as those of a pipeline, are split into entries that are not long.
//!
//! Heartbeats, sessions, messages and local reads continue meanwhile. Later writes and linearizable
//! reads wait for the entry, as they would in Redis, for up to `request_timeout`.

use std::io;

use quorate_base::task;
use tokio::runtime::{Handle, RuntimeFlavor};

/// An entry with this many elements is long: it takes a few milliseconds to apply.
pub const LONG_EFFORT: usize = 8192;

/// Returns `false` on a single-threaded runtime, as in a simulation.
pub(crate) fn has_blocking_threads() -> bool {
    Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread
}

/// Runs `work` on a blocking thread, or inline on a single-threaded runtime.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if !has_blocking_threads() {
        return Ok(work());
    }
    task::spawn_blocking(work).await.map_err(io::Error::other)
}
