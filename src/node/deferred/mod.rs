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

pub(super) use self::readers::AwaitCounts;
use self::readers::Readers;
use self::table::Table;
use crate::node::handles::Handles;
use crate::node::life_watch::LifeWatch;
use crate::node::members::Members;
use crate::node::notify::Notifier;
use crate::node::overview;
use crate::node::quorum::Quorum;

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

/// Asks a replica whether it has had readers of counts lately. Needs feature level 5.
pub(super) const READERS_QUERY: &[u8] = b"count readers";
/// Asks an owner to write its counts and remove its marker. Needs feature level 5.
pub(super) const RECALL_QUERY: &[u8] = b"recall counts";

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
    pub(super) fn new(handles: &Handles, notifier: &Arc<Notifier>) -> Self {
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
    pub(super) fn answer(self: &Arc<Self>, query: &[u8]) -> Option<Box<RawValue>> {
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
