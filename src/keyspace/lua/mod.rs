//! Lua scripts: their commands, the stored scripts, and how the leader runs them.
//!
//! The Lua runtime itself is in `src/scripts`.

pub(super) mod commands;
pub(super) mod interpreter;
pub(super) mod rehearsal;
pub(super) mod store;
