//! The bounded send queue of one stream: numbered messages, with control frames between them.
//!
//! Invariant: every pushed message gets a number, even if it is dropped, so the receiver can count
//! the losses.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::budget::{Budget, Charge, LIMIT_MIN};
use super::history::History;
use super::wire::{self, Control};

/// Maximum bytes per write, unless a single frame is larger.
const BATCH_MAX: usize = 256 * 1024;
/// Memory overhead of a queued frame.
const OVERHEAD: u64 = size_of::<Entry>() as u64;
/// Extra capacity beyond the limit for frames that must not be dropped.
const URGENT_RESERVE: u64 = 64 * 1024;
/// Size of a frame's length prefix on the wire.
const PREFIX_LEN: u64 = 4;
/// Number of slots that an outbox with a budget may keep allocated while it is empty.
const IDLE_SLOTS_MAX: usize = 256;

/// A bounded queue of frames that survives reconnects of its stream.
#[derive(Debug)]
pub(crate) struct Outbox {
    limit: u64,
    budget: Option<Arc<Budget>>,
    queue: Mutex<QueuedFrames>,
    notify: Notify,
    status: watch::Sender<Status>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    Open,
    /// No new frames are accepted, but queued frames are still sent.
    Finished,
    /// No new frames are accepted, and queued frames were dropped.
    Discarded,
}

#[derive(Debug, Default)]
struct QueuedFrames {
    entries: VecDeque<Entry>,
    bytes: u64,
    /// Covers the unshared cost of all entries, if the outbox has a budget.
    charge: Option<Charge>,
    /// By how much urgent frames have grown the queue while the budget was exhausted.
    overdraft: u64,
    /// The sequence number of the next message pushed.
    next: u64,
    /// One past the last sequence number that was sent or reported to the receiver as lost.
    announced: u64,
    dropped: u64,
    /// Number of messages handed to the writer.
    sent: u64,
    sent_bytes: u64,
    /// Present if the receiver confirms messages. It has a limit of its own, of the same size.
    history: Option<History>,
}

impl QueuedFrames {
    fn push(&mut self, entry: Entry) {
        self.bytes += entry.cost();
        if let Some(charge) = &mut self.charge {
            charge.grow(entry.unshared_cost());
        }
        self.entries.push_back(entry);
    }

    fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes = self.bytes.saturating_sub(entry.cost());
        self.overdraft = self.overdraft.saturating_sub(entry.cost());
        if let Some(charge) = &mut self.charge {
            charge.shrink(entry.unshared_cost());
            // The budget does not cover unused slots, so free them after a burst.
            let slots = IDLE_SLOTS_MAX.max(self.entries.len() * 4);
            if self.entries.capacity() > slots {
                self.entries.shrink_to(slots / 2);
            }
        }
        Some(entry)
    }
}

#[derive(Debug)]
struct Entry {
    /// The sequence number, if the frame is a message.
    number: Option<u64>,
    frame: Bytes,
    /// Covers the frame if other outboxes may hold it too.
    shared: Option<Arc<Charge>>,
}

impl Entry {
    const fn cost(&self) -> u64 {
        OVERHEAD + self.frame.len() as u64
    }

    const fn unshared_cost(&self) -> u64 {
        if self.shared.is_some() { OVERHEAD } else { self.cost() }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct OutboxStats {
    pub(crate) bytes: u64,
    pub(crate) frames: u64,
    pub(crate) dropped: u64,
    pub(crate) sent: u64,
    pub(crate) sent_bytes: u64,
}

impl Outbox {
    pub(crate) fn new(limit: u64) -> Self {
        Self::starting_at(0, limit)
    }

    /// Creates an outbox that also counts against `budget`.
    pub(crate) fn with_budget(limit: u64, budget: &Arc<Budget>) -> Self {
        let mut outbox = Self { budget: Some(Arc::clone(budget)), ..Self::new(limit) };
        outbox.queue.get_mut().charge = Some(budget.charge(0));
        outbox
    }

    /// Creates an outbox whose sequence starts at `number`. A nonzero start signals earlier losses.
    pub(crate) fn starting_at(number: u64, limit: u64) -> Self {
        Self {
            limit,
            budget: None,
            queue: Mutex::new(QueuedFrames {
                next: number,
                announced: number,
                ..QueuedFrames::default()
            }),
            notify: Notify::new(),
            status: watch::Sender::new(Status::Open),
        }
    }

    #[cfg(test)]
    fn push_message(&self, frame: Bytes) -> bool {
        self.push_messages(&[frame]) == 1
    }

    /// Numbers all messages and queues them until one does not fit. Returns the number queued.
    pub(crate) fn push_messages(&self, frames: &[Bytes]) -> usize {
        self.push_shared(frames, None)
    }

    /// Like [`Outbox::push_messages`], for frames that `charge` covers once for all outboxes.
    pub(crate) fn push_shared(&self, frames: &[Bytes], charge: Option<&Arc<Charge>>) -> usize {
        self.push_numbered(self.limit(), frames, charge)
    }

    /// Queues the last numbered frame, whatever the budget. Returns `false` if it was dropped.
    pub(crate) fn push_last(&self, frame: Bytes) -> bool {
        self.push_numbered(self.limit, &[frame], None) > 0
    }

    fn push_numbered(&self, limit: u64, frames: &[Bytes], charge: Option<&Arc<Charge>>) -> usize {
        let size =
            |frames: &[Bytes]| frames.iter().map(|it| OVERHEAD + it.len() as u64).sum::<u64>();
        let mut queue = self.queue.lock();
        let space = if self.is_open() { limit.saturating_sub(queue.bytes) } else { 0 };
        let must_copy = space < size(frames) && (charge.is_none() || space <= LIMIT_MIN);
        let charge = charge.filter(|_| !must_copy);
        let mut kept = 0;
        let mut bytes = 0;
        for (number, frame) in (queue.next..).zip(frames) {
            bytes += size(std::slice::from_ref(frame));
            if bytes > space {
                break;
            }
            // The frames share one allocation. Copy them so that a few do not pin all of it.
            let frame = if must_copy { Bytes::copy_from_slice(frame) } else { frame.clone() };
            queue.push(Entry { number: Some(number), frame, shared: charge.cloned() });
            kept += 1;
        }
        queue.next += frames.len() as u64;
        queue.dropped += (frames.len() - kept) as u64;
        drop(queue);
        // Notify even if all were dropped, so that the writer reports the gap.
        self.notify.notify_one();
        kept
    }

    /// Queues a control frame. Returns `false` if it was dropped.
    pub(crate) fn push_control(&self, control: &Control) -> bool {
        self.push_within(self.limit(), wire::control(control))
    }

    /// Queues a critical control frame, which may use the reserve beyond the limit.
    pub(crate) fn push_urgent(&self, control: &Control) -> bool {
        self.push_urgent_frame(wire::control(control))
    }

    /// Like [`Outbox::push_urgent`], for an encoded frame.
    pub(crate) fn push_urgent_frame(&self, frame: Bytes) -> bool {
        if self.budget.as_ref().is_some_and(|it| it.is_exhausted()) {
            let mut queue = self.queue.lock();
            let cost = OVERHEAD + frame.len() as u64;
            if queue.overdraft + cost > URGENT_RESERVE {
                return false;
            }
            queue.overdraft += cost;
        }
        self.push_within(self.limit.saturating_add(URGENT_RESERVE), frame)
    }

    /// Queues an unnumbered frame. Returns `false` if it was dropped.
    pub(crate) fn push_frame(&self, frame: Bytes) -> bool {
        self.push_within(self.limit(), frame)
    }

    fn push_within(&self, limit: u64, frame: Bytes) -> bool {
        let entry = Entry { number: None, frame, shared: None };
        let is_queued = self.push(&mut self.queue.lock(), limit, entry);
        if is_queued {
            self.notify.notify_one();
        }
        is_queued
    }

    fn push(&self, queue: &mut QueuedFrames, limit: u64, entry: Entry) -> bool {
        let bytes = queue.bytes.saturating_add(entry.cost());
        if bytes > limit || *self.status.borrow() != Status::Open {
            return false;
        }
        queue.push(entry);
        true
    }

    /// Returns the sequence number at which a new stream starts, and marks it as announced.
    pub(crate) fn start_stream(&self) -> u64 {
        let mut queue = self.queue.lock();
        let first = queue.entries.iter().find_map(|entry| entry.number);
        queue.announced = first.unwrap_or(queue.next);
        queue.announced
    }

    /// Call after [`Outbox::start_stream`]. The unconfirmed messages are then sent again, and this
    /// returns the number at which they start.
    pub(super) fn rewind(&self) -> u64 {
        let queue = &mut *self.queue.lock();
        let history = queue.history.get_or_insert_default();
        queue.announced = history.rewind().unwrap_or(queue.announced);
        queue.announced
    }

    /// Records that the receiver needs no message before `next` again.
    pub(super) fn confirm(&self, next: u64) {
        if let Some(history) = &mut self.queue.lock().history {
            history.confirm(next);
        }
    }

    pub(super) fn has_history(&self) -> bool {
        self.queue.lock().history.is_some()
    }

    /// Discards this outbox, and returns one that continues its numbers. The queued messages count
    /// as unconfirmed there, so only a receiver that knows the earlier ones takes them.
    pub(super) fn take_over(&self) -> Self {
        let mut queue = self.queue.lock();
        let mut history = queue.history.take().unwrap_or_default();
        for Entry { number, frame, .. } in queue.entries.drain(..) {
            if let Some(number) = number {
                history.push(number, frame, self.limit);
            }
        }
        let mut outbox = Self::starting_at(queue.next, self.limit);
        // The writer must not announce the drained messages as lost.
        queue.announced = queue.next;
        drop(queue);
        self.discard();
        outbox.queue.get_mut().history = Some(history);
        outbox
    }

    /// Waits for the next batch of frames, with a `Run` frame before each sequence of consecutive
    /// messages. Returns `None` once the outbox is closed and empty.
    ///
    /// # Cancel safety
    /// This method is cancel safe: cancelling it loses no frames.
    pub(crate) async fn take(&self) -> Option<Vec<Bytes>> {
        loop {
            // Read first: frames that are pushed just before the close must still be taken.
            let is_open = *self.status.borrow() == Status::Open;
            let frames = self.try_take();
            if !frames.is_empty() {
                return Some(frames);
            }
            if !is_open {
                return None;
            }
            self.notify.notified().await;
        }
    }

    pub(crate) fn try_take(&self) -> Vec<Bytes> {
        let mut queue = self.queue.lock();
        let mut frames = queue.history.as_mut().map(|it| it.take(BATCH_MAX)).unwrap_or_default();
        if !frames.is_empty() {
            return frames;
        }
        if !queue.entries.is_empty() {
            frames.reserve(queue.entries.len().min(IDLE_SLOTS_MAX) + 1);
        }
        let mut size = 0;
        let mut expected = None;
        while let Some(entry) = queue.entries.front() {
            if size > 0 && size + entry.frame.len() > BATCH_MAX {
                break;
            }
            let Some(entry) = queue.pop() else { break };
            if let Some(number) = entry.number {
                queue.sent += 1;
                if expected != Some(number) {
                    frames.push(wire::control(&Control::Run { first: number }));
                }
                expected = Some(number + 1);
                queue.announced = number + 1;
                if let Some(history) = &mut queue.history {
                    history.push(number, entry.frame.clone(), self.limit);
                }
            }
            size += entry.frame.len();
            frames.push(entry.frame);
        }
        if queue.entries.is_empty() && queue.announced < queue.next {
            // The newest messages were dropped. Report the gap with an empty run.
            queue.announced = queue.next;
            frames.push(wire::control(&Control::Run { first: queue.next }));
        }
        let written = frames.iter().map(|frame| frame.len() as u64 + PREFIX_LEN);
        queue.sent_bytes = written.fold(queue.sent_bytes, u64::saturating_add);
        frames
    }

    /// Closes the outbox but keeps the queued frames for sending.
    pub(crate) fn finish(&self) {
        self.status.send_modify(|status| *status = (*status).max(Status::Finished));
        self.notify.notify_one();
    }

    /// Closes the outbox and drops the queued frames.
    pub(crate) fn discard(&self) {
        self.status.send_replace(Status::Discarded);
        let mut queue = self.queue.lock();
        queue.entries = VecDeque::new();
        queue.announced = queue.next;
        queue.bytes = 0;
        queue.charge = None;
        queue.history = None;
        drop(queue);
        self.notify.notify_one();
    }

    pub(crate) fn is_open(&self) -> bool {
        *self.status.borrow() == Status::Open
    }

    pub(crate) fn is_discarded(&self) -> bool {
        *self.status.borrow() == Status::Discarded
    }

    /// Waits until the outbox is finished or discarded.
    pub(crate) async fn ended(&self) {
        // Cannot fail: `self` owns the sender.
        let mut status = self.status.subscribe();
        let _ended = status.wait_for(|status| *status != Status::Open).await;
    }

    pub(crate) async fn discarded(&self) {
        let mut status = self.status.subscribe();
        let _ended = status.wait_for(|status| *status == Status::Discarded).await;
    }

    /// Returns the current capacity in bytes.
    pub(crate) fn limit(&self) -> u64 {
        self.budget
            .as_ref()
            .map_or(self.limit, |it| it.capacity(self.limit, self.queue.lock().bytes))
    }

    pub(crate) fn stats(&self) -> OutboxStats {
        let queue = self.queue.lock();
        let frames = queue.entries.len() as u64;
        let QueuedFrames { bytes, dropped, sent, sent_bytes, .. } = *queue;
        OutboxStats { bytes, frames, dropped, sent, sent_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pubsub::peers::wire::{Frame, decode};

    fn payload(size: usize) -> Bytes {
        wire::message(crate::pubsub::Kind::Channel, 0, 0, b"c", &vec![0; size])
    }

    fn runs(frames: Vec<Bytes>) -> Vec<Option<u64>> {
        let first = |frame: Bytes| match decode(frame).unwrap() {
            Frame::Control(Control::Run { first }) => Some(first),
            Frame::Control(_) | Frame::Message(_) | Frame::Request(_) | Frame::Reply(_) => None,
        };
        frames.into_iter().map(first).collect()
    }

    #[tokio::test]
    async fn dropped_messages_leave_a_gap_in_the_numbers() {
        let outbox = Outbox::new(1_000);
        assert!(outbox.push_message(payload(300)));
        assert!(outbox.push_message(payload(300)));
        assert!(!outbox.push_message(payload(600)));
        assert!(outbox.push_message(payload(10)));
        assert_eq!(outbox.stats().dropped, 1);
        assert_eq!(outbox.start_stream(), 0);
        let frames = outbox.take().await.unwrap();
        assert_eq!(runs(frames), [Some(0), None, None, Some(3), None]);
        assert_eq!(outbox.start_stream(), 4);
        assert_eq!(outbox.stats().bytes, 0);
    }

    #[tokio::test]
    async fn a_run_is_kept_up_to_the_first_message_that_does_not_fit() {
        let outbox = Outbox::new(1_000);
        assert_eq!(outbox.push_messages(&[300, 300, 600, 10].map(payload)), 2);
        assert_eq!(outbox.stats().dropped, 2);
        assert_eq!(runs(outbox.take().await.unwrap()), [Some(0), None, None, Some(4)]);
        assert_eq!(outbox.stats().bytes, 0);
    }

    #[tokio::test]
    async fn batches_are_bounded_and_each_begins_with_its_number() {
        let outbox = Outbox::new(10_000_000);
        (0..3).for_each(|_| assert!(outbox.push_message(payload(200_000))));
        outbox.push_control(&Control::Attached { id: 1 });
        for number in 0..2 {
            assert_eq!(runs(outbox.take().await.unwrap()), [Some(number), None]);
        }
        assert_eq!(runs(outbox.take().await.unwrap()), [Some(2), None, None]);
    }

    #[test]
    fn unconfirmed_messages_are_repeated_on_a_new_stream() {
        let outbox = Outbox::new(1_000);
        let restart = || (outbox.start_stream(), outbox.rewind());
        assert_eq!(restart(), (0, 0));
        for _ in 0..4 {
            outbox.push_message(payload(250));
            outbox.try_take();
        }
        assert_eq!(restart(), (4, 1), "the history is bounded");
        outbox.confirm(2);
        assert_eq!(runs(outbox.try_take()), [Some(2), None, None]);
        outbox.confirm(4);
        assert_eq!(restart(), (4, 4));
        assert!(outbox.try_take().is_empty());
    }

    #[test]
    fn a_budget_bounds_all_outboxes_and_is_released_with_their_frames() {
        let budget = Budget::new(2 << 20);
        let outboxes = [(); 50].map(|()| Outbox::with_budget(1 << 20, &budget));
        let frames = vec![payload(10_000); 100];
        let kept = outboxes.each_ref().map(|it| it.push_messages(&frames));
        assert_eq!((kept[0], kept[2], kept[3]), (100, 100, 0));
        assert!(budget.used() < 3 << 20);
        // Even a long queue keeps its reserve.
        assert!(outboxes[0].push_urgent_frame(payload(40_000)));
        assert!(!outboxes[0].push_urgent_frame(payload(40_000)));
        assert!(outboxes[0].push_last(payload(10)));
        assert!(outboxes[49].push_urgent(&Control::Attached { id: 1 }));
        assert_eq!(runs(outboxes[49].try_take()), [None, Some(100)]);
        outboxes[0].discard();
        // Under pressure, only a short queue takes more.
        assert_eq!(outboxes[49].push_messages(&frames[..4]), 4);
        assert_eq!(outboxes[49].push_messages(&frames[..1]), 0);
        drop(outboxes);
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn finished_outbox_is_emptied_and_a_discarded_one_is_empty() {
        let outbox = Outbox::new(10_000);
        outbox.push_message(payload(1));
        outbox.finish();
        assert!(!outbox.push_message(payload(1)));
        outbox.ended().await;
        assert!(outbox.take().await.is_some());
        assert!(outbox.take().await.is_none());
        let outbox = Outbox::new(10_000);
        outbox.push_message(payload(1));
        outbox.discard();
        outbox.discarded().await;
        assert!(outbox.take().await.is_none());
    }
}
