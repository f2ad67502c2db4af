//! The bounded queue between publishers and one subscriber.
//!
//! Enforces the limits and the overflow policy. The queue never exceeds the hard limit, and a push
//! never waits and takes amortised O(1) time. Each message has exactly one outcome: it is received,
//! reported lost, counted as replaced, or it overflows the queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::backlog::{Backlog, QueuedMessage};
use super::causal::{CausalGate, Verdict, Wait};
use super::losses::Losses;
use crate::pubsub::{Cause, Delivery, Error, Message, Policy, QueueLimits};

/// The pending messages and loss reports of one subscriber.
#[derive(Debug)]
pub(crate) struct Queue {
    limits: QueueLimits,
    /// Holds back a causal subscriber's messages until the local state has caught up.
    pub(crate) gate: CausalGate,
    inner: Mutex<Inner>,
    /// Notified when an item arrives or the queue ends.
    readable: Notify,
    /// Notified when the queue ends or its soft-limit timer starts.
    end_changed: Notify,
    totals: Arc<Totals>,
}

struct WaiterGuard<'a>(&'a Queue);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        let Self(queue) = self;
        let mut inner = queue.inner.lock();
        inner.waiters = inner.waiters.saturating_sub(1);
    }
}

enum Next {
    Delivery(Delivery),
    /// The head message is waiting for the local state, which blocks the queue.
    Blocked(Wait),
    Empty,
}

#[derive(Debug, Default)]
struct Inner {
    backlog: Backlog,
    losses: Losses,
    counters: Counters,
    /// Since when the undroppable messages have continuously exceeded the soft limit.
    soft_since: Option<Instant>,
    /// The reason the queue ended. Set at most once.
    end: Option<Error>,
    /// The backlog at overflow, kept so that the subscriber frees it rather than a publisher.
    discarded: Option<Box<Backlog>>,
    /// Number of receivers waiting for an item.
    waiters: usize,
}

/// Loss counters of one subscriber, or of all subscribers that a node has had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages dropped because the subscriber was too slow.
    pub lost_slow: u64,
    /// Messages known to be lost in transit, plus skipped keyspace notifications. Each is counted
    /// once per subscriber that it is reported to.
    pub lost_link: u64,
    /// Number of losses of unknown size.
    pub lost_uncounted: u64,
    /// Messages that a later one has replaced: see [`Policy::LatestOnly`].
    pub replaced: u64,
    /// Subscribers disconnected for being too slow.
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

fn add_count(local: &mut u64, total: &AtomicU64, amount: u64) {
    *local = local.saturating_add(amount);
    total.fetch_add(amount, Ordering::Relaxed);
}

/// The size and loss counters of a subscriber's queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueReport {
    /// Number of queued messages.
    pub queued: u64,
    /// Size of the queued messages in bytes, including overhead.
    pub queued_bytes: u64,
    /// Losses since the subscriber was created.
    pub counters: Counters,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PushOutcome {
    Queued,
    /// The message cannot fit, even by dropping others. It is reported as lost.
    Dropped,
    /// The message overflowed and ended the queue. The caller must remove the subscriber.
    Overflowed,
    /// The queue had already ended.
    Ended,
}

impl Queue {
    pub(crate) fn new(limits: QueueLimits, gate: CausalGate, totals: Arc<Totals>) -> Self {
        let inner = Mutex::default();
        let readable = Notify::new();
        let end_changed = Notify::new();
        Self { limits, gate, inner, readable, end_changed, totals }
    }

    #[cfg(test)]
    pub(crate) fn push(&self, policy: Policy, message: Message) -> PushOutcome {
        let mut result = PushOutcome::Ended;
        self.push_all(policy, [message].into_iter(), |outcome| result = outcome);
        result
    }

    /// Queues messages under `policy` and passes each outcome to `report`. Wakes the receiver once.
    pub(crate) fn push_all(
        &self,
        policy: Policy,
        messages: impl Iterator<Item = Message>,
        mut report: impl FnMut(PushOutcome),
    ) {
        let mut inner = self.inner.lock();
        // No wakeup is needed if messages are already queued and this push cannot change the head.
        let is_notified = policy == Policy::Disconnect && inner.backlog.is_strict();
        if policy == Policy::Disconnect && inner.end.is_none() {
            inner.backlog.reserve_strict(messages.size_hint().0);
        }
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

    /// Drops the oldest droppable messages until `size` more bytes fit or none are left.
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
        let local = &mut inner.counters;
        let total = &self.totals;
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

    /// Reports a loss to the subscriber before its next message. `None` means an unknown count.
    pub(crate) fn report_loss(&self, cause: Cause, report_loss: Option<u64>) {
        let mut inner = self.inner.lock();
        if inner.end.is_none() {
            self.record_loss(&mut inner, cause, report_loss);
        }
        drop(inner);
        self.readable.notify_one();
    }

    /// Updates the soft-limit timer and returns the exceeded limit, if any.
    fn check_limits(&self, inner: &mut Inner) -> Option<u64> {
        let hard = self.limits.hard.as_u64();
        let soft = self.limits.soft.as_u64();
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

    /// Ends the queue with an overflow error and discards its messages.
    fn overflow(&self, inner: &mut Inner, limit: u64) {
        let backlog = std::mem::take(&mut inner.backlog);
        let messages = backlog.published;
        let bytes = backlog.bytes;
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

    /// Returns the next item if one is ready. Loss reports come before messages.
    pub(crate) fn try_receive(&self) -> Result<Option<Delivery>, Error> {
        Ok(match self.next(false)? {
            Next::Delivery(delivery) => Some(delivery),
            Next::Blocked(_) | Next::Empty => None,
        })
    }

    /// Appends ready items to `buffer` until about `bytes_max` bytes, and returns their number.
    pub(crate) fn try_receive_many(
        &self,
        buffer: &mut Vec<Delivery>,
        bytes_max: u64,
    ) -> Result<usize, Error> {
        let mut inner = self.inner.lock();
        let before = buffer.len();
        let bytes = inner.backlog.bytes;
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

    /// Polls the queue. If nothing is ready and `will_wait` is set, registers the caller as a
    /// waiter.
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
        // Free the discarded backlog outside the lock, so that publishers do not wait for it.
        drop(inner);
        drop(discarded);
        next
    }

    /// Wakes another receiver if messages remain, since a burst of pushes wakes only one.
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
            // A stopped node's state will never catch up.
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

    pub(crate) fn set_causal(&self, is_causal: bool) {
        self.gate.set_causal(is_causal);
        self.readable.notify_one();
    }

    /// Waits until the queue ends and returns the reason. Queued messages may remain.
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

    /// Closes the queue. Queued messages can still be received.
    pub(crate) fn close(&self) {
        self.inner.lock().end.get_or_insert(Error::Closed);
        self.notify_end();
    }

    pub(crate) fn report(&self) -> QueueReport {
        let inner = self.inner.lock();
        let queued = inner.backlog.len() as u64;
        let queued_bytes = inner.backlog.bytes;
        QueueReport { queued, queued_bytes, counters: inner.counters }
    }

    /// Returns the backlog's number of slots, including empty ones.
    #[cfg(test)]
    pub(crate) fn slot_count(&self) -> usize {
        self.inner.lock().backlog.slot_count()
    }
}

/// Sleeps until 1 ms after `deadline`, which is the timer resolution, or forever if `None`.
async fn sleep_past(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline + std::time::Duration::from_millis(1)).await,
        None => std::future::pending().await,
    }
}
