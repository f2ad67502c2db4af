//! The entry point of `npx quorate`, with the commands of the `quorate` binary.
//!
//! Blocks the calling thread until the command ends, so only `bin/quorate.cjs` calls it.

use napi_derive::napi;
use quorate_base::variables::Variables;

/// Runs a command line, given without the program name, and returns the exit code. `variables` has
/// the entries of `process.env`.
#[napi]
#[must_use]
pub fn run_command_line(words: Vec<String>, variables: Vec<(String, String)>) -> u32 {
    Variables::new(variables).make_default();
    quorate::internal::admin::main(words).into()
}
