//! Publishes the keyspace notifications and the messages of applied entries to this node's
//! subscribers.
//!
//! Each event has two channels; `keyspace` defines the events. Invariant: none of this is sent to
//! other replicas, because each informs its own subscribers and light nodes. Source:
//! <https://redis.io/docs/latest/develop/use/keyspace-notifications/>, Redis 7.2.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{Event, Node};
use crate::cluster::Announcement;
use crate::data::keyspace::{Flags, Notification};
use crate::net::pubsub::LogPlace;

const CHANNEL_PREFIXES: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

impl Node {
    /// Enables keyspace notifications and logged messages, once this node has caught up.
    pub(super) fn begin_notifying(&self) {
        let own = Flags::from_bits(self.0.notify_bits.load(Ordering::Relaxed));
        if own.is_any() && own != self.notify_flags() {
            tracing::warn!(%own, cluster = %self.notify_flags(), "CONFIG SET notify-keyspace-events overrides node.notify_keyspace_events");
        }
        self.consensus().notifications().enable_messages();
        self.consensus().notifications().set_flags(own);
    }

    /// Keeps a copy if this node has flags of its own, since no gateway notes events for them.
    pub(super) fn keep_copy_for_notifications(&self) {
        let own = Flags::from_bits(self.0.notify_bits.load(Ordering::Relaxed));
        if own.is_any() && !self.consensus().keep_copy() {
            tracing::warn!(%own, "node.notify_keyspace_events needs a copy of the state; use CONFIG SET notify-keyspace-events");
        }
    }

    pub(super) fn announce(&self, flags: Flags, notification: &Notification) {
        for (channel, payload) in messages(flags, notification) {
            self.0.pubsub.announce(&channel, payload);
        }
    }
}

/// Delivers the notifications and messages of applied entries until consensus stops.
pub(super) async fn run(node: Node) {
    let queue = node.consensus().notifications().clone();
    let mut last_message = Default::default();
    let mut last_notification = Default::default();
    while let Some((index, announcement)) = queue.next_indexed().await {
        let formation = node.consensus().formation().map_or(0, |id| id.draw ^ id.epoch);
        match announcement {
            Announcement::Noted { flags, notifications } => {
                // Events from this node's own flags stay local. Otherwise the events that a light
                // node gets would depend on its gateway.
                let is_own = node.0.notify_bits.load(Ordering::Relaxed) == flags.bits()
                    && queue.cluster_flags() != Some(flags);
                for notification in &notifications {
                    for (channel, payload) in messages(flags, notification) {
                        if is_own {
                            node.0.pubsub.announce(&channel, payload);
                        } else {
                            let place = next_place(&mut last_notification, formation, index);
                            node.0.pubsub.announce_keyspace(channel, payload, place);
                        }
                    }
                    tokio::task::coop::consume_budget().await;
                }
            }
            Announcement::Published { index, is_own, messages } => {
                for message in messages {
                    let draft = super::script_messages::draft(message);
                    let place = next_place(&mut last_message, formation, index);
                    if let Err(error) = node.0.pubsub.announce_logged(draft, place, is_own) {
                        tracing::warn!(%error, "a message of a script was not delivered");
                    }
                    tokio::task::coop::consume_budget().await;
                }
            }
            Announcement::MessagesLost { count } => {
                tracing::warn!(?count, "messages of scripts or transactions were not delivered");
                node.0.pubsub.announce_logged_lost(count);
            }
            Announcement::Lost { count } => {
                node.0.pubsub.announce_lost(&CHANNEL_PREFIXES, count);
                node.emit(Event::NotificationsLost { count });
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
    use crate::data::keyspace::What;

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
