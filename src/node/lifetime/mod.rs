//! How a node starts, runs and ends.
//!
//! `assembly.rs` builds its parts, and `tasks.rs` starts their tasks. `life.rs` has the states, and
//! `life_watch.rs` the current one. The program's calls are in `lifecycle.rs`, from which a drain
//! goes to `drain.rs` and a leave to `shutdown.rs`.

pub(super) mod assembly;
pub(super) mod drain;
pub(super) mod features;
pub(super) mod leave_delay;
pub(super) mod leave_hook;
pub(super) mod life;
pub(super) mod life_watch;
pub(super) mod lifecycle;
pub(super) mod shutdown;
pub(super) mod stall;
pub(crate) mod store;
pub(super) mod tasks;
