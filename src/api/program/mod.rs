//! Ties a node to the life of a Rust program.
//!
//! | file | owns |
//! |---|---|
//! | `run.rs` | `Builder::run` and `Builder::serve`, which own the process: its signals and its exit |
//! | `embedded.rs` | a node beside the program's own runtime, which leaves when that ends |
//! | `watchdog.rs` | a program that hangs while its node runs |
//! | `exit.rs` | the game's last work, and the leave of a program that has ended |
//!
//! `src/base/task/threads.rs` has the threads, and `src/node/hosting` what Node.js uses too.
//!
//! The node has its own runtime, and the rooms run on a pool that replaces blocked threads. A tokio
//! runtime cannot grow, so on one CPU a game's endless loop would otherwise stop the node and every
//! room. The price is that calls and messages cross threads, and that the threads last as long as
//! the process.

pub(super) mod embedded;
pub(super) mod exit;
mod run;
mod watchdog;

use quorate_base::task::Threads;

use super::{Error, ErrorKind, Result};

fn threads() -> Result<&'static Threads> {
    Threads::get().map_err(|error| {
        Error::new(ErrorKind::Unavailable, format_args!("cannot start the node's threads: {error}"))
    })
}

fn panicked() -> Error {
    Error::new(ErrorKind::Stopped, "the task that runs the node has panicked")
}
