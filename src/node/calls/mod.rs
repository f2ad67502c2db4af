//! The way of a command through a node, whether it comes from the typed API, the addon or the Redis
//! port.
//!
//! A write begins in `requests.rs`. That applies the patterns of `bind.rs`, unless the Redis port
//! has done so, and submits the write to consensus. `permanent.rs` holds the reply back if it must
//! be in the store first. A read goes on to `reads.rs`, which confirms it through `quorum.rs` and
//! answers from this node's copy, or else asks the gateway through `queries.rs`.

pub mod bind;
pub(super) mod bound;
pub(super) mod permanent;
pub(crate) mod queries;
pub(super) mod quorum;
pub(super) mod reads;
pub(super) mod removals;
pub(super) mod requests;
pub(super) mod streams;
pub(super) mod trial;
