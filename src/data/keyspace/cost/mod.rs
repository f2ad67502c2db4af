//! The size of the state, its limit, and the work that a log entry takes.
//!
//! # How the size is counted
//!
//! The size is calculated rather than measured, so that it is the same on all nodes, and all of
//! them refuse the same write. Each item counts with its own bytes plus a fixed overhead:
//!
//! | Item | Overhead in bytes |
//! |---|---|
//! | A key | 88 |
//! | The expiry time of a key | 40 |
//! | A list, set, hash, sorted set or stream | 160, or 32 if it is small |
//! | An element of a list, or a member of a set | 80, or 4 in a small one |
//! | A member of a set of up to 512 integers | 8, which includes the member itself |
//! | A member of a sorted set | 80, or 16 in a small one |
//! | A field of a hash | 144, or 8 in a small one |
//! | The expiry times of a hash's fields | 128, and they count as the members of a sorted set |
//! | A block of up to 100 entries of a stream | 128 |
//! | A consumer group | 1,024 |
//! | A consumer | 256 |
//! | A pending entry | 96 |
//! | Each owner of a bound value | 512, and the key and the element again |
//! | A claim, whose own bytes are its name and its saved state | 384 |
//! | A function, whose own bytes are its name, its description and its library's code | 384 |
//!
//! A list or hash is *small* with up to 512 elements, and a set or sorted set with up to 128, if
//! they have at most 14 KiB together. A set of up to 512 integers is small too.
//!
//! Below feature level 6, no collection counts as small. A key then costs 112, its expiry time 72
//! and the key again, and the expiry times of fields lack the 128.
//!
//! The log, snapshots, messages, replies and cached scripts are not counted.
//!
//! `footprint.rs` and `shape.rs` implement this formula. `quota.rs` describes what happens at the
//! limit, and `state_max` in `config/node.toml` says how the default limit is calculated.

pub(super) mod effort;
pub(super) mod footprint;
pub(super) mod growth;
pub(super) mod quota;
pub(super) mod shape;
