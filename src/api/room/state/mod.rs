//! The encoding of a game room's saved state: JSON, followed by *notes* on what JSON cannot
//! express, such as infinite numbers and map keys that are not strings.
//!
//! ```text
//! {"best":null,"grid":{"[1,2]":7}}   NUL   8p13k     byte 8 is infinity; the key 13 bytes on is JSON
//! ```
//!
//! Invariant: whatever `serde_json` can write has exactly its bytes here. A save stores the notes
//! apart, so a release that knows no notes reads all that it could have saved itself.
//!
//! States and messages are JSON because two releases of a game meet in a deploy, and a format
//! without field names would misread a changed type. Each save is also read back before it is
//! stored. The price is CPU time, a serializer of our own, and that messages, which have no notes,
//! cannot carry NaN.

mod migration;
mod notes;
mod reader;
mod tree;
mod writer;

pub(super) use self::migration::Migration;
pub(super) use self::notes::{join, split};
pub(super) use self::reader::read;
pub(super) use self::tree::Tree;
pub(super) use self::writer::write;

/// How the names begin under which `serde_json` passes text through, as for a `RawValue`.
const VERBATIM_PREFIX: &str = "$serde_json::";
