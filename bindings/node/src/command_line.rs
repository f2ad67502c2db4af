//! The entry point of `npx quorate`, with the commands of the `quorate` binary.
//!
//! Blocks the calling thread until the command ends, so only `bin/quorate.cjs` calls it.

use napi_derive::napi;

/// Runs a command line, given without the program name, and returns the exit code.
#[napi]
#[must_use]
pub fn run_command_line(words: Vec<String>) -> u32 {
    quorate::admin::main(words).into()
}
