//! Unreliable messages that are lost, late, duplicated, too large, too many, or without
//! subscribers.
//!
//! Each message carries its number. On each channel, the received numbers must increase.

use super::*;
use crate::transport::Link;

fn publish_number(node: &PubSub, channel: &str, number: u32) -> u64 {
    let payload = Bytes::copy_from_slice(&number.to_be_bytes());
    node.publish_unreliable(Kind::Channel, channel.as_bytes(), payload).unwrap()
}

fn number(message: &Message) -> u32 {
    u32::from_be_bytes(message.payload[..].try_into().unwrap())
}

/// Returns the channel and number of every queued message.
fn drain(subscriber: &Subscriber) -> Vec<(Bytes, u32)> {
    let taken = std::iter::from_fn(|| try_next(subscriber));
    taken.map(|message| (message.channel.clone(), number(&message))).collect()
}

async fn subscribe(node: &PubSub, kind: Kind, name: &str, policy: Policy) -> Subscriber {
    let subscriber = node.subscriber();
    subscriber.subscribe_with(kind, name.as_bytes(), policy).unwrap().in_effect().await;
    subscriber
}

async fn pause(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

#[tokio::test(start_paused = true)]
async fn message_reaches_subscribers_on_all_nodes() {
    let network = MemoryNetwork::new(1);
    let nodes = nodes(&network, 3).await;
    let local = subscribe(&nodes[0], Kind::Channel, "a", Policy::Disconnect).await;
    let by_name = subscribe(&nodes[1], Kind::Channel, "a", Policy::Disconnect).await;
    let by_pattern = subscribe(&nodes[2], Kind::Pattern, "?", Policy::Disconnect).await;
    let sharded = subscribe(&nodes[2], Kind::Sharded, "a", Policy::Disconnect).await;
    assert_eq!(publish_number(&nodes[0], "a", 1), 1);
    for subscriber in [&local, &by_name, &by_pattern] {
        assert_eq!(number(&next_message(subscriber).await), 1);
    }
    assert!(try_next(&sharded).is_none());
    let payload = Bytes::from_static(b"s");
    assert_eq!(nodes[0].publish_unreliable(Kind::Sharded, b"a", payload), Ok(0));
    assert_eq!(next_payload(&sharded).await, "s");
    assert!(try_next(&by_name).is_none());
}

#[tokio::test(start_paused = true)]
async fn network_faults_never_reorder_a_channel() {
    let network = MemoryNetwork::new(7);
    let nodes = nodes(&network, 2).await;
    let subscriber = subscribe(&nodes[1], Kind::Pattern, "c*", Policy::Disconnect).await;
    network.set_default(Link {
        delay: Duration::from_millis(1),
        jitter: Duration::from_millis(8),
        loss: 0.1,
        duplication: 0.2,
        ..Link::default()
    });
    for number in 0..3_000 {
        publish_number(&nodes[0], ["c0", "c1", "c2"][number as usize % 3], number);
        pause(1).await;
    }
    pause(1_000).await;
    let messages = drain(&subscriber);
    for channel in ["c0", "c1", "c2"] {
        let of_channel = messages.iter().filter(|(name, _)| name == channel);
        let numbers: Vec<u32> = of_channel.map(|(_, number)| *number).collect();
        assert!(numbers.windows(2).all(|pair| pair[0] < pair[1]), "{channel}");
    }
    assert!(
        !messages.iter().map(|(_, number)| number).is_sorted(),
        "channels may overtake each other"
    );
    let sent = report(&nodes[0], 2).unreliable;
    let inbound = report(&nodes[1], 1).unreliable;
    assert_eq!((sent.sent, sent.unsent, inbound.malformed), (3_000, 0, 0));
    assert_eq!(inbound.received, messages.len() as u64);
    assert!(inbound.missing > 100 && inbound.stale > 100, "{inbound:?}");
    assert_eq!(inbound.received + inbound.stale + inbound.missing, 3_000, "{inbound:?}");
    assert_eq!(report(&nodes[1], 1).missed, 0, "peer streams have numbers of their own");
}

#[tokio::test(start_paused = true)]
async fn oversized_message_is_refused_with_size_and_limit() {
    let network = MemoryNetwork::new(1);
    let nodes = nodes(&network, 2).await;
    let subscriber = subscribe(&nodes[1], Kind::Channel, "c", Policy::Disconnect).await;
    let publish = |size| {
        let payload = Bytes::from(vec![1; size]);
        nodes[0].publish_unreliable(Kind::Channel, b"c", payload)
    };
    assert_eq!(publish(UNRELIABLE_MAX - 1), Ok(0));
    assert_eq!(next_payload(&subscriber).await.len(), UNRELIABLE_MAX - 1);
    let refused = publish(UNRELIABLE_MAX).unwrap_err();
    let expected = "unreliable message of 1101 bytes exceeds the limit of 1100 bytes";
    assert_eq!(refused.to_string(), expected);
    let tight = Config { name_max: bytesize::ByteSize::b(2), ..Config::default() };
    let refused = PubSub::local(tight).publish_unreliable(Kind::Channel, b"abc", Bytes::new());
    assert_eq!(refused, Err(Error::NameTooLong { size: 3, limit: 2 }));
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_is_down_is_skipped_and_counted() {
    let network = MemoryNetwork::new(1);
    let nodes = nodes(&network, 2).await;
    let local = subscribe(&nodes[0], Kind::Channel, "c", Policy::Disconnect).await;
    let subscriber = subscribe(&nodes[1], Kind::Channel, "c", Policy::Disconnect).await;
    network.isolate(address(2));
    pause(3_000).await;
    for number in 0..10 {
        assert_eq!(publish_number(&nodes[0], "c", number), 1);
    }
    let report = || report(&nodes[0], 2).unreliable;
    assert_eq!((report().sent, report().unsent), (0, 10));
    assert_eq!(drain(&local).len(), 10);
    network.heal();
    wait_until("the peer stream", || nodes[0].peer_stream_report()[0].is_up).await;
    publish_number(&nodes[0], "c", 10);
    assert_eq!(number(&next_message(&subscriber).await), 10, "what was not sent is never sent");
    nodes[0].stop().await;
    let closed = nodes[0].publish_unreliable(Kind::Channel, b"c", Bytes::new());
    assert_eq!(closed, Err(Error::Closed));
}

#[tokio::test(start_paused = true)]
async fn peer_stream_and_newest_message_survive_a_flood() {
    let network = MemoryNetwork::new(1);
    let nodes = nodes(&network, 2).await;
    let subscriber = subscribe(&nodes[1], Kind::Channel, "c", Policy::LatestOnly).await;
    let other = subscribe(&nodes[1], Kind::Channel, "reliable", Policy::Disconnect).await;
    let filler = Bytes::from(vec![0; 1_000]);
    for _ in 0..2_000 {
        nodes[0].publish_unreliable(Kind::Channel, b"c", filler.clone()).unwrap();
    }
    publish_number(&nodes[0], "c", 7);
    publish(&nodes[0], "reliable", "all is well");
    assert_eq!(next_payload(&other).await, "all is well");
    pause(1_000).await;
    let newest = try_next(&subscriber).unwrap();
    assert_eq!(number(&newest), 7);
    assert!(try_next(&subscriber).is_none(), "only the newest waits");
    let inbound = report(&nodes[1], 1).unreliable;
    assert_eq!(newest.replaced + 1, inbound.received, "the others were replaced by it");
    assert!(inbound.received < 1_000, "{inbound:?}");
}

#[tokio::test(start_paused = true)]
async fn malformed_datagrams_are_counted_and_ignored() {
    let network = MemoryNetwork::new(1);
    let (transport, one) = node_with(&network, 1, Config::default(), 1).await;
    let two = node(&network, 2).await;
    one.attach(id(2), address(2)).await.unwrap();
    let subscriber = subscribe(&two, Kind::Channel, "c", Policy::Disconnect).await;
    let peer = crate::transport::Peer { id: Some(id(2)), address: address(2) };
    let zeroes = |size| bytes::BytesMut::zeroed(size);
    for (class, size) in [(Class::Publish, 0), (Class::Publish, 34), (Class::Gossip, 35)] {
        transport.datagram(&peer, class, zeroes(size)).unwrap();
    }
    let mut bad_length = zeroes(35);
    bad_length[33] = 255;
    transport.datagram(&peer, Class::Publish, bad_length).unwrap();
    publish_number(&one, "c", 1);
    assert_eq!(number(&next_message(&subscriber).await), 1);
    assert_eq!(report(&two, 1).unreliable.malformed, 4);
    // Datagrams from non-members are ignored.
    two.unlink(id(1));
    publish_number(&one, "c", 2);
    pause(100).await;
    assert!(try_next(&subscriber).is_none());
}
