//! Tests of establishing links, and of the reasons both sides report for a refusal.

use std::sync::Arc;

use futures_util::future::join_all;

use super::super::notice::Kind;
use super::*;

/// Dials node 2 from node 1 and returns the refusal reason.
async fn refusal(one: NodeSpec, two: NodeSpec, dialled: Peer, warning: Kind) -> String {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = one.start(&network, 1).await;
    let (two, mut incoming) = two.start(&network, 2).await;
    let error = within_timeout(ping(&one, &dialled)).await.unwrap_err();
    let Error::Refused { reason, .. } = error else { panic!("{error:?}") };
    assert!(one.0.0.warnings.has_warned(address(2), Kind::Dial), "the dialler says nothing");
    // The close may still be in flight to node 2.
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(two.0.0.warnings.has_warned(address(1), warning), "the dialled says nothing");
    assert!(timeout(Duration::from_secs(1), incoming.accept()).await.is_err());
    reason
}

#[tokio::test(start_paused = true)]
async fn a_stream_carries_frames_both_ways_and_knows_both_ends() {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (two, mut incoming) = NodeSpec::default().start(&network, 2).await;
    let (mut sender, mut receiver, remote) =
        within_timeout(one.open(&PEER_TWO, purpose(Class::Append))).await.unwrap();
    assert_eq!(remote, Remote { id: id(2), name: "n2".into(), address: two.advertised() });

    let mut frames: Vec<_> = (0..100_usize).map(|n| Bytes::from(vec![7; n * 40])).collect();
    let sent = frames.clone();
    sender.send_all(&mut frames).await.unwrap();
    sender.finish();
    let mut inbound = within_timeout(incoming.accept()).await.unwrap();
    assert_eq!((inbound.remote.id, inbound.remote.address), (id(1), one.advertised()));
    assert_eq!((inbound.purpose, inbound.is_calls), (purpose(Class::Append), false));
    for frame in sent {
        assert_eq!(within_timeout(inbound.receiver.receive()).await.unwrap(), Some(frame));
    }
    assert_eq!(within_timeout(inbound.receiver.receive()).await.unwrap(), None);
    inbound.sender.send(Bytes::from_static(b"seen")).await.unwrap();
    assert_eq!(within_timeout(receiver.receive()).await.unwrap().as_deref(), Some(&b"seen"[..]));
    drop(inbound);
    assert!(matches!(within_timeout(receiver.receive()).await, Err(Error::Closed { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_seed_is_dialled_without_its_id() {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (_two, incoming) = NodeSpec::default().start(&network, 2).await;
    echo(incoming);
    let seed = Peer { id: None, address: address(2) };
    assert_eq!(within_timeout(ping(&one, &seed)).await.unwrap().id, id(2));
    assert_eq!(within_timeout(ping(&one, &PEER_TWO)).await.unwrap().id, id(2));
    assert_eq!(one.links().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn another_secret_is_refused_by_both() {
    let other = NodeSpec { secret: 9, ..NodeSpec::default() };
    let reason = refusal(NodeSpec::default(), other, PEER_TWO, Kind::Handshake).await;
    assert!(reason.contains("another secret"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn one_sided_trust_is_refused_by_both() {
    let spy = NodeSpec { secret: 9, previous: Some(1), ..NodeSpec::default() };
    let reason = refusal(spy, NodeSpec::default(), PEER_TWO, Kind::Handshake).await;
    assert!(reason.contains("another secret"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn another_cluster_is_refused_by_both() {
    let other = NodeSpec { cluster: "chess", ..NodeSpec::default() };
    let reason = refusal(NodeSpec::default(), other, PEER_TWO, Kind::Handshake).await;
    assert!(reason.contains("'chess', not 'game'. To join it, put /chess "), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn another_setting_is_refused_by_both_with_both_values() {
    let settings = vec![("session_timeout".into(), "5s".into())];
    let other = NodeSpec { settings, ..NodeSpec::default() };
    let reason = refusal(NodeSpec::default(), other, PEER_TWO, Kind::Hello).await;
    let words = ["session_timeout", "'2s'", "'5s'"];
    assert!(words.iter().all(|word| reason.contains(word)), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn dial_for_previous_node_does_not_block_new_node_at_same_address() {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (_two, incoming) = NodeSpec::default().start(&network, 2).await;
    echo(incoming);
    let gone = Peer { id: Some(id(77)), address: address(2) };
    // The dial for the departed node is in progress when the other dials start.
    let pings = join_all([gone, PEER_TWO, Peer { id: None, ..PEER_TWO }, gone].map(|peer| {
        let one = one.clone();
        async move { ping(&one, &peer).await }
    }));
    let results = within_timeout(pings).await;
    let ids: Vec<_> =
        results.iter().map(|result| result.as_ref().ok().map(|remote| remote.id)).collect();
    assert_eq!(ids, [None, Some(id(2)), Some(id(2)), None]);
    assert!(matches!(results.first(), Some(Err(Error::Refused { .. }))), "{results:?}");
    // Dialling a different id at the same address leaves the existing link intact.
    let (refused, answered) =
        within_timeout(async { tokio::join!(ping(&one, &gone), ping(&one, &PEER_TWO)) }).await;
    assert!(matches!(refused, Err(Error::Refused { .. })), "{refused:?}");
    assert_eq!(answered.unwrap().id, id(2));
    assert_eq!(one.links().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn previous_secret_allows_rotation() {
    let network = MemoryNetwork::new(1);
    let before = NodeSpec { secret: 1, previous: Some(9), ..NodeSpec::default() };
    let after = NodeSpec { secret: 9, previous: Some(1), ..NodeSpec::default() };
    let (one, incoming_one) = before.start(&network, 1).await;
    let (two, incoming_two) = after.start(&network, 2).await;
    echo(incoming_one);
    echo(incoming_two);
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
    within_timeout(ping(&two, &peer(1))).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn certificate_files_are_accepted_only_for_this_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let names = ["game.quorate.internal", "www.example.com"];
    let [valid, foreign] =
        fixtures::write(folder.path(), &names, fixtures::EXPIRY).try_into().unwrap();
    let spec = |credentials: &Credentials| NodeSpec {
        credentials: Some(credentials.clone()),
        ..NodeSpec::default()
    };
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = spec(&valid).start(&network, 1).await;
    let (two, incoming) = spec(&valid).start(&network, 2).await;
    echo(incoming);
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
    drop((one, two));
    // A certificate from the same authority but for another name is refused on either side.
    let reason = refusal(spec(&foreign), spec(&valid), PEER_TWO, Kind::Handshake).await;
    assert!(reason.contains("www.example.com"), "{reason}");
    let reason = refusal(spec(&valid), spec(&foreign), PEER_TWO, Kind::Handshake).await;
    assert!(reason.contains("www.example.com"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn concurrent_opens_share_one_connection() {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (two, mut incoming) = NodeSpec::default().start(&network, 2).await;
    let seed = Peer { id: None, ..PEER_TWO };
    let opens = (0..60).map(|_| one.open(&seed, purpose(Class::Gossip)));
    let streams = within_timeout(join_all(opens)).await;
    assert!(streams.iter().all(Result::is_ok), "{streams:?}");
    for _ in 0..60 {
        within_timeout(incoming.accept()).await.unwrap();
    }
    assert_eq!(two.0.0.port.endpoint.open_connections(), 1);
}

#[tokio::test(start_paused = true)]
async fn failed_dial_fails_all_waiters_together() {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let before = tokio::time::Instant::now();
    let opens = (0..20).map(|_| one.open(&PEER_TWO, purpose(Class::Gossip)));
    for result in within_timeout(join_all(opens)).await {
        assert!(matches!(result, Err(Error::Unreachable { .. })), "{result:?}");
    }
    assert!(before.elapsed() <= Config::default().handshake_timeout + Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_dial_itself() {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let seed = Peer { id: None, address: address(1) };
    assert!(matches!(within_timeout(ping(&one, &seed)).await, Err(Error::Unreachable { .. })));
}

#[tokio::test(start_paused = true)]
async fn send_queues_carry_what_they_can_and_never_wait() {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let queues = one.send_queues(purpose(Class::Gossip));
    let message = |n: u32| Bytes::copy_from_slice(&n.to_be_bytes());
    let queued = (0..200).filter(|n| queues.push(address(2), message(*n))).count();
    assert_eq!(queued, 64);
    tokio::time::sleep(TIMEOUT).await;
    // Once the peer is up, new messages arrive in order.
    let (two, mut incoming) = NodeSpec::default().start(&network, 2).await;
    assert!(queues.push(address(2), message(1)) && queues.push(address(2), message(2)));
    let mut inbound = within_timeout(incoming.accept()).await.unwrap();
    for n in [1, 2] {
        assert_eq!(within_timeout(inbound.receiver.receive()).await.unwrap(), Some(message(n)));
    }
    // The queue reconnects after the peer restarts.
    drop((two, inbound, incoming));
    tokio::time::sleep(Duration::from_millis(100)).await;
    let (_two, mut incoming) = NodeSpec::default().start_as(&network, 2, 22).await;
    queues.push(address(2), message(3));
    let mut inbound = within_timeout(incoming.accept()).await.unwrap();
    assert_eq!(within_timeout(inbound.receiver.receive()).await.unwrap(), Some(message(3)));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_dials_again_and_again_keeps_its_newest_connections() {
    let network = MemoryNetwork::new(1);
    let (two, incoming) = NodeSpec::default().start(&network, 2).await;
    echo(incoming);
    let mut instances = Vec::new();
    for n in 3..8 {
        // Connect repeatedly with the same id, like a misbehaving peer.
        let (one, _incoming) = NodeSpec::default().start_as(&network, n, 1).await;
        within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
        instances.push(one);
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    let up: Vec<_> = instances.iter().map(|one| one.links().len()).collect();
    assert_eq!(up, [0, 0, 0, 1, 1]);
    drop(two);
}

#[tokio::test(start_paused = true)]
async fn nodes_above_limit_are_refused() {
    let network = MemoryNetwork::new(1);
    let config = Config { nodes_max: 1, ..Config::default() };
    let (_two, incoming) = NodeSpec { config, ..NodeSpec::default() }.start(&network, 2).await;
    echo(incoming);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (three, _incoming) = NodeSpec::default().start(&network, 3).await;
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
    let error = within_timeout(ping(&three, &PEER_TWO)).await.unwrap_err().to_string();
    assert!(error.contains("the limit is 1"), "{error}");
    drop(one);
    tokio::time::sleep(Duration::from_millis(100)).await;
    within_timeout(ping(&three, &PEER_TWO)).await.unwrap();
}

#[tokio::test]
async fn it_works_over_loopback() {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let (one, _incoming) =
        NodeSpec::default().start_on(Socket::bind(any).unwrap(), 1).await.unwrap();
    let (two, incoming) =
        NodeSpec::default().start_on(Socket::bind(any).unwrap(), 2).await.unwrap();
    echo(incoming);
    let peer = Peer { id: Some(id(2)), address: two.advertised() };
    within_timeout(ping(&one, &peer)).await.unwrap();
    let request = Bytes::from(vec![5; 3_000_000]);
    let calls = (0..20).map(|_| one.call(&peer, purpose(Class::Forward), request.clone(), TIMEOUT));
    for answer in join_all(calls).await {
        assert_eq!(answer.unwrap().len(), request.len());
    }
    within_timeout(one.close("done")).await;

    let error = Socket::bind(two.local_address()).unwrap_err().to_string();
    assert!(error.contains(&two.local_address().to_string()), "{error}");
    let wildcard = SocketAddr::from(([0, 0, 0, 0], 0));
    let result = NodeSpec::default().start_on(Socket::bind(wildcard).unwrap(), 3).await;
    assert!(matches!(result, Err(Error::Fatal { .. })));
    drop(Arc::clone(&two.0));
}
