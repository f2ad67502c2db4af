//! *Claims*: names that have one owner in the cluster, and keep a saved state for the next.
//!
//! `claims.rs` has the API, `local_claims.rs` the claims of this process, and `vacant_claims.rs`
//! those whose owner has gone.

pub(super) mod claims;
pub(super) mod local_claims;
pub(super) mod vacant_claims;
