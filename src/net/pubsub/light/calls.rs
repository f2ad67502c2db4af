//! A light node's waits for its gateway: counts, queries, requests, and confirmed subscriptions.
//!
//! A *topic* is a subscribed name or a responder's channel. A *sync* is a numbered request that the
//! gateway answers once all earlier topics are in effect. Every wait has a deadline, and dropping
//! it removes its state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::uplink::Uplink;
use super::wire::{Call, Loss, Outcome, Run};
use crate::pubsub::hub::{Hub, State};
use crate::pubsub::peers::wire::{Answer, Question};
use crate::pubsub::publish::COUNTS_MAX;
use crate::pubsub::queries::gather::Aggregate;
use crate::pubsub::{RequestError, Unit};

/// Added to `count_timeout`, so that the gateway's partial result arrives in time.
const TRANSIT_TIME: Duration = Duration::from_millis(500);

/// The state of a call whose outcome is awaited.
#[derive(Debug)]
pub(super) struct Caller {
    /// The stream on which the call was sent.
    pub(super) link: Option<u64>,
    pub(super) answers: Vec<Answer>,
    done: oneshot::Sender<(Outcome, Vec<Answer>)>,
}

/// A wait for the outcome of a call, cancelled on drop.
#[derive(Debug)]
pub(crate) struct PendingCall {
    hub: Arc<Hub>,
    id: u64,
    outcome: oneshot::Receiver<(Outcome, Vec<Answer>)>,
    /// The deadline for a count or a query.
    deadline: Instant,
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.hub.state().uplink.callers.remove(&self.id);
    }
}

impl PendingCall {
    /// Waits for a count or a query. Returns `None` if the call has timed out or was not sent.
    pub(crate) async fn wait(&mut self) -> Option<(Outcome, Vec<Answer>)> {
        let outcome = timeout_at(self.deadline, &mut self.outcome).await;
        if outcome.is_err() {
            self.hub.state().on_gateway_silent();
        }
        outcome.ok()?.ok()
    }

    /// Waits for the reply to a request. Returns `None` if it was not sent and can be tried again.
    pub(crate) async fn reply(mut self, waited: Duration) -> Option<Result<Bytes, RequestError>> {
        let outcome = match timeout(waited, &mut self.outcome).await {
            Ok(outcome) => outcome.ok(),
            Err(_) => match self.hub.state().uplink.callers.remove(&self.id) {
                Some(Caller { link, .. }) => {
                    return Some(Err(RequestError::Timeout { waited, was_sent: link.is_some() }));
                }
                None => self.outcome.try_recv().ok(),
            },
        };
        Some(match outcome?.0 {
            Outcome::Replied(result) => result,
            Outcome::Counted { .. } | Outcome::Answered { .. } => Err(RequestError::Declined),
        })
    }
}

/// A wait until the gateway has put this node's topics into effect.
#[derive(Debug)]
pub(crate) struct SyncWait {
    hub: Arc<Hub>,
    number: u64,
    synced: watch::Receiver<u64>,
    deadline: Instant,
}

impl SyncWait {
    /// Returns `false` if the gateway has not answered in time.
    pub(crate) async fn wait(mut self) -> bool {
        let synced = self.synced.wait_for(|synced| *synced >= self.number);
        let is_synced = timeout_at(self.deadline, synced).await.is_ok();
        if !is_synced {
            self.hub.state().on_gateway_silent();
        }
        is_synced
    }

    /// Waits until the gateway confirms a subscription. After a timeout the subscribe call goes
    /// ahead, although messages may be missed. Subscribers are therefore told of a loss now, and
    /// again when the gateway answers.
    pub(crate) async fn confirm(self) {
        let hub = Arc::clone(&self.hub);
        let number = self.number;
        if !self.wait().await {
            let mut state = hub.state();
            if *state.uplink.synced.borrow() < number {
                state.uplink.sync_missed = state.uplink.sync_missed.max(Some(number));
                state.report_here(&Loss::Links, None);
            }
        }
    }
}

impl Uplink {
    pub(super) fn finish(&mut self, id: u64, outcome: Outcome) {
        if let Some(Caller { answers, done, .. }) = self.callers.remove(&id) {
            // The caller may have been cancelled.
            let _cancelled = done.send((outcome, answers));
        }
    }

    /// Fails the calls whose stream to `node` has ended, except those that will be sent again.
    pub(super) fn fail_lost_calls(&mut self, node: NodeId) {
        let lost = self.callers.iter().filter(|(id, caller)| {
            caller.link.is_some_and(|link| !self.links.contains_key(&link))
                && self.unacked.binary_search_by_key(*id, |(id, _)| *id).is_err()
        });
        for id in lost.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.finish(id, Outcome::Replied(Err(RequestError::Gone { node })));
        }
    }

    pub(crate) fn stop(&mut self) {
        while let Some((&id, caller)) = self.callers.first_key_value() {
            let error = RequestError::Closed { was_sent: caller.link.is_some() };
            self.finish(id, Outcome::Replied(Err(error)));
        }
        self.synced.send_replace(u64::MAX);
        self.wake();
    }
}

impl State {
    /// Queues a call and returns its id, or `None` if the queue is full.
    fn queue_call(&mut self, call: Call) -> Option<u64> {
        let bytes = self.uplink.bytes.saturating_add(call.cost());
        if bytes > self.uplink.limit && !matches!(call, Call::Lost(_)) {
            return None;
        }
        let id = self.next_number();
        self.uplink.bytes = bytes;
        self.uplink.queue.push_back((id, call));
        self.uplink.wake();
        Some(id)
    }

    pub(super) fn queue_loss(&mut self, count: Option<u64>) {
        if let Some((_, Call::Lost(sum))) = self.uplink.queue.back_mut() {
            *sum = sum.zip(count).map(|(sum, count)| sum.saturating_add(count));
        } else {
            self.queue_call(Call::Lost(count));
        }
    }

    /// Marks the gateway as unresponsive, so that later calls do not wait for it. Also sends a
    /// sync, whose answer shows when it is back.
    fn on_gateway_silent(&mut self) {
        self.uplink.is_silent = true;
        self.uplink.sync_wanted += 1;
        self.uplink.wake();
    }

    pub(super) fn on_synced(&mut self, number: u64) {
        self.uplink.synced.send_modify(|synced| *synced = number.max(*synced));
        if self.uplink.sync_missed.is_some() {
            self.uplink.sync_missed.take_if(|missed| *missed <= number);
            self.report_here(&Loss::Links, None);
        }
    }
}

impl Hub {
    fn await_call(self: &Arc<Self>, state: &mut State, id: u64) -> PendingCall {
        let (done, outcome) = oneshot::channel();
        state.uplink.callers.insert(id, Caller { link: None, answers: Vec::new(), done });
        let deadline = Instant::now() + self.config.count_timeout + TRANSIT_TIME;
        PendingCall { hub: Arc::clone(self), id, outcome, deadline }
    }

    /// Asks the gateway to confirm the current topics. Returns `None` if this node uses no gateway.
    pub(crate) fn begin_sync(self: &Arc<Self>, state: &mut State) -> Option<SyncWait> {
        if state.intake.is_direct() {
            return None;
        }
        let uplink = &mut state.uplink;
        uplink.sync_wanted += 1;
        uplink.wake();
        let limit = if uplink.is_silent { Duration::ZERO } else { self.config.graft_timeout };
        let number = uplink.sync_wanted;
        let synced = uplink.synced.subscribe();
        Some(SyncWait { hub: Arc::clone(self), number, synced, deadline: Instant::now() + limit })
    }

    /// Waits until the gateway, if there is one, knows the current topics.
    pub(crate) async fn sync(self: &Arc<Self>) {
        let wait = self.begin_sync(&mut self.state());
        if let Some(wait) = wait {
            wait.wait().await;
        }
    }

    /// Queues consecutive messages to one channel for the gateway. Returns a handle for awaiting
    /// their receiver counts, or `None` if no counts will come.
    pub(crate) fn publish_up(
        self: &Arc<Self>,
        state: &mut State,
        mut run: Run,
    ) -> Option<PendingCall> {
        run.want_count &= !state.uplink.is_silent && state.uplink.callers.len() < COUNTS_MAX;
        let count = run.payloads.len() as u64;
        let want_count = run.want_count;
        let Some(id) = state.queue_call(Call::Publish(run)) else {
            state.uplink.stats.dropped += count;
            state.queue_loss(Some(count));
            return None;
        };
        want_count.then(|| self.await_call(state, id))
    }

    /// Queues a request for the gateway.
    pub(crate) fn request_up(
        self: &Arc<Self>,
        state: &mut State,
        request: Call,
    ) -> Result<PendingCall, RequestError> {
        let waiting = state.uplink.callers.len() as u64;
        let limit = self.config.requests_max as u64;
        if waiting >= limit {
            return Err(RequestError::TooMany { waiting, limit, unit: Unit::Requests });
        }
        let waiting = state.uplink.bytes;
        let limit = state.uplink.limit;
        let id = state.queue_call(request);
        let id = id.ok_or(RequestError::TooMany { waiting, limit, unit: Unit::Bytes })?;
        Ok(self.await_call(state, id))
    }

    /// Lets the gateway run a query. Returns `None` if this node has none, or none that answers.
    pub(crate) async fn query_up(
        self: &Arc<Self>,
        question: &Question,
        only: Option<NodeId>,
    ) -> Option<Aggregate<Vec<Answer>>> {
        let mut deadline = None;
        loop {
            let mut pending = {
                let mut state = self.state();
                if state.intake.is_direct() || state.is_stopped || state.uplink.is_silent {
                    return None;
                }
                let id = state.queue_call(Call::Query { question: question.clone(), only })?;
                self.await_call(&mut state, id)
            };
            pending.deadline = *deadline.get_or_insert(pending.deadline);
            // Any other outcome means that the stream broke.
            if let (Outcome::Answered { is_complete }, sum) = pending.wait().await? {
                return Some(Aggregate { sum, is_complete });
            }
        }
    }
}
