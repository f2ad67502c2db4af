//! Broken links, silent peers, slow subscribers, and members that send invalid frames.
//!
//! No message may arrive twice or out of order, and nothing may wait for ever.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::pubsub::peers;
use crate::pubsub::peers::wire::{self, Control};
use crate::transport::{FrameReceiver, FrameSender, Link, Peer};

#[tokio::test(start_paused = true)]
async fn dead_link_delays_publisher_once_for_at_most_idle_timeout() {
    let network = MemoryNetwork::new(11);
    let nodes = nodes(&network, 3).await;
    let subscriber = nodes[1].subscriber();
    subscriber.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    network.isolate(address(3));
    let before = Instant::now();
    assert_eq!(count(&nodes[0], Kind::Channel, "news").await, 1);
    let waited = before.elapsed();
    let idle_timeout = crate::transport::Config::default().idle_timeout;
    assert!(waited <= idle_timeout + Duration::from_millis(100), "{waited:?}");
    let before = Instant::now();
    for _ in 0..10 {
        assert_eq!(count(&nodes[0], Kind::Channel, "news").await, 1);
    }
    assert!(before.elapsed() < Duration::from_millis(50), "{:?}", before.elapsed());
    assert_eq!(nodes[0].channels(Kind::Channel, None).await, ["news"]);
    wait_until("the end of the peer stream", || !report(&nodes[0], 3).is_up).await;
    network.heal();
    wait_until("the peer stream", || report(&nodes[0], 3).is_up).await;
    let other = nodes[2].subscriber();
    other.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    assert_eq!(count(&nodes[0], Kind::Channel, "news").await, 2);
}

#[tokio::test(start_paused = true)]
async fn peer_that_is_slow_to_answer_is_counted() {
    let network = MemoryNetwork::new(21);
    let nodes = nodes(&network, 3).await;
    let subscriber = nodes[1].subscriber();
    subscriber.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    subscriber.subscribe(Kind::Pattern, b"n*").unwrap().in_effect().await;
    let link = Link { delay: Duration::from_millis(400), ..Link::default() };
    network.set_link(address(2), address(1), link);
    for _ in 0..3 {
        assert_eq!(count(&nodes[0], Kind::Channel, "news").await, 2);
        assert_eq!(nodes[0].channels(Kind::Channel, None).await, ["news"]);
        assert_eq!(nodes[0].subscriber_counts(Kind::Channel, vec!["news".into()]).await, [1]);
        assert_eq!(nodes[0].pattern_count().await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn peer_that_never_answers_over_a_live_link_is_waited_for_once() {
    let network = MemoryNetwork::new(22);
    let node = node(&network, 1).await;
    // Node 2 accepts the peer stream but never reads it.
    let (_transport, mut incoming) = bare_transport(&network, 2).await;
    node.link(id(2), address(2));
    let _peer_stream = timeout(TIMEOUT, incoming.accept()).await.unwrap().unwrap();
    wait_until("the peer stream", || report(&node, 2).is_up).await;
    let queries: [fn(PubSub) -> BoxFuture<'static, ()>; 2] = [
        |node| Box::pin(async move { assert_eq!(count(&node, Kind::Channel, "c").await, 0) }),
        |node| {
            Box::pin(async move { assert!(node.channels(Kind::Channel, None).await.is_empty()) })
        },
    ];
    let start = Instant::now();
    for _ in 0..5 {
        for query in queries {
            query(node.clone()).await;
        }
    }
    let waited = start.elapsed();
    assert!((5_000..5_050).contains(&waited.as_millis()), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn proven_death_ends_a_count_at_once() {
    let network = MemoryNetwork::new(23);
    let nodes = nodes(&network, 3).await;
    let subscriber = nodes[1].subscriber();
    subscriber.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    network.isolate(address(3));
    let start = Instant::now();
    let waiting = nodes[0].publish(Kind::Channel, b"news", Bytes::new(), true).unwrap();
    nodes[0].died(id(3));
    assert_eq!(waiting.await, 1);
    assert_eq!(count(&nodes[0], Kind::Channel, "news").await, 1);
    assert_eq!(nodes[0].channels(Kind::Channel, None).await, ["news"]);
    assert!(start.elapsed() < Duration::from_millis(50), "{:?}", start.elapsed());
    wait_until("the end of the peer stream", || !report(&nodes[0], 3).is_up).await;
    network.heal();
    wait_until("the peer stream", || report(&nodes[0], 3).is_up).await;
    let other = nodes[2].subscriber();
    other.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    assert_eq!(count(&nodes[0], Kind::Channel, "news").await, 2);
}

#[tokio::test(start_paused = true)]
async fn broken_link_ends_a_count_at_once() {
    let network = MemoryNetwork::new(12);
    let config = Config { count_timeout: Duration::from_secs(60), ..Config::default() };
    let (_transport, one) = node_with(&network, 1, config, 1).await;
    let (transport, two) = node_with(&network, 2, Config::default(), 1).await;
    one.attach(id(2), address(2)).await.unwrap();
    let subscriber = one.subscriber();
    subscriber.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    let pending = one.publish(Kind::Channel, b"news", Bytes::new(), true).unwrap();
    let closing = transport.close("leaving");
    let (sum, ()) = tokio::join!(timeout(TIMEOUT, pending), closing);
    assert_eq!(sum, Ok(1));
    drop(two);
}

#[tokio::test(start_paused = true)]
async fn peer_stream_is_dialled_again_and_its_losses_are_counted() {
    let network = MemoryNetwork::new(13);
    let nodes = nodes(&network, 2).await;
    let subscriber = nodes[0].subscriber();
    subscriber.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    let mut sent = 0_u64;
    let mut got = Vec::new();
    for round in 0..6 {
        for _ in 0..200 {
            publish(&nodes[1], "news", sent.to_be_bytes().to_vec());
            sent += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
            while let Some(message) = try_next(&subscriber) {
                got.push(u64::from_be_bytes(message.payload[..].try_into().unwrap()));
            }
        }
        if round % 2 == 0 { network.cut(address(2), address(1)) } else { network.heal() }
    }
    // Messages are lost until the old stream is detected as dead, so publish until one arrives.
    let healed = Instant::now();
    while got.last() != Some(&(sent - 1)) {
        assert!(healed.elapsed() < TIMEOUT, "{:?}", report(&nodes[1], 1));
        publish(&nodes[1], "news", sent.to_be_bytes().to_vec());
        sent += 1;
        tokio::time::sleep(Duration::from_millis(10)).await;
        while let Some(message) = try_next(&subscriber) {
            got.push(u64::from_be_bytes(message.payload[..].try_into().unwrap()));
        }
    }
    assert!(got.is_sorted_by(|a, b| a < b), "{got:?}");
    let received = report(&nodes[0], 2);
    assert_eq!(received.received, got.len() as u64);
    assert_eq!(received.received + received.missed, sent);
    assert!(report(&nodes[1], 1).reconnects >= 2);
}

/// Three nodes publish while links are cut and healed at random. Returns the network trace without
/// the nondeterministic payload hash.
async fn run_scenario(seed: u64) -> crate::transport::Trace {
    let mut rng = StdRng::seed_from_u64(seed);
    let network = MemoryNetwork::new(seed);
    let nodes = nodes(&network, 3).await;
    let subscribe = |node: &PubSub| {
        let subscriber = node.subscriber();
        listen(&subscriber, Kind::Pattern, "from *");
        subscriber
    };
    let subscribers: Vec<Subscriber> = nodes.iter().map(subscribe).collect();
    // The last number received, indexed by subscriber and then by publisher.
    let mut last = [[0_u64; 3]; 3];
    let mut sent = 0_u64;
    let mut healed_at = None;
    loop {
        sent += 1;
        for (from, node) in nodes.iter().enumerate() {
            let wants_count = rng.random_bool(0.3);
            let payload = Bytes::copy_from_slice(&sent.to_be_bytes());
            let channel = format!("from {from}");
            drop(node.publish(Kind::Channel, channel.as_bytes(), payload, wants_count).unwrap());
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(1..40))).await;
        for (subscriber, last) in subscribers.iter().zip(&mut last) {
            while let Some(message) = try_next(subscriber) {
                let from = usize::from(message.channel[5] - b'0');
                let number = u64::from_be_bytes(message.payload[..].try_into().unwrap());
                assert!(number > last[from], "seed {seed}: {number} after {}", last[from]);
                last[from] = number;
            }
        }
        match (sent, healed_at) {
            (0..1_000, _) if sent.is_multiple_of(50) => {
                let mut any = || address(rng.random_range(1..=3));
                let from = any();
                let to = any();
                match rng.random_range(0..4) {
                    0 => network.isolate(from),
                    1 => network.heal(),
                    _ => network.cut(from, to),
                }
            }
            (0..1_000, _) => {}
            (_, None) => {
                network.heal();
                healed_at = Some((sent, Instant::now()));
            }
            (_, Some((number, _))) if last.iter().flatten().all(|last| *last > number) => break,
            (_, Some((_, at))) => assert!(at.elapsed() < TIMEOUT, "seed {seed}: {last:?}"),
        }
    }
    crate::transport::Trace { contents: 0, ..network.trace() }
}

#[tokio::test(start_paused = true)]
async fn random_faults_never_duplicate_or_reorder_and_always_heal() {
    for seed in quorate_base::tier::seeds(6) {
        run_scenario(seed).await;
    }
}

#[test]
fn same_seed_gives_same_trace() {
    let run = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(run_scenario(7))
    };
    // Periodic tasks on a thread share a tick phase, so give each run its own thread.
    let run_on_thread = || std::thread::spawn(run).join().unwrap();
    assert_eq!(run_on_thread(), run_on_thread());
}

#[tokio::test(start_paused = true)]
async fn outbox_of_an_unreachable_peer_is_bounded() {
    let network = MemoryNetwork::new(14);
    let nodes = nodes(&network, 2).await;
    let subscriber = nodes[0].subscriber();
    subscriber.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    network.isolate(address(1));
    wait_until("the end of the peer stream", || !report(&nodes[1], 1).is_up).await;
    let payload = Bytes::from(vec![0; 1024 * 1024]);
    (0..40).for_each(|_| publish(&nodes[1], "news", payload.clone()));
    let full = report(&nodes[1], 1);
    assert!(full.queued_bytes <= 32 * 1024 * 1024, "{full:?}");
    assert_eq!((full.queued, full.dropped), (31, 9));
    network.heal();
    publish(&nodes[1], "news", "small");
    let mut received = 0;
    let mut lost = Vec::new();
    loop {
        match timeout(TIMEOUT, subscriber.receive()).await.unwrap().unwrap() {
            Delivery::Message(message) if message.payload == "small" => break,
            Delivery::Message(_) => received += 1,
            Delivery::Lost(loss) => lost.push(loss),
        }
    }
    assert_eq!((received, report(&nodes[0], 2).missed), (31, 9));
    let cause = Cause::Link { publisher: id(2) };
    assert_eq!(lost, [Lost { cause, count: Some(9) }]);
}

#[tokio::test(start_paused = true)]
async fn slow_subscriber_is_told_and_dropped() {
    let pubsub = PubSub::local(Config::default());
    let slow = pubsub.subscriber();
    let quick = pubsub.subscriber();
    slow.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    slow.subscribe(Kind::Pattern, b"n*").unwrap().in_effect().await;
    quick.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    let payload = Bytes::from(vec![0; 10_000]);
    let mut counts = Vec::new();
    for _ in 0..2_000 {
        let sum = pubsub.publish(Kind::Channel, b"news", payload.clone(), true).unwrap();
        counts.push(sum.await);
        next_payload(&quick).await;
    }
    assert_eq!((counts.first(), counts.last()), (Some(&3), Some(&1)));
    let Err(Error::Overflow { messages, bytes, limit }) = slow.receive().await else {
        panic!("the overflow must be told");
    };
    assert!(bytes > limit && bytes < limit + 20_000 && messages > 3_000, "{messages} {bytes}");
    assert_eq!(slow.subscribe(Kind::Channel, b"news").err(), Some(Error::Closed));
    assert_eq!(slow.count(), 0);
    assert_eq!(pubsub.subscriber_counts(Kind::Channel, vec!["news".into()]).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn attach_waits_for_the_members_peer_stream() {
    let network = MemoryNetwork::new(15);
    let member = node(&network, 1).await;
    let joiner = node(&network, 2).await;
    let start = Instant::now();
    network.cut(address(1), address(2));
    let result = timeout(Duration::from_secs(4), joiner.attach(id(1), address(1))).await;
    assert!(result.is_err(), "attached over a cut link after {:?}", start.elapsed());
    let failed = joiner.attach(id(1), address(1)).await;
    let waited = Duration::from_secs(5);
    assert_eq!(failed, Err(Error::NotAttached { peer: id(1), waited }));
    assert!(joiner.hub().state().pending_attaches.is_empty());
    network.heal();
    timeout(TIMEOUT, joiner.attach(id(1), address(1))).await.unwrap().unwrap();
    let subscriber = joiner.subscriber();
    subscriber.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    assert_eq!(count(&member, Kind::Channel, "news").await, 1);
    assert_eq!(next_payload(&subscriber).await, "x");
}

#[tokio::test(start_paused = true)]
async fn peer_stream_that_only_its_peer_asked_for_is_given_up() {
    let network = MemoryNetwork::new(16);
    let member = node(&network, 1).await;
    let joiner = node(&network, 2).await;
    timeout(TIMEOUT, joiner.attach(id(1), address(1))).await.unwrap().unwrap();
    assert!(report(&member, 2).is_up);
    network.remove(address(2));
    let gone = Instant::now();
    wait_until("the end of the peer stream", || member.peer_stream_report().is_empty()).await;
    assert!(gone.elapsed() > Duration::from_secs(10), "{:?}", gone.elapsed());
}

#[tokio::test(start_paused = true)]
async fn unlinked_peer_gets_nothing_more() {
    let network = MemoryNetwork::new(17);
    let nodes = nodes(&network, 2).await;
    let subscriber = nodes[0].subscriber();
    subscriber.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    nodes[1].unlink(id(1));
    assert_eq!(count(&nodes[1], Kind::Channel, "news").await, 0);
    assert_eq!(nodes[1].peer_stream_report(), []);
    nodes[1].link(id(1), address(1));
    wait_until("the peer stream", || report(&nodes[1], 1).is_up).await;
    assert_eq!(count(&nodes[1], Kind::Channel, "news").await, 1);
}

/// Opens a peer stream on which the test can send arbitrary frames.
async fn open_raw(transport: &Transport, to: u8) -> (FrameSender, FrameReceiver) {
    let peer = Peer { id: Some(id(to)), address: address(to) };
    let (sender, receiver, _) = transport.open(&peer, peers::peer_stream::PURPOSE).await.unwrap();
    (sender, receiver)
}

#[tokio::test(start_paused = true)]
async fn broken_members_lose_their_stream_and_nothing_else() {
    let network = MemoryNetwork::new(18);
    let victim = node(&network, 1).await;
    let (transport, _broken) = node_with(&network, 2, Config::default(), 1).await;
    let subscriber = victim.subscriber();
    subscriber.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    let message = wire::message(Kind::Channel, 7, 0, b"news", b"hi");
    let run = |first| wire::control(&Control::Run { first });
    let streams: [&[Bytes]; 9] = [
        &[Bytes::new()],
        &[Bytes::from_static(b"\x07junk")],
        std::slice::from_ref(&message),
        &[hello(1, 0), Bytes::from_static(b"\x00\x00\x00")],
        &[hello(2, 0), hello(3, 0)],
        &[hello(4, 0), run(6), run(5)],
        &[hello(5, 6), wire::control(&Control::Counts(vec![(1, 1)]))],
        &[hello(6, 6), wire::control(&Control::Prune { names: Vec::new() })],
        &[hello(7, 6), wire::control(&Control::Grafted { attempt: 7, id: 1 })],
    ];
    for frames in streams {
        let (mut sender, mut receiver) = open_raw(&transport, 1).await;
        sender.send_all(&mut frames.to_vec()).await.unwrap();
        let end = timeout(TIMEOUT, receiver.receive()).await.expect("the stream must end");
        assert!(end.is_err(), "{frames:?}");
    }
    let (mut sender, mut receiver) = open_raw(&transport, 1).await;
    sender.send_all(&mut vec![hello(9, 6), message]).await.unwrap();
    let counts = timeout(TIMEOUT, receiver.receive()).await.unwrap().unwrap().unwrap();
    assert_eq!(counts, wire::control(&Control::Counts(vec![(7, 1)])));
    assert_eq!(try_next(&subscriber).unwrap().payload, "hi");
}

#[tokio::test(start_paused = true)]
async fn newer_stream_supersedes_older_one() {
    let network = MemoryNetwork::new(19);
    let node = node(&network, 1).await;
    let (transport, _other) = node_with(&network, 2, Config::default(), 1).await;
    let subscriber = node.subscriber();
    subscriber.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    let message = |text: &str| wire::message(Kind::Channel, 0, 0, b"news", text.as_bytes());
    let (mut old, mut old_answers) = open_raw(&transport, 1).await;
    old.send_all(&mut vec![hello(1, 0), message("one")]).await.unwrap();
    assert_eq!(next_payload(&subscriber).await, "one");
    let (mut new, _new_answers) = open_raw(&transport, 1).await;
    new.send_all(&mut vec![hello(2, 2), message("three")]).await.unwrap();
    let lost = Lost { cause: Cause::Link { publisher: id(2) }, count: Some(1) };
    assert_eq!(subscriber.receive().await, Ok(Delivery::Lost(lost)));
    assert_eq!(next_payload(&subscriber).await, "three");
    old.send(message("two")).await.unwrap();
    let end = timeout(TIMEOUT, old_answers.receive()).await.expect("the stream must end");
    assert!(end.is_err());
    assert_eq!(subscriber.try_receive(), Ok(None));
    let late = open_raw(&transport, 1).await;
    let (mut late, mut late_answers) = late;
    late.send(hello(1, 9)).await.unwrap();
    assert!(timeout(TIMEOUT, late_answers.receive()).await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn dropped_waits_leave_nothing_behind() {
    let network = MemoryNetwork::new(20);
    let nodes = nodes(&network, 2).await;
    network.isolate(address(2));
    let hub = Arc::clone(nodes[0].hub());
    for _ in 0..10 {
        drop(nodes[0].publish(Kind::Channel, b"c", Bytes::new(), true).unwrap());
        let query = nodes[0].channels(Kind::Channel, None);
        assert!(timeout(Duration::from_millis(1), query).await.is_err());
    }
    let state = hub.state();
    assert_eq!((state.counts.len(), state.queries.len()), (0, 0));
}
