//! The shared state of the request tasks: session clocks, this node's clients, and the queue for
//! read indexes.
//!
//! Also proposes the leader's own entries, and waits until they are applied.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_base::ids::{NodeId, SessionId};
use quorate_data::command::Action;
use tokio::time::Instant;

use super::departed::Departed;
use super::eviction::Evictions;
use super::features::Features;
use super::index_queue::ReadIndexQueue;
use super::session_clocks::SessionClocks;
use super::speculative::Sequencer;
use crate::observers::shared::Observers;
use crate::replica::shared::Replica;
use crate::replica::wire::{Answer, Call};
use crate::session::clients::Clients;

pub struct Requests {
    pub replica: Arc<Replica>,
    pub observers: Arc<Observers>,
    pub session_clocks: SessionClocks,
    pub departed: Departed,
    pub clients: Clients,
    pub read_indexes: ReadIndexQueue,
    pub order: Sequencer,
    pub features: Features,
    pub evictions: Mutex<Evictions>,
    /// When a leader last replied to a renewal of this node's session.
    pub last_renewal: Mutex<Instant>,
    /// The last undecodable batch. `Some(None)` if even its session and serial were unreadable.
    pub unreadable_batch: Mutex<Option<Option<(SessionId, u64)>>>,
    /// Maximum size of one submission in bytes.
    pub submission_max: usize,
}

impl Requests {
    /// Calls a leader other than this node, on a light node through its gateway.
    pub async fn call_leader(&self, call: &Call, timeout: Duration) -> Option<Answer> {
        self.path().call(self, call, timeout).await
    }

    /// Returns the leader that this node knows of, in either role.
    pub fn leader(&self) -> Option<NodeId> {
        self.path().leader(self)
    }

    /// Proposes an entry of the leader's own and waits until it is applied here.
    pub async fn propose(&self, action: Action) -> Answer {
        if let Ok(outcome) = self.append(action).boxed().await
            && let Ok(Ok(_)) = outcome.await
        {
            return Answer::Done;
        }
        Answer::NotLeader { leader: self.observers.leader() }
    }
}
