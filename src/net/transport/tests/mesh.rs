//! Tests of links outside the mesh: their cost, their end, and changes of role.

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;

/// Starts two nodes that echo. The first is outside the mesh.
async fn pair(network: &MemoryNetwork) -> [Transport; 2] {
    let nodes =
        [NodeSpec::default().start(network, 1).await, NodeSpec::default().start(network, 2).await];
    nodes[0].0.set_in_mesh(false);
    nodes.map(|(node, incoming)| {
        echo(incoming);
        node
    })
}

async fn call(node: &Transport, peer: &Peer) -> Result<Bytes, Error> {
    node.call(peer, purpose(Class::Control), Bytes::from_static(b"call"), TIMEOUT * 6).await
}

#[tokio::test(start_paused = true)]
async fn a_link_on_demand_adds_one_acknowledgement_to_a_ping() {
    let network = MemoryNetwork::new(1);
    let [one, _two] = pair(&network).await;
    let _stream = one.open(&PEER_TWO, purpose(Class::Publish)).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let before = network.trace().sent;
    sleep(Duration::from_secs(60)).await;
    let idle = network.trace().sent - before;
    assert!(idle <= 24, "{idle} packets are more than QUIC's keep-alives");
    for _ in 0..100 {
        call(&one, &PEER_TWO).await.unwrap();
        sleep(Duration::from_millis(500)).await;
    }
    let busy = network.trace().sent - before - idle;
    assert!(busy <= 310, "{busy} packets");
}

#[tokio::test(start_paused = true)]
async fn unused_links_close_without_failing_a_call() {
    let network = MemoryNetwork::new(1);
    let [one, two] = pair(&network).await;
    let queues = two.send_queues(purpose(Class::Gossip));
    queues.push(address(1), Bytes::from_static(b"gossip"));
    // Each call comes at the very instant of an idle check.
    for checks in 1..=6 {
        for (node, to) in [(&one, 2), (&two, 1)] {
            for _ in 0..checks {
                quorate_base::time::beat::next(Duration::from_secs(4)).await;
            }
            call(node, &peer(to)).await.unwrap();
        }
    }
    sleep(TIMEOUT * 2).await;
    assert_eq!([&one, &two].map(|node| node.0.0.port.endpoint.open_connections()), [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_call_keeps_its_link() {
    let network = MemoryNetwork::new(1);
    let [one, _two] = pair(&network).await;
    let (_three, mut incoming) = NodeSpec::default().start(&network, 3).await;
    tokio::spawn(async move {
        let slow = |_, request| async {
            sleep(TIMEOUT * 4).await;
            Some(request)
        };
        serve_calls(incoming.accept().await.unwrap(), 1, slow).await
    });
    call(&one, &peer(3)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn roles_change_on_live_connections_despite_loss() {
    let network = MemoryNetwork::new(1);
    let [one, two] = pair(&network).await;
    let (mut sender, mut receiver, _) = one.open(&PEER_TWO, purpose(Class::Follow)).await.unwrap();
    let _back = two.open(&peer(1), purpose(Class::Follow)).await.unwrap();
    network.set_default(Link { loss: 0.1, ..Link::default() });
    for is_in_mesh in [false, true, false, true] {
        one.set_in_mesh(is_in_mesh);
        sleep(TIMEOUT).await;
        let counts = [one.linked().borrow().len(), two.linked().borrow().len()];
        assert_eq!(counts, [usize::from(is_in_mesh); 2]);
        assert_eq!(two.round_trips().len(), usize::from(is_in_mesh));
        assert_eq!(two.is_outside_mesh(id(1)), !is_in_mesh);
        sender.send(Bytes::from_static(b"still there")).await.unwrap();
        within_timeout(receiver.receive()).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_fails_both_ends_and_the_first_dial_after_it_works() {
    let network = MemoryNetwork::new(1);
    let [one, _two] = pair(&network).await;
    let (_three, mut incoming) = NodeSpec::default().start(&network, 3).await;
    let three = peer(3);
    let (mut sender, mut receiver, _) = one.open(&three, purpose(Class::Follow)).await.unwrap();
    let mut inbound = within_timeout(incoming.accept()).await.unwrap();
    echo(incoming);
    sleep(Duration::from_secs(1)).await;
    network.isolate(address(1));
    sender.send(Bytes::from_static(b"lost")).await.unwrap();
    timeout(Duration::from_secs(3), receiver.receive()).await.unwrap().unwrap_err();
    // The idle end notices when QUIC's keep-alive gets no answer.
    timeout(Duration::from_secs(12), inbound.receiver.receive()).await.unwrap().unwrap_err();
    network.heal();
    timeout(Duration::from_millis(200), ping(&one, &three)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_crowd_from_one_address_gets_in_and_does_not_lock_out_a_known_peer() {
    let network = MemoryNetwork::new(1);
    network.set_default(Link { delay: Duration::from_millis(5), ..Link::default() });
    let [one, two] = pair(&network).await;
    one.set_in_mesh(true);
    ping(&two, &peer(1)).await.unwrap();
    let mut crowd = Vec::new();
    for number in 0..if quorate_base::tier::is_quick() { 80 } else { 1_100 } {
        let socket = network.socket(SocketAddr::new(address(1).ip(), 8_000 + number));
        let started =
            NodeSpec::default().start_on(Socket::Simulated(socket), 100 + u64::from(number));
        let (node, _incoming) = started.await.unwrap();
        node.set_in_mesh(false);
        crowd.push(node);
    }
    let deadline = Instant::now() + Duration::from_secs(3);
    let enter = async |node: &Transport| {
        while let Err(error) = call(node, &PEER_TWO).await {
            assert!(
                error.to_string().contains("too many handshakes") && Instant::now() < deadline,
                "{error}"
            );
        }
    };
    let known = async {
        sleep(Duration::from_millis(2)).await;
        ping(&one, &PEER_TWO).await.unwrap();
    };
    tokio::join!(join_all(crowd.iter().map(enter)), known);
    assert_eq!(two.0.0.inbound.count(), crowd.len() + 1);
    assert_eq!(two.linked().borrow().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_datagram_reaches_a_caller_without_a_dial_back() {
    let [one, two] = pair(&MemoryNetwork::new(1)).await;
    ping(&one, &PEER_TWO).await.unwrap();
    two.datagram(&peer(1), Class::Publish, BytesMut::from("news")).unwrap();
    let mut received = Vec::new();
    within_timeout(one.datagrams().receive(&mut received, 1)).await;
    assert_eq!((received[0].remote.id, &received[0].body[..]), (id(2), &b"news"[..]));
    assert!(two.links().is_empty());
}
