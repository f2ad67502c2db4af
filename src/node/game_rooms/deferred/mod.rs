//! Saves a replicated write each time that a player joins or leaves a game room. The new player
//! count (`clients` in the room's listing) stays in the memory of the room's process until
//! something reads it.
//!
//! A room's owner first sets a *marker*: its field in the hash [`MARKERS_KEY`], bound to its
//! session. From then on it may acknowledge a new count and keep it in memory. A reader that finds
//! a marker *recalls* it, and waits until the owner has written its counts and removed the marker.
//!
//! Invariant: a state that has a listing with an outdated count also has the marker of its owner.
//! So reads stay linearizable, and no clock decides what they return.
//!
//! If every count is written, counts are two of the three log entries that a join causes. The price
//! of deferring them is that the first reader waits for the owners, and for a silent owner until
//! its session ends. Colyseus' own searches for a seat usually need no counts, so the npm package
//! recognizes them by their call stack, and they do not count as readers.
//!
//! # The protocol
//!
//! 1. When an owner's counts change twice within 5 s, it asks the replicas whether they have had
//!    readers. If none has, it sets its marker and asks once more. These questions only avoid
//!    needless markers: what a read returns depends on the state alone.
//! 2. The owner now acknowledges a change of `clients` alone from memory. The count is written
//!    ahead of the owner's next write to that room, or else within 5 s (`table.rs`).
//! 3. A replica confirms a read as usual. If the read can show a count and the state has markers,
//!    the replica recalls them, and waits until they are gone (`readers.rs`).
//! 4. Each owner writes its counts and removes its marker, in one entry (`owner.rs`).
//!
//! The seat that fills a room also locks the room. An owner with a marker keeps that change in the
//! same way, and writes it at once without making the player wait.
//!
//! # Failures
//!
//! - If the owner dies, stalls or is cut off, the end of its session removes its marker and its
//!   listings in one step, and the reader goes on.
//! - If the owner comes back, its marker is restored before its listings, so a reader waits for the
//!   counts again. The owner then stops deferring, because a follower of the hash may have started
//!   meanwhile.
//! - If the owner reaches the leader but not the reader, the reader changes the marker's value
//!   through the log after 250 ms. The owner sees that and stops deferring.
//! - If the owner's JavaScript hangs, its marker and its listings are hidden together. The counts
//!   are kept until the listings are shown again.
//! - If the owner does not learn the outcome of a write to a listing, it stops deferring, because
//!   it no longer knows what the log has.
//! - If the state and its reserve are full, the counts are refused, and the owner logs a warning.
//!   Each count is corrected by the next write to its room.

mod owner;
mod readers;
mod table;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::task;
use quorate_cluster::Consensus;
use quorate_net::pubsub::PubSub;
use serde_json::value::{RawValue, to_raw_value};

pub(in crate::node) use self::readers::AwaitCounts;
use self::readers::Readers;
use self::table::Table;
use crate::node::calls::quorum::Quorum;
use crate::node::handles::Handles;
use crate::node::lifetime::life_watch::LifeWatch;
use crate::node::overview;
use crate::node::peers::members::Members;
use crate::node::redis_clients::notify::Notifier;

/// The hash of markers, by node id.
///
/// The end of a session removes the marker together with the listings. A node that was only stalled
/// restores Colyseus' keys in the order of their names, so this one must sort before `roomcaches`.
/// Otherwise the old counts would be back before the marker.
const MARKERS_KEY: &str = quorate_data::keyspace::COUNT_MARKERS_KEY;
/// The value of a marker as its owner sets it.
const DEFERRING: &str = "0";
/// The value of a marker that a reader has recalled through the log.
const RECALLED: &str = "1";

/// Asks a replica whether it has had readers of counts lately.
pub(in crate::node) const READERS_QUERY: &[u8] = b"count readers";
/// Asks an owner to write its counts and remove its marker.
pub(in crate::node) const RECALL_QUERY: &[u8] = b"recall counts";

/// How long a count stays out of the log at most. This limits the lag for readers that cannot be
/// recognized, such as a script that computes the name of the key.
const DEFER_MAX: Duration = Duration::from_secs(5);

/// The counts that this node has deferred as an owner, and the reads that it has seen as a replica.
pub(crate) struct DeferredCounts {
    table: Table,
    readers: Readers,
    request_timeout: Duration,
    id: NodeId,
    consensus: Consensus,
    pubsub: PubSub,
    life: LifeWatch,
    members: Members,
    quorum: Quorum,
    tasks: task::Owner,
    notifier: Arc<Notifier>,
}

impl DeferredCounts {
    pub(in crate::node) fn new(handles: &Handles, notifier: &Arc<Notifier>) -> Self {
        Self {
            table: Table::default(),
            readers: Readers::default(),
            request_timeout: handles.config.consensus.request_timeout,
            id: handles.id,
            consensus: handles.consensus.clone(),
            pubsub: handles.pubsub.clone(),
            life: handles.life.clone(),
            members: handles.members.clone(),
            quorum: handles.quorum.clone(),
            tasks: handles.transport.task_owner().clone(),
            notifier: Arc::clone(notifier),
        }
    }

    /// Answers [`READERS_QUERY`] and [`RECALL_QUERY`]. Returns `None` for any other query.
    pub(in crate::node) fn answer(self: &Arc<Self>, query: &[u8]) -> Option<Box<RawValue>> {
        match query {
            READERS_QUERY => to_raw_value(&(self.has_readers() || self.has_reading_code())).ok(),
            RECALL_QUERY => {
                self.recall_own();
                to_raw_value(&()).ok()
            }
            _ => None,
        }
    }

    /// Sends one of those queries to `node`, which may be this one.
    async fn ask(self: &Arc<Self>, node: NodeId, query: &[u8]) -> Result<Box<RawValue>, String> {
        if node == self.id {
            return self.answer(query).ok_or_else(overview::not_understood);
        }
        overview::ask_peer(&self.pubsub, node, query).await
    }
}
