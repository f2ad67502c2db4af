//! Tests of detecting peers that die, restart, fall silent or are partitioned.

use std::num::NonZeroU32;

use tokio::time::Instant;

use super::super::notice::Kind;
use super::*;

struct EchoPair {
    network: MemoryNetwork,
    one: Transport,
    two: Transport,
    sender: FrameSender,
    receiver: FrameReceiver,
}

/// Starts two nodes with a stream on which node 2 echoes node 1.
async fn echo_pair() -> EchoPair {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (two, incoming) = NodeSpec::default().start(&network, 2).await;
    echo(incoming);
    let (mut sender, mut receiver, _) =
        within_timeout(one.open(&PEER_TWO, purpose(Class::Publish))).await.unwrap();
    sender.send(Bytes::from_static(b"hello")).await.unwrap();
    within_timeout(receiver.receive()).await.unwrap();
    EchoPair { network, one, two, sender, receiver }
}

/// Waits for the stream to break and returns the elapsed time.
async fn wait_for_break(receiver: &mut FrameReceiver) -> Duration {
    let before = Instant::now();
    let error = within_timeout(receiver.receive()).await.unwrap_err();
    assert!(matches!(error, Error::Closed { .. }), "{error:?}");
    before.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_goodbye_is_seen_at_once() {
    let mut pair = echo_pair().await;
    pair.two.close("leaving").await;
    assert!(wait_for_break(&mut pair.receiver).await < Duration::from_millis(10));
    assert!(pair.one.links().is_empty());
}

#[tokio::test(start_paused = true)]
async fn close_does_not_wait_for_unanswered_dial() {
    let mut pair = echo_pair().await;
    let one = pair.one.clone();
    let absent = peer(9);
    tokio::spawn(async move { ping(&one, &absent).await });
    tokio::task::yield_now().await;
    let before = Instant::now();
    pair.one.close("leaving").await;
    assert!(before.elapsed() < CLOSE_TIMEOUT, "{:?}", before.elapsed());
    assert!(pair.receiver.receive().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_dropped_transport_says_goodbye() {
    let mut pair = echo_pair().await;
    drop(pair.two);
    assert!(wait_for_break(&mut pair.receiver).await < Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn a_silent_death_is_seen_within_the_idle_timeout() {
    let mut pair = echo_pair().await;
    pair.network.remove(address(2));
    let elapsed = wait_for_break(&mut pair.receiver).await;
    let limit = Config::default().idle_timeout;
    assert!(elapsed > limit / 2 && elapsed <= limit + Duration::from_millis(100), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restart_at_the_same_address_is_noticed_with_the_next_packet() {
    let mut pair = echo_pair().await;
    pair.network.remove(address(2));
    let (two, incoming) = NodeSpec::default().start_as(&pair.network, 2, 22).await;
    echo(incoming);
    pair.sender.send(Bytes::from_static(b"anybody there")).await.unwrap();
    let elapsed = wait_for_break(&mut pair.receiver).await;
    assert!(elapsed < Duration::from_millis(50), "{elapsed:?}");
    // Dialling the old node's id is refused.
    let error = within_timeout(ping(&pair.one, &PEER_TWO)).await.unwrap_err();
    let Error::Refused { reason, .. } = error else { panic!("{error:?}") };
    assert!(reason.starts_with(&format!("node {} was expected", id(2))), "{reason}");
    assert!(!pair.one.0.0.warnings.has_warned(address(2), Kind::Dial));
    assert!(!two.0.0.warnings.has_warned(address(1), Kind::Hello));
    let new = Peer { id: Some(id(22)), address: address(2) };
    assert_eq!(within_timeout(ping(&pair.one, &new)).await.unwrap().id, id(22));
}

#[tokio::test(start_paused = true)]
async fn the_new_node_at_an_address_is_reached_while_the_old_link_still_seems_up() {
    let pair = echo_pair().await;
    pair.network.remove(address(2));
    let (_two, incoming) = NodeSpec::default().start_as(&pair.network, 2, 22).await;
    echo(incoming);
    assert_eq!(pair.one.links().len(), 1);
    let new = Peer { id: Some(id(22)), address: address(2) };
    assert_eq!(within_timeout(ping(&pair.one, &new)).await.unwrap().id, id(22));
}

#[tokio::test(start_paused = true)]
async fn a_cut_ends_the_link_and_the_heal_brings_it_back() {
    let mut pair = echo_pair().await;
    pair.network.cut(address(2), address(1));
    wait_for_break(&mut pair.receiver).await;
    let error = within_timeout(ping(&pair.one, &PEER_TWO)).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    pair.network.heal();
    within_timeout(ping(&pair.one, &PEER_TWO)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn frames_survive_loss_delay_and_duplication() {
    let pair = echo_pair().await;
    pair.network.set_default(Link {
        delay: Duration::from_millis(1),
        jitter: Duration::from_millis(5),
        loss: 0.1,
        duplication: 0.1,
        ..Link::default()
    });
    let EchoPair { mut sender, mut receiver, .. } = pair;
    tokio::spawn(async move {
        for n in 0..500_u32 {
            sender.send(Bytes::from(n.to_be_bytes().repeat(100))).await.unwrap();
        }
        sender.finish();
    });
    for n in 0..500_u32 {
        let frame = timeout(Duration::from_secs(120), receiver.receive()).await.unwrap();
        assert_eq!(frame.unwrap().unwrap(), n.to_be_bytes().repeat(100));
    }
    let trace = pair.network.trace();
    assert!(trace.lost * 20 > trace.sent, "{trace:?}");
}

#[tokio::test(start_paused = true)]
async fn rate_limited_link_delivers_at_its_rate() {
    let pair = echo_pair().await;
    pair.network.set_default(Link { rate: NonZeroU32::new(100_000), ..Link::default() });
    let start = Instant::now();
    let EchoPair { mut sender, mut receiver, .. } = pair;
    tokio::spawn(async move {
        sender.send(Bytes::from(vec![7; 500_000])).await.unwrap();
        sender.finish();
    });
    let frame = timeout(Duration::from_secs(120), receiver.receive()).await.unwrap();
    assert_eq!(frame.unwrap().unwrap().len(), 500_000);
    let elapsed = start.elapsed();
    // Five seconds there and five back.
    assert!(elapsed > Duration::from_secs(10) && elapsed < Duration::from_secs(20), "{elapsed:?}");
    assert!(pair.network.trace().lost > 0, "nothing had to be lost");
}

#[tokio::test(start_paused = true)]
async fn stalled_send_times_out_but_slow_send_does_not() {
    let pair = echo_pair().await;
    pair.network.set_default(Link { rate: NonZeroU32::new(100_000), ..Link::default() });
    let EchoPair { mut sender, receiver, .. } = pair;
    let stall_timeout = Duration::from_secs(2);
    // The two 256 KiB windows absorb this frame, so the send makes slow but steady progress.
    let start = Instant::now();
    sender.send_moving(&mut vec![Bytes::from(vec![7; 300_000])], stall_timeout).await.unwrap();
    // The sender does not read the echo, so the windows fill up and the send stalls.
    let frame = Bytes::from(vec![7; 900_000]);
    let error = sender.send_moving(&mut vec![frame], stall_timeout).await.unwrap_err();
    assert!(error.to_string().contains("took nothing for 2s"), "{error}");
    assert!(start.elapsed() > Duration::from_secs(5), "{:?}", start.elapsed());
    let error = sender.send(Bytes::from_static(b"more")).await.unwrap_err();
    assert!(matches!(error, Error::Closed { .. }), "{error:?}");
    drop(receiver);
}

#[tokio::test(start_paused = true)]
async fn frames_survive_corruption_and_mtu_black_hole() {
    let pair = echo_pair().await;
    pair.network.set_default(Link { corruption: 0.1, size_max: 1_250, ..Link::default() });
    let EchoPair { mut sender, mut receiver, .. } = pair;
    tokio::spawn(async move {
        for n in 0..500_u32 {
            sender.send(Bytes::from(n.to_be_bytes().repeat(100))).await.unwrap();
        }
        sender.finish();
    });
    for n in 0..500_u32 {
        let frame = timeout(Duration::from_secs(120), receiver.receive()).await.unwrap();
        assert_eq!(frame.unwrap().unwrap(), n.to_be_bytes().repeat(100));
    }
    let trace = pair.network.trace();
    assert!(trace.corrupted * 20 > trace.sent, "{trace:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_send_ends_the_stream() {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (_two, mut incoming) = NodeSpec::default().start(&network, 2).await;
    let (mut sender, _receiver, _) =
        within_timeout(one.open(&PEER_TWO, purpose(Class::Append))).await.unwrap();
    let mut inbound = within_timeout(incoming.accept()).await.unwrap();
    // The peer does not read, so this send cannot complete.
    let large = sender.send(Bytes::from(vec![1; 10_000_000]));
    assert!(timeout(Duration::from_millis(100), large).await.is_err());
    let error = sender.send(Bytes::from_static(b"next")).await.unwrap_err();
    assert!(matches!(error, Error::Closed { .. }), "{error:?}");
    drop(sender);
    assert!(matches!(within_timeout(inbound.receiver.receive()).await, Err(Error::Closed { .. })));
}

#[tokio::test(start_paused = true)]
async fn unread_stream_does_not_block_others() {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (_two, mut incoming) = NodeSpec::default().start(&network, 2).await;
    let mut stuck = Vec::new();
    for _ in 0..8 {
        let (mut sender, _receiver, _) =
            within_timeout(one.open(&PEER_TWO, purpose(Class::Append))).await.unwrap();
        stuck.push(within_timeout(incoming.accept()).await.unwrap());
        tokio::spawn(async move { sender.send(Bytes::from(vec![1; 10_000_000])).await });
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    echo(incoming);
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
}

/// The round trip is so long that QUIC itself keeps a connection for far longer than the idle
/// timeout.
#[tokio::test(start_paused = true)]
async fn only_a_stall_that_outlasts_a_suspension_closes_connections() {
    let idle = Config::default().idle_timeout;
    for (stall, survives) in [(idle / 2, true), (idle * 2, true), (idle * 21, false)] {
        let EchoPair { network, one, two, mut sender, mut receiver } = echo_pair().await;
        network.set_default(Link { delay: Duration::from_millis(700), ..Link::default() });
        for _ in 0..10 {
            sender.send(Bytes::from_static(b"again")).await.unwrap();
            within_timeout(receiver.receive()).await.unwrap();
        }
        tokio::time::advance(stall).await;
        tokio::task::yield_now().await;
        let inbound = two.0.0.inbound.count();
        assert_eq!(
            (one.links().len(), inbound),
            if survives { (1, 1) } else { (0, 0) },
            "{stall:?}"
        );
        network.set_default(Link::default());
        within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
    }
}
