//! Keeps changes of a listing's `clients` out of the log while nobody reads that field.
//!
//! A room's owner first sets a *marker*: its field in the hash [`MARKERS_KEY`], bound to its
//! session. From then on it may acknowledge a new count and keep it in memory. A reader that finds
//! a marker *recalls* it, and waits until the owner has written its counts and removed the marker.
//!
//! Invariant: a state that has a listing with an outdated count also has the marker of its owner.
//! So reads stay linearizable, and no clock decides what they return.

mod owner;
mod readers;
mod table;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub(super) use self::readers::{AwaitCounts, Readers};
pub(super) use self::table::Table;

/// The hash of markers, by node id.
///
/// The end of a session removes the marker together with the listings. A node that was only stalled
/// restores Colyseus' keys in the order of their names, so this one must sort before `roomcaches`.
/// Otherwise the old counts would be back before the marker.
const MARKERS_KEY: &str = crate::data::keyspace::COUNT_MARKERS_KEY;
/// The value of a marker as its owner sets it.
const DEFERRING: &str = "0";
/// The value of a marker that a reader has recalled through the log.
const RECALLED: &str = "1";

/// Asks a replica whether it has had readers of counts lately. Needs feature level 5.
pub(super) const READERS_QUERY: &[u8] = b"count readers";
/// Asks an owner to write its counts and remove its marker. Needs feature level 5.
pub(super) const RECALL_QUERY: &[u8] = b"recall counts";

/// How long a count stays out of the log at most. This limits the lag for readers that cannot be
/// recognized, such as a script that computes the name of the key.
const DEFER_MAX: Duration = Duration::from_secs(5);
