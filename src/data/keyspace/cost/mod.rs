//! The size of the state, its limit, and the work that a log entry takes.
//!
//! # How the size is counted
//!
//! The size is calculated rather than measured, so that it is the same on all nodes, and all of
//! them refuse the same write. Each item counts with its own bytes plus a fixed overhead:
//!
//! | Item | Overhead in bytes |
//! |---|---|
//! | A key | 112 |
//! | The expiry time of a key | 72, and the key again |
//! | A list, set, hash, sorted set or stream | 160 |
//! | An element of a list, or a member of a set or sorted set | 80 |
//! | A member of a set of up to 512 integers | 8, which includes the member itself |
//! | A field of a hash | 144 |
//! | The expiry time of a field | 80, and the field again |
//! | A block of up to 100 entries of a stream | 128 |
//! | A consumer group | 1,024 |
//! | A consumer | 256 |
//! | A pending entry | 96 |
//! | Each owner of a bound value | 512, and the key and the element again |
//! | A claim, whose own bytes are its name and its saved state | 384 |
//! | A function, whose own bytes are its name, its description and its library's code | 384 |
//!
//! The log, snapshots, messages, replies and cached scripts are not counted.
//!
//! `footprint.rs` implements this formula. `quota.rs` describes what happens at the limit, and
//! `state_max` in `config/node.toml` says how the default limit is calculated.

pub(super) mod effort;
pub(super) mod footprint;
pub(super) mod growth;
pub(super) mod quota;
