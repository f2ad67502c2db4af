//! Waits for the receiver counts of a run: messages that were published together to one channel.
//!
//! `tally.rs` adds up the answers. Invariant: a dropped wait leaves nothing behind.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::gather::Gathered;
use super::tally::Tally;
use crate::ids::NodeId;
use crate::pubsub::Reach;
use crate::pubsub::hub::{Hub, State};

impl State {
    /// Takes in a peer's counts, each with the id of its run.
    pub(crate) fn counted(&mut self, peer: NodeId, counts: &[(u64, u64)]) {
        for run in counts.chunk_by(|one, next| one.0 == next.0) {
            let Some((id, _)) = run.first() else { continue };
            let counts = run.iter().map(|(_, count)| *count);
            self.counts.take(*id, peer, |tally| tally.add(peer, counts));
        }
    }
}

/// The counts of messages that were published together, known or not.
#[derive(Debug)]
pub(crate) struct Counts {
    len: usize,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Known(Gathered<Tally>),
    Asked(Asked),
}

/// Counts under way. Dropped, they are not waited for any more.
#[derive(Debug)]
struct Asked {
    hub: Arc<Hub>,
    id: u64,
    tally: oneshot::Receiver<Gathered<Tally>>,
    deadline: Instant,
}

impl Drop for Asked {
    fn drop(&mut self) {
        // None when it has ended already.
        let _given_up = self.hub.state().counts.give_up(self.id);
    }
}

impl Counts {
    /// Begins to wait for the peers that have something open.
    pub(in crate::pubsub) fn begin(
        hub: &Arc<Hub>,
        state: &mut State,
        id: u64,
        begun: Gathered<Tally>,
    ) -> Self {
        let len = begun.sum.sums.len();
        if begun.sum.open.is_empty() {
            return Self { len, stage: Stage::Known(begun) };
        }
        let peers = begun.sum.open.iter().map(|(peer, _)| *peer).collect();
        let tally = state.counts.begin(id, begun, peers);
        let deadline = Instant::now() + hub.config.count_timeout;
        Self { len, stage: Stage::Asked(Asked { hub: Arc::clone(hub), id, tally, deadline }) }
    }

    /// How many messages there are.
    pub(in crate::pubsub) const fn len(&self) -> usize {
        self.len
    }

    /// Waits for the count of each message, no longer than `count_timeout`.
    pub(crate) async fn each(self) -> Vec<u64> {
        let len = self.len;
        self.known().await.map_or_else(|| vec![0; len], |known| known.sum.sums)
    }

    /// The same for a run of one message.
    pub(in crate::pubsub) async fn only(self) -> Reach {
        let known = self.known().await;
        let count = known.as_ref().and_then(|known| known.sum.sums.first().copied());
        Reach { count: count.unwrap_or(0), is_whole: known.is_some_and(|known| known.is_whole) }
    }

    async fn known(self) -> Option<Gathered<Tally>> {
        let mut asked = match self.stage {
            Stage::Known(known) => return Some(known),
            Stage::Asked(asked) => asked,
        };
        if let Ok(Ok(known)) = timeout_at(asked.deadline, &mut asked.tally).await {
            return Some(known);
        }
        let mut state = asked.hub.state();
        let Some((sum, silent)) = state.counts.give_up(asked.id) else {
            // It has come between the deadline and the lock.
            return asked.tally.try_recv().ok();
        };
        state.silent(&silent);
        Some(Gathered { sum, is_whole: false })
    }
}
