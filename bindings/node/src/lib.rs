//! The native half of the npm package `quorate`. It converts between JavaScript and the crate.
//!
//! Defines the shapes that JavaScript sees, and orders calls that JavaScript does not await. The
//! crate decides what a call means. Invariants: JavaScript is called only through a node's one
//! channel (`port.rs`) and by the log; nothing here keeps the event loop alive.

mod begin;
mod call;
mod call_queue;
mod claims;
pub mod classes;
pub mod command_line;
#[cfg(unix)]
pub mod crash;
mod driver_call;
pub mod follow;
pub mod hosting;
pub mod lending;
mod life_sign;
mod listen;
pub mod log;
mod options;
#[cfg(target_os = "linux")]
pub mod passing;
mod port;
mod ports;
mod runtime;
mod streams;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod trim;
mod unstored;
mod value;
mod watchdog;
