//! Tests of the public API. They are one program, so that the library is linked once.
//!
//! They share a process, so none may set an environment variable or any other global state.
#![cfg(test)]

mod bound;
mod fleet;
mod follow;
#[cfg(feature = "cli")]
mod log;
mod membership;
mod room_calls;
mod rooms;
mod run;
