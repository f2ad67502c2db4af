//! The Tokio runtime on which all nodes of this process run.
//!
//! Invariant: it lives as long as the process, so no JavaScript thread waits for its shutdown.

use std::io;
use std::sync::OnceLock;

use quorate_base::task::node_runtime;
use tokio::runtime::Runtime;

/// One thread is enough for a game server's node, and avoids cross-thread wakeups.
const THREADS: usize = 1;

/// Returns the runtime, starting it on first use.
pub(crate) fn runtime() -> io::Result<&'static Runtime> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if let Some(runtime) = RUNTIME.get() {
        return Ok(runtime);
    }
    let built = node_runtime().worker_threads(THREADS).thread_name("quorate").build()?;
    Ok(RUNTIME.get_or_init(|| built))
}
