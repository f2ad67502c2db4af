//! Unit tests for each rule and action of the interest table.

mod property;

use super::*;
use crate::pubsub::subscribers::table::{Limits as TableLimits, Table};

const LIMITS: Limits = Limits { prune_after: 3, prunes: 100, bytes: 1_000 };

fn peer(number: u64) -> NodeId {
    NodeId::from_random(number)
}

fn name(channel: &'static str) -> Name {
    (Kind::Channel, Bytes::from_static(channel.as_bytes()))
}

fn subscriber() -> SubscriberId {
    Table::<()>::new(TableLimits { name: 1, per_subscriber: 1, total: 1 }).add(())
}

/// Creates a table with an open stream from each of `publishers`.
fn listener(limits: Limits, publishers: &[u64]) -> Interest {
    let mut interest = Interest::new(limits);
    for publisher in publishers {
        assert_eq!(interest.handle(Event::Opened(peer(*publisher))), []);
    }
    interest
}

fn unwanted(interest: &mut Interest, publisher: u64, channel: &str) -> Vec<Action> {
    let kind = Kind::Channel;
    let publisher = peer(publisher);
    interest.handle(Event::Unwanted { publisher, kind, channel: channel.as_bytes() })
}

/// Feeds in enough unwanted messages to prune `channel`.
fn prune(interest: &mut Interest, publisher: u64, channel: &'static str) {
    assert_eq!(unwanted(interest, publisher, channel), []);
    assert_eq!(unwanted(interest, publisher, channel), []);
    let prune = Action::Prune { publisher: peer(publisher), name: name(channel) };
    assert_eq!(unwanted(interest, publisher, channel), [prune]);
}

fn subscribe(interest: &mut Interest, kind: Kind, text: &str) -> Vec<Action> {
    interest.handle(Event::Subscribed { subscriber: subscriber(), kind, name: text.as_bytes() })
}

#[test]
fn publisher_withholds_what_is_pruned_until_it_is_grafted() {
    let mut interest = Interest::new(LIMITS);
    let one = peer(1);
    let other = peer(2);
    assert!(interest.pruners(Kind::Channel, b"c").is_empty());
    for peer in [other, one] {
        let event = Event::Pruned { peer, names: vec![name("c"), name("d")] };
        assert_eq!(interest.handle(event), []);
    }
    assert_eq!(interest.pruners(Kind::Channel, b"c"), [one, other]);
    assert_eq!(interest.pruners(Kind::Pattern, b"c"), [one, other]);
    assert!(interest.pruners(Kind::Sharded, b"c").is_empty());
    assert_eq!(interest.stats(one).received, 2);
    let names = [name("c"), name("never pruned")];
    let acknowledged = interest.handle(Event::GraftRequested { peer: one, id: 7, names: &names });
    assert_eq!(acknowledged, [Action::Acknowledge { peer: one, id: 7 }]);
    assert_eq!(interest.pruners(Kind::Channel, b"c"), [other]);
    assert_eq!(interest.handle(Event::PeerReset(other)), []);
    assert!(interest.pruners(Kind::Channel, b"c").is_empty());
    assert_eq!(interest.pruners(Kind::Channel, b"d"), [one]);
    interest.remote.check(LIMITS);
}

#[test]
fn full_publisher_table_evicts_unused_channels() {
    let limits = Limits { prunes: 3, ..LIMITS };
    let mut interest = Interest::new(limits);
    for channel in ["a", "b", "c"] {
        interest.handle(Event::Pruned { peer: peer(1), names: vec![name(channel)] });
    }
    interest.handle(Event::Pruned { peer: peer(1), names: vec![name("d")] });
    assert_eq!(interest.stats(peer(1)).received, 3);
    // Looking a channel up means that something was published to it.
    for round in ["e", "f", "g", "h", "i"] {
        assert_eq!(interest.pruners(Kind::Channel, b"d"), [peer(1)], "{round}");
        interest.handle(Event::Pruned { peer: peer(1), names: vec![name(round)] });
        interest.remote.check(limits);
    }
}

#[test]
fn subscribing_to_unpruned_channel_does_not_wait() {
    let mut interest = listener(LIMITS, &[1, 2]);
    assert_eq!(subscribe(&mut interest, Kind::Channel, "c"), []);
    prune(&mut interest, 1, "d");
    assert_eq!(subscribe(&mut interest, Kind::Channel, "c"), []);
    assert_eq!(subscribe(&mut interest, Kind::Sharded, "d"), []);
    assert_eq!(subscribe(&mut interest, Kind::Pattern, "c*"), []);
}

#[test]
fn many_patterns_graft_all_channels_once_instead_of_searching_them_again() {
    const CHANNELS: usize = 1_000;
    let limits = Limits { prune_after: 1, prunes: 2 * CHANNELS, bytes: u64::MAX };
    let mut interest = listener(limits, &[1]);
    for number in 0..CHANNELS {
        assert_eq!(unwanted(&mut interest, 1, &format!("game:user:{number}")).len(), 1);
    }
    assert_eq!(subscribe(&mut interest, Kind::Pattern, "game:*:team"), []);
    let mut grafted = Vec::new();
    let mut subscribe_to = |interest: &mut Interest, pattern: &str| {
        let actions = subscribe(interest, Kind::Pattern, pattern);
        for action in &actions {
            if let Action::Graft { names, .. } = action {
                grafted.extend(names.clone());
            }
        }
        matches!(actions.last(), Some(Action::Wait(_)))
    };
    for number in 0..100 {
        subscribe_to(&mut interest, &format!("game:*:team:{number}"));
    }
    assert!(subscribe_to(&mut interest, "game:*:7"), "it must wait for the pending graft");
    unwanted(&mut interest, 1, "game:late");
    assert!(subscribe_to(&mut interest, "game:*ate"));
    assert_eq!((grafted.len(), grafted.last()), (CHANNELS + 1, Some(&name("game:late"))));
    interest.local.check(limits);
}

#[test]
fn subscription_waits_for_every_publisher_that_was_told_not_to_send() {
    let mut interest = listener(LIMITS, &[1, 2, 3]);
    prune(&mut interest, 1, "c");
    prune(&mut interest, 2, "c");
    let graft = |number, id| Action::Graft { publisher: peer(number), id, names: vec![name("c")] };
    let first = Ticket(3);
    let wait = [graft(1, 1), graft(2, 2), Action::Wait(first)];
    assert_eq!(subscribe(&mut interest, Kind::Channel, "c"), wait);
    // A second subscription shares the pending grafts, and the channel is not pruned again.
    let second = Ticket(4);
    assert_eq!(subscribe(&mut interest, Kind::Pattern, "?"), [Action::Wait(second)]);
    (0..1_000).for_each(|_| assert_eq!(unwanted(&mut interest, 1, "c"), []));
    let acknowledge = |number, id| Event::Acknowledged { publisher: peer(number), id };
    assert_eq!(interest.handle(acknowledge(1, 1)), []);
    let refusal = Action::Refuse { publisher: peer(1), id: 2 };
    assert_eq!(interest.handle(acknowledge(1, 2)), [refusal]);
    interest.handle(Event::Cancelled(second));
    assert_eq!(interest.handle(acknowledge(2, 2)), [Action::Resolved(first)]);
    assert!(interest.local.is_idle());
    let refusal = Action::Refuse { publisher: peer(2), id: 2 };
    assert_eq!(interest.handle(acknowledge(2, 2)), [refusal]);
    assert_eq!(interest.stats(peer(1)), PruneStats { received: 0, sent: 0, grafts: 1 });
}

#[test]
fn prune_is_resent_if_publisher_keeps_sending() {
    let mut interest = listener(LIMITS, &[1]);
    prune(&mut interest, 1, "c");
    let resends = (0..10_000).filter(|_| !unwanted(&mut interest, 1, "c").is_empty()).count();
    assert_eq!(resends, 10_003 / (3 * 64));
}

#[test]
fn broken_stream_reports_loss_immediately_and_on_reconnect() {
    let mut interest = listener(LIMITS, &[1]);
    prune(&mut interest, 1, "c");
    subscribe(&mut interest, Kind::Channel, "c");
    let publisher = peer(1);
    let subscriber = subscriber();
    let report = Action::ReportLoss { subscriber, publisher };
    let closed = interest.handle(Event::Closed { publisher, is_clean: false });
    assert_eq!(closed, [Action::Resolved(Ticket(2)), report.clone()]);
    // Subscribing while the stream is broken does not block.
    let actions = subscribe(&mut interest, Kind::Channel, "c");
    assert_eq!(actions, std::slice::from_ref(&report));
    assert_eq!(unwanted(&mut interest, 1, "e"), []);
    assert_eq!(interest.handle(Event::Opened(publisher)), [report]);
    assert_eq!(subscribe(&mut interest, Kind::Channel, "c"), []);
    assert!(interest.local.is_idle());
}

#[test]
fn newer_stream_and_clean_end_lose_nothing() {
    for event in [Event::Opened(peer(1)), Event::Closed { publisher: peer(1), is_clean: true }] {
        let mut interest = listener(LIMITS, &[1]);
        prune(&mut interest, 1, "c");
        subscribe(&mut interest, Kind::Channel, "c");
        assert_eq!(interest.handle(event), [Action::Resolved(Ticket(2))]);
        assert_eq!(subscribe(&mut interest, Kind::Channel, "c"), []);
        interest.local.check(LIMITS);
    }
}

#[test]
fn gone_subscribers_and_publishers_leave_nothing_behind() {
    let mut interest = listener(LIMITS, &[1]);
    prune(&mut interest, 1, "c");
    subscribe(&mut interest, Kind::Channel, "c");
    interest.handle(Event::Dropped(subscriber()));
    let closed = interest.handle(Event::Closed { publisher: peer(1), is_clean: false });
    assert_eq!(closed, [Action::Resolved(Ticket(2))]);
    interest.handle(Event::Forgotten(peer(1)));
    assert_eq!(interest.stats(peer(1)), PruneStats::default());
    assert!(interest.local.is_idle());
    interest.local.check(LIMITS);
}

#[test]
fn large_patterns_graft_in_pieces() {
    let limits = Limits { prunes: 100, bytes: u64::MAX, ..LIMITS };
    let mut interest = listener(limits, &[1]);
    for number in 0..40_u8 {
        let channel = vec![number; 64 * 1024];
        let event = Event::Unwanted { publisher: peer(1), kind: Kind::Channel, channel: &channel };
        (0..3).for_each(|_| drop(interest.handle(event.clone())));
    }
    let actions = subscribe(&mut interest, Kind::Pattern, "*");
    let size = |action: &Action| {
        if let Action::Graft { names, .. } = action { names.len() } else { 0 }
    };
    let sizes: Vec<usize> = actions.iter().map(size).collect();
    assert!(sizes.len() > 3 && sizes.iter().all(|count| *count <= 5), "{sizes:?}");
    assert_eq!(sizes.iter().sum::<usize>(), 40);
}
