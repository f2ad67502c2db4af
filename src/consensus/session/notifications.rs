//! Carries keyspace notifications, and the messages of scripts and transactions, from applied
//! entries to the node.
//!
//! Holds the notification flags and a bounded queue. Publishes nothing. Invariants: queueing never
//! waits; an entry's notifications are queued all or none, before any caller gets its replies; a
//! loss is reported at its position in the queue.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::command::reply::Message;
use crate::keyspace::{Flags, LoggedMessage, Notification};

/// How many notifications may wait.
const QUEUE_MAX: usize = 256 * 1024;
/// How many bytes their keys may have.
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// From so many bytes of waiting messages on, those of further entries are lost.
const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Tells a choice of no flags from no choice.
const IS_SET_BIT: u32 = 1 << 16;

/// What the node must tell its listeners.
#[derive(Debug, PartialEq, Eq)]
pub enum Announcement {
    /// This happened, in this order.
    Noted {
        /// The flags when it was applied.
        flags: Flags,
        /// What happened: the notifications of one entry.
        notifications: Vec<Notification>,
    },
    /// Notifications are missing here: so many, or an unknown number, because this node has taken a
    /// whole state over.
    Lost {
        /// How many.
        count: Option<u64>,
    },
    /// Scripts or transactions of one entry have published this.
    Published {
        /// The index of the entry.
        index: u64,
        /// Whether this node was asked for them.
        is_own: bool,
        /// The messages in their order.
        messages: Vec<Message>,
    },
    /// Such messages are missing here.
    MessagesLost {
        /// How many, if that is known.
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
    notifications: usize,
    bytes: usize,
    message_bytes: usize,
    /// How many [`Announcement::Published`] were taken.
    dequeued: u64,
    is_closed: bool,
}

/// Notifications that wait for the node.
#[derive(Debug, Default)]
pub struct Notifications {
    /// The bits of [`Flags`].
    flags: AtomicU16,
    /// Those that the cluster has chosen, with [`CHOSEN`]; 0 if it has not. They override `flags`.
    cluster_flags: AtomicU32,
    /// The revision of that choice.
    flags_revision: AtomicU64,
    pending: Mutex<NotificationQueue>,
    changed: Notify,
    /// Whether messages are wanted. Those that a node catches up with at its start are not.
    wants_messages: AtomicBool,
    /// How many [`Announcement::Published`] were put, and how many of them are delivered.
    published: AtomicU64,
    delivered: watch::Sender<u64>,
}

impl Notifications {
    /// What is noted of the entries that are applied from now on.
    pub(crate) fn flags(&self) -> Flags {
        let chosen = self.cluster_flags().filter(|_| self.wants_messages.load(Ordering::SeqCst));
        chosen.unwrap_or_else(|| Flags::from_bits(self.flags.load(Ordering::Relaxed)))
    }

    /// The flags that `CONFIG SET` has chosen for the cluster.
    pub(crate) fn cluster_flags(&self) -> Option<Flags> {
        let bits = self.cluster_flags.load(Ordering::Relaxed).checked_sub(IS_SET_BIT)?;
        u16::try_from(bits).ok().map(Flags::from_bits)
    }

    /// Follows the choice in the state, with its revision, if that is a new one.
    pub(crate) fn set_cluster_flags(&self, choice: Option<(u16, u64)>) {
        let (bits, at) = choice.map_or((0, 0), |(bits, at)| (IS_SET_BIT | u32::from(bits), at));
        if self.flags_revision.swap(at, Ordering::Relaxed) != at {
            self.cluster_flags.store(bits, Ordering::Relaxed);
        }
    }

    /// Lets this node's own flags count, until the cluster chooses again.
    pub(crate) fn ignore_cluster_flags(&self) {
        self.cluster_flags.store(0, Ordering::Relaxed);
    }

    /// Changes what is noted of the entries that are applied from now on; nothing at first.
    pub fn set_flags(&self, flags: Flags) {
        self.flags.store(flags.bits(), Ordering::Relaxed);
    }

    /// Puts the notifications of an entry at the end, or their loss if there are too many.
    pub(crate) fn put(&self, flags: Flags, notifications: Vec<Notification>) {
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
        } else {
            pending.mark_lost(Some(count as u64));
        }
        drop(pending);
        self.changed.notify_one();
    }

    /// Wants the messages of the entries that are applied from now on.
    pub(crate) fn enable_messages(&self) {
        self.wants_messages.store(true, Ordering::SeqCst);
    }

    /// Puts the messages of an entry at the end, each in its place among the notifications.
    pub(crate) fn put_with_messages(
        &self,
        flags: Flags,
        notifications: Vec<Notification>,
        published: Vec<LoggedMessage>,
        index: u64,
        is_own: bool,
    ) {
        if !self.wants_messages.load(Ordering::SeqCst) {
            return self.put(flags, notifications);
        }
        if self.pending.lock().message_bytes >= MESSAGE_BYTES_MAX {
            self.put(flags, notifications);
            return self.lose_messages(Some(published.len() as u64));
        }
        let (mut notifications, mut queued) = (notifications.into_iter(), 0);
        let mut published = published.into_iter().peekable();
        while let Some(after) = published.peek().map(|next| next.after) {
            self.put(flags, notifications.by_ref().take(after.saturating_sub(queued)).collect());
            queued = after;
            let run = std::iter::from_fn(|| published.next_if(|next| next.after == after));
            let messages: Vec<_> = run.map(|published| published.message).collect();
            let mut pending = self.pending.lock();
            pending.message_bytes =
                messages.iter().map(queued_size).fold(pending.message_bytes, usize::saturating_add);
            pending.queue.push_back(Announcement::Published { index, is_own, messages });
            self.published.fetch_add(1, Ordering::SeqCst);
        }
        self.put(flags, notifications.collect());
        self.changed.notify_one();
    }

    /// Notes that messages are missing up to here.
    pub(crate) fn lose_messages(&self, more: Option<u64>) {
        if more == Some(0) || !self.wants_messages.load(Ordering::SeqCst) {
            return;
        }
        let mut pending = self.pending.lock();
        // Losses of both kinds in turn must not make the queue grow.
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

    /// Waits until the messages of all entries that are applied by now are delivered, or consensus has stopped.
    pub(crate) async fn delivered(&self) {
        let published = self.published.load(Ordering::SeqCst);
        if published > 0 && *self.delivered.borrow() < published {
            // The sender lives as long as this.
            let _delivered =
                self.delivered.subscribe().wait_for(|it| *it >= published).await.is_ok();
        }
    }

    /// Notes that an unknown number of notifications is lost up to here, if any are enabled.
    pub(crate) fn mark_lost(&self) {
        if self.flags().is_any() {
            self.pending.lock().mark_lost(None);
            self.changed.notify_one();
        }
    }

    /// Ends [`Notifications::next`].
    pub(crate) fn close(&self) {
        self.pending.lock().is_closed = true;
        self.delivered.send_replace(u64::MAX);
        self.changed.notify_one();
    }

    /// Waits for what is to be told next; gives none when consensus has stopped. For one caller, whose call says that it has
    /// delivered what it got before.
    ///
    /// # Cancel safety
    /// Safe: it is taken only when it is returned.
    pub async fn next(&self) -> Option<Announcement> {
        let dequeued = self.pending.lock().dequeued;
        self.delivered.send_if_modified(|it| std::mem::replace(it, dequeued.max(*it)) < dequeued);
        loop {
            // Who comes between this and the wait wakes it.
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

    /// Takes what is next, and tells whether nothing comes any more if that is none.
    fn pop(&mut self) -> (Option<Announcement>, bool) {
        let item = self.queue.pop_front();
        if let Some(Announcement::Noted { notifications, .. }) = &item {
            let bytes = notifications.iter().map(|notification| notification.key.len());
            self.notifications = self.notifications.saturating_sub(notifications.len());
            self.bytes = self.bytes.saturating_sub(bytes.sum());
        }
        if let Some(Announcement::Published { messages, .. }) = &item {
            self.message_bytes =
                messages.iter().map(queued_size).fold(self.message_bytes, usize::saturating_sub);
            self.dequeued = self.dequeued.saturating_add(1);
        }
        (item, self.is_closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::What;

    fn events(count: usize) -> Vec<Notification> {
        vec![Notification { database: 0, key: "k".into(), what: What::Set }; count]
    }

    #[tokio::test]
    async fn overflow_is_reported_at_its_position() {
        let queue = Notifications::default();
        let flags: Flags = "KEA".parse().unwrap();
        queue.put(flags, events(QUEUE_MAX - 1));
        queue.put(flags, events(2));
        queue.put(flags, events(3));
        queue.put(flags, events(1));
        queue.put(flags, events(1));
        let counts = |item: Option<Announcement>| match item.expect("it is not closed") {
            Announcement::Noted { notifications, .. } => (notifications.len(), None),
            Announcement::Lost { count } => (0, count),
            Announcement::Published { .. } | Announcement::MessagesLost { .. } => {
                panic!("none was put")
            }
        };
        assert_eq!(counts(queue.next().await), (QUEUE_MAX - 1, None));
        assert_eq!(counts(queue.next().await), (0, Some(5)));
        queue.put(flags, events(QUEUE_MAX - 1));
        assert_eq!(counts(queue.next().await), (1, None));
        assert_eq!(counts(queue.next().await), (0, Some(1)));
        assert_eq!(counts(queue.next().await), (QUEUE_MAX - 1, None));
        let long =
            Notification { database: 0, key: vec![0; BYTES_MAX + 1].into(), what: What::Set };
        queue.put(flags, vec![long]);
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
        queue.put(queue.flags(), events(QUEUE_MAX + 1));
        queue.mark_lost();
        assert_eq!(queue.next().await, Some(Announcement::Lost { count: None }));
    }
}
