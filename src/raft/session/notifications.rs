//! Carries keyspace notifications, and the messages of scripts and transactions, from applied
//! entries to the node.
//!
//! Queueing never blocks. An entry's notifications are queued all or none, before any caller gets
//! its replies. A loss is reported at its position in the queue.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_data::command::reply::Message;
use quorate_data::keyspace::{Flags, LoggedMessage, Notification};
use tokio::sync::{Notify, watch};

const QUEUE_MAX: usize = 256 * 1024;
/// Maximum total size of the keys in queued notifications.
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// Once the queued messages reach this size, further messages are dropped.
const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Marker bit that distinguishes empty flags from unset flags.
const IS_SET_BIT: u32 = 1 << 16;

/// An event for the node to deliver to its subscribers.
#[derive(Debug, PartialEq, Eq)]
pub enum Announcement {
    /// Keyspace notifications of one entry.
    Noted {
        /// The `notify-keyspace-events` setting in effect when the entry was applied.
        flags: Flags,
        /// The notifications, in order.
        notifications: Vec<Notification>,
    },
    /// Notifications were lost at this position.
    Lost {
        /// Number of lost notifications, or `None` if a snapshot skipped them.
        count: Option<u64>,
    },
    /// Messages published by the scripts or transactions of one entry.
    Published {
        /// The index of the entry.
        index: u64,
        /// Whether this node submitted the entry.
        is_own: bool,
        /// The messages in their order.
        messages: Vec<Message>,
    },
    /// Messages of scripts or transactions were lost at this position.
    MessagesLost {
        /// Number of lost messages, if known.
        count: Option<u64>,
    },
}

fn queued_size(message: &Message) -> usize {
    size_of::<Announcement>()
        .saturating_add(message.channel.len())
        .saturating_add(message.payload.len())
}

#[derive(Debug, Default)]
struct NotificationQueue {
    queue: VecDeque<Announcement>,
    /// The index of the entry of each [`Announcement::Noted`] in `queue`.
    indices: VecDeque<u64>,
    /// Number of announcements dequeued so far.
    popped: u64,
    notifications: usize,
    bytes: usize,
    message_bytes: usize,
    /// Number of [`Announcement::Published`] dequeued so far.
    dequeued: u64,
    is_closed: bool,
}

/// The queue of [`Announcement`]s for the node.
#[derive(Debug, Default)]
pub struct Notifications {
    /// The bits of [`Flags`].
    flags: AtomicU16,
    /// The cluster-wide flags with [`IS_SET_BIT`], or 0 if unset. They override `flags`.
    cluster_flags: AtomicU32,
    /// The revision at which `cluster_flags` were set.
    flags_revision: AtomicU64,
    pending: Mutex<NotificationQueue>,
    changed: Notify,
    /// Whether to queue messages. `false` while the node catches up at startup.
    wants_messages: AtomicBool,
    /// Number of [`Announcement::Published`] queued so far.
    published: AtomicU64,
    delivered: watch::Sender<u64>,
    /// Number of announcements of any kind delivered so far.
    flushed: watch::Sender<u64>,
}

impl Notifications {
    pub fn flags(&self) -> Flags {
        let chosen = self.cluster_flags().filter(|_| self.wants_messages.load(Ordering::SeqCst));
        chosen.unwrap_or_else(|| Flags::from_bits(self.flags.load(Ordering::Relaxed)))
    }

    /// The flags that `CONFIG SET` has chosen for the cluster.
    pub fn cluster_flags(&self) -> Option<Flags> {
        let bits = self.cluster_flags.load(Ordering::Relaxed).checked_sub(IS_SET_BIT)?;
        u16::try_from(bits).ok().map(Flags::from_bits)
    }

    /// Adopts the flags from the replicated state if their revision has changed.
    pub(crate) fn set_cluster_flags(&self, choice: Option<(u16, u64)>) {
        let (bits, at) = choice.map_or((0, 0), |(bits, at)| (IS_SET_BIT | u32::from(bits), at));
        if self.flags_revision.swap(at, Ordering::Relaxed) != at {
            self.cluster_flags.store(bits, Ordering::Relaxed);
        }
    }

    /// Uses this node's own flags until the cluster's flags are set again.
    pub fn ignore_cluster_flags(&self) {
        self.cluster_flags.store(0, Ordering::Relaxed);
    }

    /// Selects the notifications for entries applied from now on. Initially there are none.
    pub fn set_flags(&self, flags: Flags) {
        self.flags.store(flags.bits(), Ordering::Relaxed);
    }

    /// Queues an entry's notifications, or a loss marker if they do not fit.
    pub(crate) fn put(&self, flags: Flags, notifications: Vec<Notification>, index: u64) {
        let bytes = notifications.iter().map(|notification| notification.key.len()).sum::<usize>();
        let count = notifications.len();
        let mut pending = self.pending.lock();
        if pending.is_closed || count == 0 {
            return;
        }
        let fits = pending.notifications.saturating_add(count) <= QUEUE_MAX
            && pending.bytes.saturating_add(bytes) <= BYTES_MAX;
        if fits {
            pending.notifications = pending.notifications.saturating_add(count);
            pending.bytes = pending.bytes.saturating_add(bytes);
            pending.queue.push_back(Announcement::Noted { flags, notifications });
            pending.indices.push_back(index);
        } else {
            pending.mark_lost(Some(count as u64));
        }
        drop(pending);
        self.changed.notify_one();
    }

    pub fn enable_messages(&self) {
        self.wants_messages.store(true, Ordering::SeqCst);
    }

    /// Queues an entry's messages and notifications, interleaved in their original order.
    pub(crate) fn put_with_messages(
        &self,
        flags: Flags,
        notifications: Vec<Notification>,
        published: Vec<LoggedMessage>,
        index: u64,
        is_own: bool,
    ) {
        if !self.wants_messages.load(Ordering::SeqCst) {
            return self.put(flags, notifications, index);
        }
        if self.pending.lock().message_bytes >= MESSAGE_BYTES_MAX {
            self.put(flags, notifications, index);
            return self.lose_messages(Some(published.len() as u64));
        }
        let mut notifications = notifications.into_iter();
        let mut queued = 0;
        let mut published = published.into_iter().peekable();
        while let Some(after) = published.peek().map(|next| next.after) {
            self.put(
                flags,
                notifications.by_ref().take(after.saturating_sub(queued)).collect(),
                index,
            );
            queued = after;
            let run = std::iter::from_fn(|| published.next_if(|next| next.after == after));
            let messages: Vec<_> = run.map(|published| published.message).collect();
            let mut pending = self.pending.lock();
            pending.message_bytes =
                messages.iter().map(queued_size).fold(pending.message_bytes, usize::saturating_add);
            pending.queue.push_back(Announcement::Published { index, is_own, messages });
            self.published.fetch_add(1, Ordering::SeqCst);
        }
        self.put(flags, notifications.collect(), index);
        self.changed.notify_one();
    }

    pub(crate) fn lose_messages(&self, more: Option<u64>) {
        if more == Some(0) || !self.wants_messages.load(Ordering::SeqCst) {
            return;
        }
        let mut pending = self.pending.lock();
        // Merge across both kinds of loss marker, so that alternating losses cannot grow the queue.
        let is_loss = |item: &&mut Announcement| {
            matches!(item, Announcement::Lost { .. } | Announcement::MessagesLost { .. })
        };
        let mut last = pending.queue.iter_mut().rev().take_while(is_loss);
        if let Some(Announcement::MessagesLost { count }) =
            last.find(|item| matches!(item, Announcement::MessagesLost { .. }))
        {
            *count = count.zip(more).map(|(count, more)| count.saturating_add(more));
        } else {
            pending.queue.push_back(Announcement::MessagesLost { count: more });
        }
        self.changed.notify_one();
    }

    /// Waits until all messages queued so far are delivered, or consensus has stopped.
    pub async fn delivered(&self) {
        let published = self.published.load(Ordering::SeqCst);
        if published > 0 && *self.delivered.borrow() < published {
            // Cannot fail: `self` owns the sender.
            let _delivered =
                self.delivered.subscribe().wait_for(|it| *it >= published).await.is_ok();
        }
    }

    /// Like [`Notifications::delivered`], and also waits for notifications and loss markers.
    pub async fn flushed(&self) {
        let queued = {
            let pending = self.pending.lock();
            pending.popped.saturating_add(pending.queue.len() as u64)
        };
        let _flushed = self.flushed.subscribe().wait_for(|it| *it >= queued).await.is_ok();
    }

    /// Records a loss of unknown size, if notifications are enabled.
    pub(crate) fn mark_lost(&self) {
        if self.flags().is_any() {
            self.pending.lock().mark_lost(None);
            self.changed.notify_one();
        }
    }

    /// Ends [`Notifications::next`].
    pub fn close(&self) {
        self.pending.lock().is_closed = true;
        self.delivered.send_replace(u64::MAX);
        self.changed.notify_one();
    }

    /// Returns the next announcement, or `None` once consensus has stopped.
    ///
    /// Supports a single consumer. Each call acknowledges delivery of the previous announcement.
    ///
    /// # Cancel safety
    /// Cancel safe. An announcement is dequeued only when it is returned.
    pub async fn next(&self) -> Option<Announcement> {
        self.next_indexed().await.map(|(_, announcement)| announcement)
    }

    /// Like [`Notifications::next`], with the index of the entry of an [`Announcement::Noted`].
    pub async fn next_indexed(&self) -> Option<(u64, Announcement)> {
        let NotificationQueue { dequeued, popped, .. } = *self.pending.lock();
        self.flushed.send_replace(popped);
        self.delivered.send_if_modified(|it| std::mem::replace(it, dequeued.max(*it)) < dequeued);
        loop {
            // `notify_one` stores a permit, so a push after this check is not missed.
            let (item, is_closed) = self.pending.lock().pop();
            if item.is_some() || is_closed {
                return item;
            }
            self.changed.notified().await;
        }
    }
}

impl NotificationQueue {
    fn mark_lost(&mut self, more: Option<u64>) {
        if let Some(Announcement::Lost { count }) = self.queue.back_mut() {
            *count = count.zip(more).map(|(count, more)| count.saturating_add(more));
        } else {
            self.queue.push_back(Announcement::Lost { count: more });
        }
    }

    /// Returns the next announcement, and whether the queue is closed.
    fn pop(&mut self) -> (Option<(u64, Announcement)>, bool) {
        let item = self.queue.pop_front();
        let mut index = 0;
        self.popped = self.popped.saturating_add(item.is_some().into());
        if let Some(Announcement::Noted { notifications, .. }) = &item {
            index = self.indices.pop_front().unwrap_or(0);
            let bytes = notifications.iter().map(|notification| notification.key.len());
            self.notifications = self.notifications.saturating_sub(notifications.len());
            self.bytes = self.bytes.saturating_sub(bytes.sum());
        }
        if let Some(Announcement::Published { messages, .. }) = &item {
            self.message_bytes =
                messages.iter().map(queued_size).fold(self.message_bytes, usize::saturating_sub);
            self.dequeued = self.dequeued.saturating_add(1);
        }
        (item.map(|item| (index, item)), self.is_closed)
    }
}

#[cfg(test)]
mod tests {
    use quorate_data::keyspace::What;

    use super::*;

    fn events(count: usize) -> Vec<Notification> {
        vec![Notification { database: 0, key: "k".into(), what: What::Set }; count]
    }

    #[tokio::test]
    async fn overflow_is_reported_at_its_position() {
        let queue = Notifications::default();
        let flags: Flags = "KEA".parse().unwrap();
        queue.put(flags, events(QUEUE_MAX - 1), 1);
        queue.put(flags, events(2), 1);
        queue.put(flags, events(3), 1);
        queue.put(flags, events(1), 1);
        queue.put(flags, events(1), 1);
        let counts = |item: Option<Announcement>| match item.expect("it is not closed") {
            Announcement::Noted { notifications, .. } => (notifications.len(), None),
            Announcement::Lost { count } => (0, count),
            Announcement::Published { .. } | Announcement::MessagesLost { .. } => {
                panic!("none was put")
            }
        };
        assert_eq!(counts(queue.next().await), (QUEUE_MAX - 1, None));
        assert_eq!(counts(queue.next().await), (0, Some(5)));
        queue.put(flags, events(QUEUE_MAX - 1), 1);
        assert_eq!(counts(queue.next().await), (1, None));
        assert_eq!(counts(queue.next().await), (0, Some(1)));
        assert_eq!(counts(queue.next().await), (QUEUE_MAX - 1, None));
        let long =
            Notification { database: 0, key: vec![0; BYTES_MAX + 1].into(), what: What::Set };
        queue.put(flags, vec![long], 1);
        assert_eq!(counts(queue.next().await), (0, Some(1)));
        queue.close();
        assert_eq!(queue.next().await, None);
    }

    #[tokio::test]
    async fn messages_that_do_not_fit_are_counted() {
        let queue = Notifications::default();
        queue.enable_messages();
        let payload = bytes::Bytes::from(vec![0; MESSAGE_BYTES_MAX]);
        for index in 1..=3 {
            let message =
                Message { is_sharded: false, channel: "c".into(), payload: payload.clone() };
            let published = vec![LoggedMessage { after: 0, message }];
            queue.put_with_messages(Flags::NONE, Vec::new(), published, index, false);
        }
        assert!(matches!(queue.next().await, Some(Announcement::Published { index: 1, .. })));
        assert!(matches!(queue.next().await, Some(Announcement::MessagesLost { count: Some(2) })));
    }

    #[tokio::test]
    async fn a_snapshot_is_a_loss_of_unknown_size() {
        let queue = Notifications::default();
        queue.mark_lost();
        queue.set_flags("KEA".parse().unwrap());
        assert!(queue.pending.lock().queue.is_empty(), "nobody is told anything");
        queue.put(queue.flags(), events(QUEUE_MAX + 1), 1);
        queue.mark_lost();
        assert_eq!(queue.next().await, Some(Announcement::Lost { count: None }));
    }
}
