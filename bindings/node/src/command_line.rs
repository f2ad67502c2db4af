//! `npx quorate`.
//!
//! Owns nothing but the call: the commands are those of the `quorate` program. Invariant: it blocks its thread until the command ends, so
//! only `bin/quorate.cjs` calls it.

use napi_derive::napi;

/// Runs a command line without its program name, and gives the exit code.
#[napi]
#[must_use]
pub fn run_command_line(words: Vec<String>) -> u32 {
    quorate::admin::main(words).into()
}
