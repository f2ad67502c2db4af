//! Lua scripts: their commands, the stored scripts and libraries, and how the leader runs them.
//!
//! The Lua runtime itself is in `src/data/lua`.

pub(super) mod commands;
pub(super) mod interpreter;
pub(super) mod libraries;
mod repeats;
pub(super) mod script_pubsub;
pub(super) mod speculative_run;
pub(super) mod store;
