//! Lets the program, the tests and the addon share one build.
//!
//! Cargo rebuilds a crate and its dependents whenever a command selects different features. This
//! empty default member of the workspace enables them all. Nothing depends on it, so it affects
//! neither library users nor `cargo build --package quorate`. `.ci/run dependencies` detects
//! missing features.
//!
//! The price is that `cargo build` in this workspace has features that only tests need, such as
//! Tokio's `test-util`. Reconsider this crate when Cargo's `feature-unification` is stable.
