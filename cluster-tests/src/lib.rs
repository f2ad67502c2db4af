//! Tests of whole clusters from outside, as one program with few verbs; see `README.md`.
//!
//! Each verb has a module: `sim`, `jepsen`, `scenario`, `compat` and `bench`. They share `harness`,
//! `check` and `embedded`. A check that cannot run on this machine reports that, and never counts
//! as passed.

pub mod bench;
pub mod check;
pub mod cli;
pub mod compat;
pub mod embedded;
pub mod harness;
pub mod jepsen;
#[cfg(test)]
mod links;
pub mod scenario;
// Linux only, because the simulator overrides libc's clocks and random source.
#[cfg(target_os = "linux")]
pub mod sim;
