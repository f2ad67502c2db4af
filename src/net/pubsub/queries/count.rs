//! Waits for the receiver counts of a run: messages that were published together to one channel.
//!
//! `tally.rs` adds up the answers. Dropping a wait removes its state.

use std::sync::Arc;

use quorate_base::ids::NodeId;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::gather::Aggregate;
use super::tally::Tally;
use crate::pubsub::Reach;
use crate::pubsub::hub::{Hub, State};
use crate::pubsub::light::calls::PendingCall;
use crate::pubsub::light::wire::Outcome;

impl State {
    /// Adds a peer's `(run id, count)` pairs to the pending tallies.
    pub(crate) fn add_counts(&mut self, peer: NodeId, counts: &[(u64, u64)]) {
        for run in counts.chunk_by(|one, next| one.0 == next.0) {
            let Some((id, _)) = run.first() else { continue };
            let counts = run.iter().map(|(_, count)| *count);
            self.counts.add_with(*id, peer, |tally| tally.add(peer, counts));
        }
    }
}

/// The receiver counts of a run, which may still be pending.
#[derive(Debug)]
pub struct Counts {
    len: usize,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Ready(Option<Aggregate<Tally>>),
    Pending(PendingCounts),
    /// The local counts of a light node, and the wait for all others.
    Relayed(Vec<u64>, Option<PendingCall>),
}

/// A wait for the peers' counts, cancelled on drop.
#[derive(Debug)]
struct PendingCounts {
    hub: Arc<Hub>,
    id: u64,
    tally: oneshot::Receiver<Aggregate<Tally>>,
    deadline: Instant,
}

impl Drop for PendingCounts {
    fn drop(&mut self) {
        if self.tally.is_terminated() {
            return;
        }
        // `None` if the count has completed, but was not awaited.
        let _given_up = self.hub.state().counts.give_up(self.id);
    }
}

impl Counts {
    /// Starts waiting for the peers whose counts are pending in `initial`.
    pub(in crate::pubsub) fn begin(
        hub: &Arc<Hub>,
        state: &mut State,
        id: u64,
        initial: Aggregate<Tally>,
    ) -> Self {
        let len = initial.sum.sums.len();
        if initial.sum.pending.is_empty() {
            return Self { len, stage: Stage::Ready(Some(initial)) };
        }
        let peers = initial.sum.pending.iter().map(|(peer, _)| *peer).collect();
        let tally = state.counts.begin(id, initial, peers);
        let deadline = Instant::now() + hub.config.count_timeout;
        Self {
            len,
            stage: Stage::Pending(PendingCounts { hub: Arc::clone(hub), id, tally, deadline }),
        }
    }

    /// Starts waiting for the gateway's counts. Without a `call`, the counts stay incomplete.
    pub(in crate::pubsub) const fn relayed(local: Vec<u64>, call: Option<PendingCall>) -> Self {
        Self { len: local.len(), stage: Stage::Relayed(local, call) }
    }

    /// Waits for the counts of a run that a light node has published.
    pub(in crate::pubsub) async fn outcome(self) -> Outcome {
        let result = self.wait().await.map(|it| (it.sum.sums, it.is_complete, it.sum.receiver));
        let (counts, is_complete, receiver) = result.unwrap_or_default();
        Outcome::Counted { counts, is_complete, receiver }
    }

    /// Returns the number of messages in the run.
    pub(in crate::pubsub) const fn len(&self) -> usize {
        self.len
    }

    /// Waits for the count of each message, no longer than `count_timeout`.
    pub async fn wait_all(self) -> Vec<u64> {
        let len = self.len;
        self.wait().await.map_or_else(|| vec![0; len], |result| result.sum.sums)
    }

    /// Waits for the count of a single-message run.
    pub(in crate::pubsub) async fn wait_one(self) -> Reach {
        self.wait_with_receiver().await.0
    }

    /// Like [`Counts::wait_one`], and also returns a peer that has reported a subscriber.
    pub(in crate::pubsub) async fn wait_with_receiver(self) -> (Reach, Option<NodeId>) {
        let Some(Aggregate { sum, is_complete }) = self.wait().await else {
            return (Reach { count: 0, is_whole: false }, None);
        };
        let count = sum.sums.first().copied().unwrap_or(0);
        (Reach { count, is_whole: is_complete }, sum.receiver)
    }

    async fn wait(mut self) -> Option<Aggregate<Tally>> {
        self.settle().await;
        let Stage::Ready(result) = self.stage else { return None };
        result
    }

    /// Waits until the counts have arrived or timed out, and keeps them.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn settle(&mut self) {
        let result = match &mut self.stage {
            Stage::Ready(_) => return,
            Stage::Pending(pending) => pending.wait().await,
            Stage::Relayed(local, call) => Some(add_relayed(local, call.as_mut()).await),
        };
        self.stage = Stage::Ready(result);
    }
}

impl PendingCounts {
    async fn wait(&mut self) -> Option<Aggregate<Tally>> {
        if let Ok(Ok(result)) = timeout_at(self.deadline, &mut self.tally).await {
            return Some(result);
        }
        let mut state = self.hub.state();
        let Some((sum, silent)) = state.counts.give_up(self.id) else {
            // The count completed between the timeout and taking the lock.
            return self.tally.try_recv().ok();
        };
        state.mark_silent(&silent);
        Some(Aggregate { sum, is_complete: false })
    }
}

async fn add_relayed(local: &[u64], call: Option<&mut PendingCall>) -> Aggregate<Tally> {
    let mut sum = Tally { sums: local.to_vec(), pending: Vec::new(), receiver: None };
    if let Some(call) = call
        && let Some((Outcome::Counted { counts, is_complete, receiver }, _)) = call.wait().await
    {
        sum.sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_add(count));
        return Aggregate { sum: Tally { receiver, ..sum }, is_complete };
    }
    Aggregate { sum, is_complete: false }
}
