//! The bounded queue between publishers and one subscriber.
//!
//! Enforces the limits and the overflow policy. Invariants: the queue never exceeds the hard limit;
//! each message has exactly one outcome: it is received, reported lost, counted as replaced, or it
//! ends the queue; a push never waits and takes amortised O(1) steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::backlog::{Backlog, QueuedMessage};
use super::causal::{CausalGate, Verdict, Wait};
use super::losses::Losses;
use crate::pubsub::{Cause, Delivery, Error, Message, Policy, QueueLimits};

/// What waits for a subscriber.
#[derive(Debug)]
pub(crate) struct Queue {
    limits: QueueLimits,
    /// Lets the head of a causal queue wait for the state.
    pub(crate) gate: CausalGate,
    inner: Mutex<Inner>,
    /// Something has arrived, or the queue has ended.
    readable: Notify,
    /// The queue has ended, or may end by the clock from now on.
    end_changed: Notify,
    totals: Arc<Totals>,
}

/// A receiver that waits. Dropped, it does not.
struct WaiterGuard<'a>(&'a Queue);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        let Self(queue) = self;
        let mut inner = queue.inner.lock();
        inner.waiters = inner.waiters.saturating_sub(1);
    }
}

/// What can be taken from the queue now.
enum Next {
    Delivery(Delivery),
    /// The head waits for the state, and what is behind it for the head.
    Blocked(Wait),
    Empty,
}

#[derive(Debug, Default)]
struct Inner {
    backlog: Backlog,
    losses: Losses,
    counters: Counters,
    /// Since when what may not be dropped has been above the soft limit without a break.
    soft_since: Option<Instant>,
    /// Set once, when no more will come.
    end: Option<Error>,
    /// What waited when the queue overflowed: freed by its owner and not by a publisher.
    discarded: Option<Box<Backlog>>,
    /// How many receivers have found nothing to take and wait for an arrival.
    waiters: usize,
}

/// What subscribers did not get, of one or of all that a node has had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages dropped because the subscriber was too slow.
    pub lost_slow: u64,
    /// Messages that were lost on the way from their publishers, and keyspace notifications that this node did not give, as
    /// far as they could be counted. One counts for each subscriber that is told of it.
    pub lost_link: u64,
    /// How often messages were lost that this node could not count.
    pub lost_uncounted: u64,
    /// Messages that a later one has replaced: see [`Policy::LatestOnly`].
    pub replaced: u64,
    /// Subscribers that were ended because they were too slow.
    pub overflows: u64,
}

/// The counters of all subscribers that a node has had.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    lost_slow: AtomicU64,
    lost_link: AtomicU64,
    lost_uncounted: AtomicU64,
    replaced: AtomicU64,
    overflows: AtomicU64,
}

impl Totals {
    pub(crate) fn counters(&self) -> Counters {
        Counters {
            lost_slow: self.lost_slow.load(Ordering::Relaxed),
            lost_link: self.lost_link.load(Ordering::Relaxed),
            lost_uncounted: self.lost_uncounted.load(Ordering::Relaxed),
            replaced: self.replaced.load(Ordering::Relaxed),
            overflows: self.overflows.load(Ordering::Relaxed),
        }
    }
}

/// Adds to a subscriber's own counter and to the node's.
fn add_count(local: &mut u64, total: &AtomicU64, amount: u64) {
    *local = local.saturating_add(amount);
    total.fetch_add(amount, Ordering::Relaxed);
}

/// How full one subscriber's queue is, and what was lost there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueReport {
    /// How many messages wait.
    pub queued: u64,
    /// What they weigh.
    pub queued_bytes: u64,
    /// What was lost since it was opened.
    pub counters: Counters,
}

/// What became of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PushOutcome {
    /// It waits to be received.
    Queued,
    /// There was no space for it, though nothing else could be dropped: it is lost, and will be told.
    Dropped,
    /// It was one too many: the queue is over, and its owner is to be dropped from the tables.
    Overflowed,
    /// The queue was over before.
    Ended,
}

impl Queue {
    pub(crate) fn new(limits: QueueLimits, gate: CausalGate, totals: Arc<Totals>) -> Self {
        let (inner, readable, end_changed) = (Mutex::default(), Notify::new(), Notify::new());
        Self { limits, gate, inner, readable, end_changed, totals }
    }

    /// Appends a message as [`Queue::push_all`] does.
    #[cfg(test)]
    pub(crate) fn push(&self, policy: Policy, message: Message) -> PushOutcome {
        let mut result = PushOutcome::Ended;
        self.push_all(policy, [message].into_iter(), |outcome| result = outcome);
        result
    }

    /// Appends messages, makes space for them as the policies of those that wait and of their own say, and tells of each what
    /// became of it. Their receiver is woken once.
    pub(crate) fn push_all(
        &self,
        policy: Policy,
        messages: impl Iterator<Item = Message>,
        mut report: impl FnMut(PushOutcome),
    ) {
        let mut inner = self.inner.lock();
        // Who receives was told of those that wait already, and these change nothing about them.
        let is_notified = policy == Policy::Disconnect && inner.backlog.is_strict();
        for message in messages {
            let queued = QueuedMessage { due: self.gate.due(message.position), message };
            report(match policy {
                _ if inner.end.is_some() => PushOutcome::Ended,
                Policy::Disconnect => self.push_strict(&mut inner, queued),
                Policy::DropOldest => self.push_loose(&mut inner, queued, false),
                Policy::LatestOnly => self.push_loose(&mut inner, queued, true),
            });
        }
        drop(inner);
        if !is_notified {
            self.readable.notify_one();
        }
    }

    fn push_strict(&self, inner: &mut Inner, queued: QueuedMessage) -> PushOutcome {
        self.make_space(inner, queued.cost());
        inner.backlog.push_strict(queued);
        let was_soft = inner.soft_since.is_some();
        if let Some(limit) = self.check_limits(inner) {
            self.overflow(inner, limit);
            return PushOutcome::Overflowed;
        }
        if !was_soft && inner.soft_since.is_some() {
            self.end_changed.notify_one();
        }
        PushOutcome::Queued
    }

    fn push_loose(
        &self,
        inner: &mut Inner,
        mut queued: QueuedMessage,
        is_latest: bool,
    ) -> PushOutcome {
        let size = queued.cost();
        if inner.backlog.strict_bytes.saturating_add(size) > self.limits.hard.as_u64() {
            self.record_loss(inner, Cause::Slow, Some(1));
            return PushOutcome::Dropped;
        }
        if is_latest && inner.backlog.replace(&mut queued) {
            add_count(&mut inner.counters.replaced, &self.totals.replaced, 1);
        }
        self.make_space(inner, size);
        inner.backlog.push_loose(queued, is_latest);
        PushOutcome::Queued
    }

    /// Drops the oldest messages that may be dropped until `size` more bytes fit, as far as it goes.
    fn make_space(&self, inner: &mut Inner, size: u64) {
        let hard = self.limits.hard.as_u64();
        let mut lost: u64 = 0;
        while inner.backlog.bytes.saturating_add(size) > hard {
            let Some(dropped) = inner.backlog.drop_oldest() else { break };
            lost = lost.saturating_add(dropped);
        }
        self.record_loss(inner, Cause::Slow, Some(lost));
    }

    fn record_loss(&self, inner: &mut Inner, cause: Cause, lost: Option<u64>) {
        let (local, total) = (&mut inner.counters, &self.totals);
        match (cause, lost) {
            (_, Some(0)) => return,
            (Cause::Slow, Some(lost)) => add_count(&mut local.lost_slow, &total.lost_slow, lost),
            (Cause::Link { .. } | Cause::Links | Cause::Keyspace, Some(lost)) => {
                add_count(&mut local.lost_link, &total.lost_link, lost);
            }
            (_, None) => add_count(&mut local.lost_uncounted, &total.lost_uncounted, 1),
        }
        inner.losses.add(cause, lost);
    }

    /// Lets the subscriber know, before its next message, that messages are missing: how many, or
    /// none when the count is unknown.
    pub(crate) fn report_loss(&self, cause: Cause, report_loss: Option<u64>) {
        let mut inner = self.inner.lock();
        if inner.end.is_none() {
            self.record_loss(&mut inner, cause, report_loss);
        }
        drop(inner);
        self.readable.notify_one();
    }

    /// Gives the limit that is exceeded, if one is.
    fn check_limits(&self, inner: &mut Inner) -> Option<u64> {
        let (hard, soft) = (self.limits.hard.as_u64(), self.limits.soft.as_u64());
        if inner.backlog.bytes > hard {
            return Some(hard);
        }
        if inner.backlog.strict_bytes <= soft {
            inner.soft_since = None;
            return None;
        }
        let now = Instant::now();
        let since = *inner.soft_since.get_or_insert(now);
        (now.duration_since(since) > self.limits.soft_time).then_some(soft)
    }

    /// Ends the queue, with all that waits in it.
    fn overflow(&self, inner: &mut Inner, limit: u64) {
        let backlog = std::mem::take(&mut inner.backlog);
        let (messages, bytes) = (backlog.published, backlog.bytes);
        inner.discarded = Some(Box::new(backlog));
        inner.end = Some(Error::Overflow { messages, bytes, limit });
        inner.soft_since = None;
        add_count(&mut inner.counters.lost_slow, &self.totals.lost_slow, messages);
        add_count(&mut inner.counters.overflows, &self.totals.overflows, 1);
        self.notify_end();
    }

    fn notify_end(&self) {
        self.readable.notify_waiters();
        self.readable.notify_one();
        self.end_changed.notify_waiters();
        self.end_changed.notify_one();
    }

    /// Takes what is to be told next, if there is something and it need not wait: losses before messages.
    pub(crate) fn try_receive(&self) -> Result<Option<Delivery>, Error> {
        Ok(match self.next(false)? {
            Next::Delivery(delivery) => Some(delivery),
            Next::Blocked(_) | Next::Empty => None,
        })
    }

    /// Takes what is to be told next and all that waits behind it, until it weighs `bytes_max`; gives how much it took.
    pub(crate) fn try_receive_many(
        &self,
        buffer: &mut Vec<Delivery>,
        bytes_max: u64,
    ) -> Result<usize, Error> {
        let mut inner = self.inner.lock();
        let (before, bytes) = (buffer.len(), inner.backlog.bytes);
        let end = loop {
            match self.next_locked(&mut inner) {
                Ok(Next::Delivery(delivery)) => buffer.push(delivery),
                Ok(Next::Blocked(_) | Next::Empty) => break None,
                Err(end) => break Some(end),
            }
            if bytes.saturating_sub(inner.backlog.bytes) >= bytes_max {
                break None;
            }
        };
        let received = buffer.len().saturating_sub(before);
        match end {
            Some(end) if received == 0 => {
                let discarded = inner.discarded.take();
                drop(inner);
                drop(discarded);
                Err(end)
            }
            Some(_) | None => {
                self.wake_next(&inner);
                Ok(received)
            }
        }
    }

    /// As [`Queue::try_receive`]; a receiver that `sleeps` when there is nothing counts as a sleeper from then on.
    fn next(&self, will_wait: bool) -> Result<Next, Error> {
        let mut inner = self.inner.lock();
        let next = self.next_locked(&mut inner);
        let discarded = match &next {
            Ok(Next::Delivery(_)) => {
                self.wake_next(&inner);
                None
            }
            Ok(Next::Blocked(_) | Next::Empty) => {
                inner.waiters += usize::from(will_wait);
                None
            }
            Err(_) => inner.discarded.take(),
        };
        drop(inner);
        drop(discarded);
        next
    }

    /// Wakes another receiver for what is left: only the first arrival has woken one.
    fn wake_next(&self, inner: &Inner) {
        if inner.waiters > 0 && inner.backlog.len() > 0 {
            self.readable.notify_one();
        }
    }

    fn next_locked(&self, inner: &mut Inner) -> Result<Next, Error> {
        if let Some(lost) = inner.losses.take() {
            return Ok(Next::Delivery(Delivery::Lost(lost)));
        }
        let Some(head) = inner.backlog.front() else {
            return inner.end.clone().map_or(Ok(Next::Empty), Err);
        };
        let is_ahead = match self.gate.check(head.message.position, head.due) {
            Verdict::Deliver => false,
            Verdict::DeliverAhead => true,
            // The state of a node that has stopped does not go on.
            Verdict::Wait(_) if inner.end.is_some() => true,
            Verdict::Wait(wait) => return Ok(Next::Blocked(wait)),
        };
        let Some(mut message) = inner.backlog.pop() else { return Ok(Next::Empty) };
        message.is_ahead = is_ahead;
        if inner.backlog.strict_bytes <= self.limits.soft.as_u64() {
            inner.soft_since = None;
        }
        Ok(Next::Delivery(Delivery::Message(message)))
    }

    /// Takes what is to be told next, and waits for it if need be.
    pub(crate) async fn receive(&self) -> Result<Delivery, Error> {
        loop {
            let next = self.next(true)?;
            let wait = match next {
                Next::Delivery(delivery) => return Ok(delivery),
                Next::Blocked(wait) => Some(wait),
                Next::Empty => None,
            };
            let _guard = WaiterGuard(self);
            match wait {
                Some(wait) => tokio::select! {
                    biased;
                    () = self.gate.wait(wait) => {}
                    () = self.readable.notified() => {}
                },
                None => self.readable.notified().await,
            }
        }
    }

    /// Has a causal queue begin, or end, to let messages wait for the state.
    pub(crate) fn set_causal(&self, is_causal: bool) {
        self.gate.set_causal(is_causal);
        self.readable.notify_one();
    }

    /// Waits until no more will come, and says why. Takes nothing; what waits may still be there.
    pub(crate) async fn ended(&self) -> Error {
        loop {
            let deadline = {
                let mut inner = self.inner.lock();
                if inner.end.is_none() && inner.soft_since.is_some() {
                    let limit = self.check_limits(&mut inner);
                    limit.into_iter().for_each(|limit| self.overflow(&mut inner, limit));
                }
                if let Some(end) = &inner.end {
                    return end.clone();
                }
                let since = inner.soft_since;
                since.and_then(|since| since.checked_add(self.limits.soft_time))
            };
            tokio::select! {
                () = self.end_changed.notified() => {}
                () = sleep_past(deadline) => {}
            }
        }
    }

    /// Lets what waits be received, and then nothing more.
    pub(crate) fn close(&self) {
        self.inner.lock().end.get_or_insert(Error::Closed);
        self.notify_end();
    }

    /// Tells how full it is.
    pub(crate) fn report(&self) -> QueueReport {
        let inner = self.inner.lock();
        let (queued, queued_bytes) = (inner.backlog.len() as u64, inner.backlog.bytes);
        QueueReport { queued, queued_bytes, counters: inner.counters }
    }

    /// Gives how many places the backlog takes, the empty ones too.
    #[cfg(test)]
    pub(crate) fn slot_count(&self) -> usize {
        self.inner.lock().backlog.slot_count()
    }
}

/// Waits until a deadline has passed; for ever without one. Timers count in milliseconds, so it waits one more.
async fn sleep_past(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline + std::time::Duration::from_millis(1)).await,
        None => std::future::pending().await,
    }
}
