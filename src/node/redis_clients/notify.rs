//! Delivers the messages that writes cause to this node's subscribers: Redis keyspace
//! notifications, and what scripts and transactions publish.
//!
//! Every replica applies every write, so each can inform its own subscribers, and those of the
//! nodes without a copy that it serves. Invariant: none of this is sent to other replicas. Each
//! event has two channels, and `keyspace` defines the events. Source:
//! <https://redis.io/docs/latest/develop/use/keyspace-notifications/>, Redis 7.2.
//!
//! While a node applies an entry, the keyspace notes what has happened to which key, if this node's
//! flags ask for it (`data/keyspace/notifications.rs`). A `PUBLISH` in a script, or in a
//! transaction that writes, is a command of the log entry (`data/command/publish.rs`), and its
//! message goes into the same queue. One task sends what is in the queue to the subscribers. The
//! queue is bounded, and whatever does not fit is counted and reported as a loss. The state counts
//! the published messages, so a node that installs a snapshot knows how many it has missed.
//! `net/pubsub/subscribers/announce.rs` explains how these messages are ordered with direct ones.
//!
//! Light nodes get the notifications that `CONFIG SET` has chosen for the whole cluster. No gateway
//! notes events for other flags, so a node with flags of its own keeps a copy of the state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_cluster::{Announcement, Consensus};
use quorate_data::keyspace::{Flags, Notification, What};
use quorate_net::pubsub::{LogPlace, PubSub};

use crate::node::Event;
use crate::node::events::EventBus;
use crate::node::handles::Handles;
use crate::node::lifetime::life_watch::LifeWatch;

const CHANNEL_PREFIXES: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

/// Holds this node's notification flags, and publishes the notifications that they enable.
pub(in crate::node) struct Notifier {
    /// The bits of the [`Flags`] that were set on this node.
    bits: AtomicU16,
    /// Held while the flags change, and while the node becomes ready. Otherwise a change at that
    /// moment could be lost.
    lock: Mutex<()>,
    consensus: Consensus,
    pubsub: PubSub,
    life: LifeWatch,
    events: Arc<EventBus>,
}

impl Notifier {
    pub(in crate::node) fn new(handles: &Handles, events: &Arc<EventBus>) -> Self {
        Self {
            bits: AtomicU16::new(handles.config.node.notify_keyspace_events.bits()),
            lock: Mutex::new(()),
            consensus: handles.consensus.clone(),
            pubsub: handles.pubsub.clone(),
            life: handles.life.clone(),
            events: Arc::clone(events),
        }
    }

    /// Returns the flags that are in effect: those of the cluster, or else this node's own.
    pub(in crate::node) fn flags(&self) -> Flags {
        let local_flags = || Flags::from_bits(self.bits.load(Ordering::Relaxed));
        self.consensus.notifications().cluster_flags().unwrap_or_else(local_flags)
    }

    pub(in crate::node) fn set_flags(&self, flags: Flags) {
        let _guard = self.lock.lock();
        self.bits.store(flags.bits(), Ordering::Relaxed);
        self.keep_copy();
        self.consensus.notifications().ignore_cluster_flags();
        // The entries of the initial catch-up must not trigger notifications.
        if !self.life.is_before_ready() {
            self.consensus.notifications().set_flags(flags);
        }
    }

    /// Enables logged messages ahead of the notifications, and then calls `then` under the lock.
    pub(in crate::node) fn begin_messages(&self, then: impl FnOnce()) {
        let _guard = self.lock.lock();
        self.consensus.notifications().enable_messages();
        then();
    }

    /// Enables keyspace notifications and logged messages, once this node has caught up. Then calls
    /// `become_ready` under the lock.
    pub(in crate::node) fn begin(&self, become_ready: impl FnOnce()) {
        let _guard = self.lock.lock();
        let own = Flags::from_bits(self.bits.load(Ordering::Relaxed));
        if own.is_any() && own != self.flags() {
            tracing::warn!(%own, cluster = %self.flags(), "CONFIG SET notify-keyspace-events overrides node.notify_keyspace_events");
        }
        self.consensus.notifications().enable_messages();
        self.consensus.notifications().set_flags(own);
        become_ready();
    }

    /// Keeps a copy if this node has flags of its own, since no gateway notes events for them.
    pub(in crate::node) fn keep_copy(&self) {
        let own = Flags::from_bits(self.bits.load(Ordering::Relaxed));
        if own.is_any() && !self.consensus.keep_copy() {
            tracing::warn!(%own, "node.notify_keyspace_events needs a copy of the state; use CONFIG SET notify-keyspace-events");
        }
    }

    /// Publishes the `keymiss` event of a read.
    pub(in crate::node) fn announce_miss(&self, database: u8, key: Bytes) {
        let notification = Notification { database, key, what: What::Miss };
        for (channel, payload) in messages(self.flags(), &notification) {
            self.pubsub.announce(&channel, payload);
        }
    }

    /// Delivers the notifications and messages of applied entries until consensus stops.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        let queue = self.consensus.notifications().clone();
        let mut last_message = Default::default();
        let mut last_notification = Default::default();
        while let Some((index, announcement)) = queue.next_indexed().await {
            let formation = self.consensus.formation().map_or(0, |id| id.draw ^ id.epoch);
            match announcement {
                Announcement::Noted { flags, notifications } => {
                    // Events from this node's own flags stay local. Otherwise the events that a light
                    // node gets would depend on its gateway.
                    let is_own = self.bits.load(Ordering::Relaxed) == flags.bits()
                        && queue.cluster_flags() != Some(flags);
                    for notification in &notifications {
                        for (channel, payload) in messages(flags, notification) {
                            if is_own {
                                self.pubsub.announce(&channel, payload);
                            } else {
                                let place = next_place(&mut last_notification, formation, index);
                                self.pubsub.announce_keyspace(channel, payload, place);
                            }
                        }
                        tokio::task::coop::consume_budget().await;
                    }
                }
                Announcement::Published { index, is_own, messages } => {
                    for message in messages {
                        let draft = crate::node::redis_clients::script_messages::draft(message);
                        let place = next_place(&mut last_message, formation, index);
                        if let Err(error) = self.pubsub.announce_logged(draft, place, is_own) {
                            tracing::warn!(%error, "a message of a script was not delivered");
                        }
                        tokio::task::coop::consume_budget().await;
                    }
                }
                Announcement::MessagesLost { count } => {
                    tracing::warn!(
                        ?count,
                        "messages of scripts or transactions were not delivered"
                    );
                    self.pubsub.announce_logged_lost(count);
                }
                Announcement::Lost { count } => {
                    self.pubsub.announce_lost(&CHANNEL_PREFIXES, count);
                    self.events.emit(Event::NotificationsLost { count });
                }
            }
        }
    }
}

/// Advances `last` to the next message of the entry `index`. All replicas number the messages in
/// the same way, so a light node can detect duplicates after a change of gateway.
fn next_place(last: &mut LogPlace, formation: u64, index: u64) -> LogPlace {
    let is_same_entry = (last.formation, last.index) == (formation, index);
    *last =
        LogPlace { formation, index, ordinal: if is_same_entry { last.ordinal + 1 } else { 0 } };
    *last
}

/// Returns the `(channel, payload)` pairs that `flags` enables for a notification.
fn messages(flags: Flags, notification: &Notification) -> impl Iterator<Item = (Bytes, Bytes)> {
    let Notification { database, key, what } = notification;
    let is_enabled = notification.is_in(flags);
    let on_key = (is_enabled && flags.by_key()).then(|| {
        let channel = [format!("__keyspace@{database}__:").as_bytes(), key].concat();
        (Bytes::from(channel), Bytes::from_static(what.name().as_bytes()))
    });
    let on_event = (is_enabled && flags.by_event())
        .then(|| (Bytes::from(format!("__keyevent@{database}__:{}", what.name())), key.clone()));
    on_key.into_iter().chain(on_event)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(flags: &str, what: What) -> Vec<String> {
        let notification = Notification { database: 3, key: "k".into(), what };
        let flags = flags.parse().unwrap();
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        messages(flags, &notification).map(|(c, p)| format!("{} {}", text(c), text(p))).collect()
    }

    #[test]
    fn an_event_is_published_on_the_enabled_channels() {
        let both = ["__keyspace@3__:k hdel", "__keyevent@3__:hdel k"];
        assert_eq!(render("KEA", What::DeleteFields), both);
        assert_eq!(render("Kh", What::DeleteFields), both[..1]);
        assert_eq!(render("Eh", What::DeleteFields), both[1..]);
        assert!(render("h", What::DeleteFields).is_empty(), "on no channel");
        assert!(render("KEg$s", What::DeleteFields).is_empty(), "not of that kind");
        for (flags, what, event_name) in [
            ("Eg", What::Delete, "del"),
            ("E$", What::IncrementBy, "incrby"),
            ("El", What::PopRight, "rpop"),
            ("Es", What::RemoveMembers, "srem"),
            ("Eh", What::IncrementField, "hincrby"),
            ("Ex", What::Expired, "expired"),
            ("En", What::New, "new"),
            ("Em", What::Miss, "keymiss"),
        ] {
            assert_eq!(render(flags, what), [format!("__keyevent@3__:{event_name} k")]);
        }
        assert!(render("EA", What::New).is_empty() && render("EA", What::Miss).is_empty());
        assert!(render("", What::Delete).is_empty());
    }
}
