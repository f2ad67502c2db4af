//! Lets the program, the tests and the addon share one build.
//!
//! Cargo compiles a crate again, with all that depends on it, when another command selects other features of it. This empty
//! package is a default member of the workspace, and selects them all. Nothing depends on it, so it affects neither users of the
//! library nor `cargo build --package quorate`. `.ci/run dependencies` finds a feature that is missing here.
