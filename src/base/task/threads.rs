//! The threads on which the nodes of a Rust program run, apart from the game's code.
//!
//! Invariants: no code of a game runs on the nodes' runtime. The threads live as long as the
//! process, so a node can still leave when the program's own runtime has ended.
//!
//! The nodes have a Tokio runtime of their own, and rooms run on a pool that replaces blocked
//! threads (`pool.rs`). On a shared runtime with one CPU, an endless loop in a room would stop the
//! node and every other room. The price is that calls and messages cross threads.

use std::io;
use std::sync::{Arc, LazyLock};

use tokio::runtime::{Builder, Handle, Runtime};

use super::pool::Pool;
use crate::time::beat;

static THREADS: LazyLock<io::Result<Threads>> = LazyLock::new(Threads::start);

/// Returns the builder of a runtime for nodes.
#[must_use]
pub fn node_runtime() -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.enable_all().on_thread_start(beat::share_with_machine);
    builder
}

pub struct Threads {
    /// Runs the tasks of the nodes.
    pub node: Runtime,
    /// Drives the timers and sockets of the pool's tasks, and runs the tasks that they spawn.
    pub game: Runtime,
    /// Runs rooms and singletons.
    pub pool: Arc<Pool>,
}

impl Threads {
    /// Returns the threads, which the first call starts.
    pub fn get() -> Result<&'static Self, &'static io::Error> {
        THREADS.as_ref()
    }

    /// Returns the threads if the caller runs on the nodes' runtime.
    pub(super) fn current() -> Option<&'static Self> {
        let threads = LazyLock::get(&THREADS)?.as_ref().ok()?;
        (Handle::try_current().ok()?.id() == threads.node.handle().id()).then_some(threads)
    }

    fn start() -> io::Result<Self> {
        let game = Builder::new_multi_thread().thread_name("quorate-game").enable_all().build()?;
        let cores = game.metrics().num_workers();
        let mut node = node_runtime();
        match node.worker_threads(cores.div_ceil(2)).thread_name("quorate").build() {
            Ok(node) => {
                let pool = Pool::new(cores, game.handle().clone(), node.handle().clone());
                Ok(Self { node, game, pool })
            }
            Err(error) => {
                // A plain drop would panic in an async caller.
                game.shutdown_background();
                Err(error)
            }
        }
    }
}
