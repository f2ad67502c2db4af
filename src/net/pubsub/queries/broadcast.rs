//! Broadcasts queries and collects the answers. Also asks members to open their peer streams.
//!
//! Every query has a deadline, and dropping a query removes its state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_data::command::glob::Glob;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::gather::Aggregate;
use crate::pubsub::hub::Hub;
use crate::pubsub::interest::Name;
use crate::pubsub::peers::outbox::Outbox;
use crate::pubsub::peers::wire::{self, Answer, Control, Question};
use crate::pubsub::{Error, Kind, Reach};

const ATTACH_RETRY_INTERVAL: Duration = Duration::from_millis(250);

impl Hub {
    /// Returns the names subscribed to anywhere in the cluster, and whether every peer replied.
    pub(crate) async fn names(
        self: &Arc<Self>,
        kind: Kind,
        pattern: Option<Bytes>,
    ) -> (OrdSet<Bytes>, bool) {
        // A pattern too long for a frame is applied locally afterwards.
        let filter = pattern.clone().filter(|pattern| pattern.len() <= wire::CHUNK_BYTES);
        let answers = self.query_all(Question::Names { kind, pattern: filter }).await;
        let mut names = OrdSet::new();
        for answer in answers.sum {
            if let Answer::Names(partial) = answer {
                names.extend(partial);
            }
        }
        if let Some(pattern) = pattern.filter(|pattern| pattern.len() > wire::CHUNK_BYTES) {
            let glob = Glob::new(&pattern);
            names.retain(|name| glob.matches(name));
        }
        (names, answers.is_complete)
    }

    /// Counts each channel's direct subscribers on this node and on all peers, or just on `only`.
    pub(crate) async fn subscriber_counts(
        self: &Arc<Self>,
        kind: Kind,
        channels: Vec<Bytes>,
        only: Option<NodeId>,
    ) -> Vec<Reach> {
        let limit = self.config.name_limit();
        // Skip duplicates, and names too long to have a subscriber.
        let names = channels.iter().filter(|name| name.len() as u64 <= limit).cloned();
        let names: OrdSet<Bytes> = names.collect();
        let mut counts = OrdMap::<Bytes, u64>::new();
        let mut is_whole = true;
        for chunk in wire::chunks(names.into_iter().collect(), Bytes::len) {
            let answers =
                self.query(Question::Counts { kind, channels: chunk.clone() }, only).await;
            is_whole &= answers.is_complete;
            for answer in answers.sum {
                let Answer::Counts(partial) = answer else { continue };
                for (name, count) in chunk.iter().zip(partial) {
                    let sum = counts.entry(name.clone()).or_default();
                    *sum = sum.saturating_add(count);
                }
            }
        }
        let count = |name| counts.get(name).copied().unwrap_or(0);
        channels.iter().map(|name| Reach { count: count(name), is_whole }).collect()
    }

    /// Returns how many subscriptions in the cluster a message to each channel reaches.
    pub(crate) async fn receivers(self: &Arc<Self>, names: Vec<Name>) -> Vec<u64> {
        let mut counts = Vec::with_capacity(names.len());
        for names in wire::chunks(names, |(_, channel)| channel.len()) {
            let mut sums = vec![0_u64; names.len()];
            for answer in self.query_all(Question::Receivers { names }).await.sum {
                let Answer::Counts(partial) = answer else { continue };
                sums.iter_mut()
                    .zip(partial)
                    .for_each(|(sum, partial)| *sum = sum.saturating_add(partial));
            }
            counts.extend(sums);
        }
        counts
    }

    /// Queries this node and all connected peers, and returns the answers that arrive in time.
    /// Silent peers are queried too, to detect their recovery, but are not awaited.
    async fn query_all(self: &Arc<Self>, question: Question) -> Aggregate<Vec<Answer>> {
        self.query(question, None).await
    }

    pub(crate) async fn query(
        self: &Arc<Self>,
        question: Question,
        only: Option<NodeId>,
    ) -> Aggregate<Vec<Answer>> {
        if let Some(answers) = self.query_up(&question, only).await {
            return answers;
        }
        let deadline = Instant::now() + self.config.count_timeout;
        let mut local = Vec::new();
        let collect = |answer, _| {
            local.push(answer);
            true
        };
        self.answer(&question, collect).await;
        let mut pending = self.start_query(question, local, only);
        match timeout_at(deadline, &mut pending.answers).await {
            Ok(Ok(answers)) => answers,
            Ok(Err(_)) | Err(_) => pending.give_up(),
        }
    }

    /// Sends the query to the peers. `local` is this node's own answer.
    fn start_query(
        self: &Arc<Self>,
        question: Question,
        local: Vec<Answer>,
        only: Option<NodeId>,
    ) -> PendingQuery {
        let mut state = self.state();
        let id = state.queries.next_id();
        let fence = matches!(question, Question::Receivers { .. }).then_some(state.logged_position);
        let query = Control::Query { id, question };
        let mut awaited = BTreeSet::new();
        let mut is_complete =
            state.intake.is_direct() && (only.is_some() || state.fleet.is_complete());
        for (peer, peer_stream) in &mut state.peer_streams {
            if only.is_some_and(|only| only != *peer) {
                continue;
            }
            if let Some(fence) = fence.filter(|_| peer_stream.is_up) {
                peer_stream.fence_after(fence);
            }
            let is_sent = peer_stream.is_up && peer_stream.outbox.push_control(&query);
            if is_sent && peer_stream.is_responsive() {
                awaited.insert(*peer);
            } else {
                is_complete = false;
            }
        }
        let answers = state.queries.begin(id, Aggregate { sum: local, is_complete }, awaited);
        PendingQuery { hub: Arc::clone(self), id, answers }
    }

    /// Makes sure that everything published on `peer` from now on reaches this node.
    pub(crate) async fn attach(
        self: &Arc<Self>,
        peer: NodeId,
        outbox: &Outbox,
    ) -> Result<(), Error> {
        let waited = self.config.attach_timeout;
        let deadline = Instant::now() + waited;
        let mut pending = self.start_attach(peer);
        while outbox.is_open() && Instant::now() < deadline {
            if pending.try_once(outbox, deadline).await {
                return Ok(());
            }
        }
        Err(Error::NotAttached { peer, waited })
    }

    pub(crate) fn start_attach(self: &Arc<Self>, peer: NodeId) -> PendingAttach {
        let (done_tx, done) = oneshot::channel();
        let mut state = self.state();
        let id = state.next_number();
        state.pending_attaches.insert(id, (peer, done_tx));
        PendingAttach { hub: Arc::clone(self), id, done }
    }
}

/// A query in flight, cancelled on drop.
struct PendingQuery {
    hub: Arc<Hub>,
    id: u64,
    answers: oneshot::Receiver<Aggregate<Vec<Answer>>>,
}

impl PendingQuery {
    /// Stops waiting and returns the answers received so far.
    fn give_up(&mut self) -> Aggregate<Vec<Answer>> {
        let mut state = self.hub.state();
        let answers = state.queries.give_up(self.id).map(|(sum, silent)| {
            state.mark_silent(&silent);
            Aggregate { sum, is_complete: false }
        });
        drop(state);
        // The query may have completed between the timeout and taking the lock.
        let answers = answers.or_else(|| self.answers.try_recv().ok());
        answers.unwrap_or(Aggregate { sum: Vec::new(), is_complete: false })
    }
}

impl Drop for PendingQuery {
    fn drop(&mut self) {
        // `None` if the query has already completed.
        let _given_up = self.hub.state().queries.give_up(self.id);
    }
}

/// A pending request for a peer to open its stream to this node. Cancelled on drop.
pub(crate) struct PendingAttach {
    hub: Arc<Hub>,
    id: u64,
    done: oneshot::Receiver<()>,
}

impl PendingAttach {
    /// Sends one attach request. Returns `true` if it is confirmed before the next retry is due.
    pub(crate) async fn try_once(&mut self, outbox: &Outbox, deadline: Instant) -> bool {
        // If the outbox is full, the next retry sends the request.
        let _full = outbox.push_control(&Control::Attach { id: self.id });
        let retry_at = deadline.min(Instant::now() + ATTACH_RETRY_INTERVAL);
        tokio::select! {
            biased;
            outcome = &mut self.done => outcome.is_ok(),
            () = tokio::time::sleep_until(retry_at) => false,
            () = outbox.ended() => false,
        }
    }
}

impl Drop for PendingAttach {
    fn drop(&mut self) {
        self.hub.state().pending_attaches.remove(&self.id);
    }
}
