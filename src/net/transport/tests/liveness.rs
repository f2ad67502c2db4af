//! Tests of a fully connected fleet: idle traffic and failure detection time.

use tokio::time::{Instant, sleep};

use super::*;

const NODES: u8 = 12;

/// Starts nodes 1 to [`NODES`], links every pair and lets them idle.
async fn fleet(network: &MemoryNetwork) -> Vec<Transport> {
    let mut nodes = Vec::new();
    for number in 1..=NODES {
        let (node, incoming) = NodeSpec::default().start(network, number).await;
        echo(incoming);
        nodes.push(node);
    }
    // The connection id in quinn's Retry packet has 24 random bits. If it equals an id in use, the
    // dial gets no answer. This many dials meet that now and then, so one may be repeated.
    let mut has_redialled = false;
    for (number, node) in (1..).zip(&nodes) {
        for other in (1..=NODES).filter(|other| *other != number) {
            while let Err(error) = within_timeout(ping(node, &peer(other))).await {
                assert!(!has_redialled && matches!(error, Error::Unreachable { .. }), "{error}");
                has_redialled = true;
            }
        }
    }
    sleep(Duration::from_millis(3_210)).await;
    nodes
}

/// Waits until none of `nodes` is connected to any of `gone`, and returns the elapsed time.
async fn wait_for_disconnect(nodes: &[Transport], gone: &[u8]) -> Duration {
    let start = Instant::now();
    let is_gone = |remote: &Remote| gone.iter().any(|number| id((*number).into()) == remote.id);
    let is_connected = |node: &Transport| {
        node.links().iter().any(|link| is_gone(&link.remote))
            || node.callers().iter().any(|(remote, _)| is_gone(remote))
    };
    while nodes.iter().any(is_connected) {
        assert!(start.elapsed() < TIMEOUT * 2, "the silence is not noticed");
        sleep(Duration::from_millis(10)).await;
    }
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn idle_links_stay_up_with_few_packets() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network).await;
    let before = network.trace().sent;
    sleep(Duration::from_secs(60)).await;
    let rate = (network.trace().sent - before) / 60 / u64::from(NODES);
    assert!(rate <= 20, "{rate} packets a second");
    for node in &nodes {
        assert_eq!(node.linked().borrow().len(), usize::from(NODES) - 1);
        assert_eq!(node.datagram_report(), DatagramReport::default(), "probes are no mail");
    }
}

#[tokio::test(start_paused = true)]
async fn all_notice_a_death_although_only_two_probe_that_node() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network).await;
    network.remove(address(NODES));
    let survivors = &nodes[..usize::from(NODES) - 1];
    let elapsed = wait_for_disconnect(survivors, &[NODES]).await;
    assert!(elapsed <= Duration::from_millis(2_100), "{elapsed:?}");
    assert!(survivors.iter().all(|node| node.links().len() == survivors.len() - 1));
}

#[tokio::test(start_paused = true)]
async fn death_is_detected_even_if_its_monitors_die_too() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network).await;
    let gone: Vec<u8> = (5..=NODES).collect();
    gone.iter().for_each(|number| network.remove(address(*number)));
    let elapsed = wait_for_disconnect(&nodes[..4], &gone).await;
    assert!(elapsed <= Duration::from_millis(2_600), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn alarm_does_not_close_healthy_links() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network).await;
    network.cut(address(1), address(2));
    wait_for_disconnect(&nodes[..1], &[2]).await;
    network.heal();
    network.isolate(address(7));
    sleep(Duration::from_millis(1_100)).await;
    network.heal();
    sleep(TIMEOUT).await;
    assert!(nodes[2..].iter().all(|node| node.linked().borrow().len() == usize::from(NODES) - 1));
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_starts_just_before_a_dial_fails_causes_no_storm_of_packets() {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let starting = async {
        sleep(Duration::from_millis(2_900)).await;
        NodeSpec::default().start(&network, 2).await
    };
    let (dialled, _two) = tokio::join!(ping(&one, &PEER_TWO), starting);
    assert!(matches!(dialled, Err(Error::Unreachable { .. })), "{dialled:?}");
    sleep(TIMEOUT).await;
    assert!(network.trace().sent < 50, "{:?}", network.trace());
}

#[tokio::test(start_paused = true)]
async fn a_cut_between_two_idle_nodes_shows_when_the_link_is_used_or_probed() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network).await;
    for (from, to) in [(1, 6), (6, 1), (2, 8), (8, 2)] {
        network.cut(address(from), address(to));
    }
    let start = Instant::now();
    within_timeout(ping(&nodes[0], &peer(6))).await.unwrap_err();
    assert!(start.elapsed() <= Duration::from_millis(1_700), "{:?}", start.elapsed());
    assert!(wait_for_disconnect(&nodes[1..2], &[8]).await <= Duration::from_secs(5));
}

/// Returns the number of bytes that each link of `nodes` has sent.
fn sent_bytes(nodes: &[Transport]) -> Vec<u64> {
    nodes.iter().flat_map(Transport::links).map(|link| link.sent_bytes).collect()
}

#[tokio::test(start_paused = true)]
async fn connections_outlast_a_cut_of_the_whole_fleet() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network).await;
    let before = sent_bytes(&nodes);
    let all = Vec::from_iter(1..=NODES);
    all.iter().for_each(|number| network.isolate(address(*number)));
    wait_for_disconnect(&nodes, &all).await;
    sleep(Duration::from_secs(15)).await;
    network.heal();
    // Nothing dials here, so only the old connections can come back.
    for node in &nodes {
        let mut linked = node.linked();
        within_timeout(linked.wait_for(|linked| linked.len() == all.len() - 1)).await.unwrap();
    }
    assert!(sent_bytes(&nodes).iter().zip(before).all(|(after, before)| *after > before));
    within_timeout(ping(&nodes[0], &PEER_TWO)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn both_ends_notice_a_cut_in_one_direction() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network).await;
    network.cut(address(1), address(2));
    wait_for_disconnect(&nodes[1..2], &[1]).await;
    sleep(Duration::from_secs(3)).await;
    assert!(nodes[0].links().iter().all(|link| link.remote.id != id(2)));
}

#[tokio::test(start_paused = true)]
async fn a_pair_shares_its_probes_and_still_notices_each_failure() {
    for (step, (from, to)) in (0..10).flat_map(|step| [(step, (1, 2)), (step, (2, 1))]) {
        let network = MemoryNetwork::new(1);
        let mut nodes = Vec::new();
        for number in [1, 2] {
            let (node, incoming) = NodeSpec::default().start(&network, number).await;
            echo(incoming);
            nodes.push(node);
        }
        within_timeout(ping(&nodes[0], &peer(2))).await.unwrap();
        within_timeout(ping(&nodes[1], &peer(1))).await.unwrap();
        sleep(Duration::from_secs(3)).await;
        let before = network.trace().sent;
        sleep(Duration::from_secs(20)).await;
        let sent = network.trace().sent - before;
        assert!(sent <= 140, "{sent} packets, where two probes a second from each end take 160");
        sleep(Duration::from_millis(410) * step).await;
        network.cut(address(from), address(to));
        let deaf = usize::from(to) - 1;
        let elapsed = wait_for_disconnect(&nodes[deaf..=deaf], &[from]).await;
        assert!(elapsed <= Duration::from_millis(2_100), "{elapsed:?}");
        sleep(Duration::from_secs(3)).await;
        assert!(nodes.iter().all(|node| node.links().is_empty()), "{step}: {from} to {to}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_handshake_that_ends_late_is_used() {
    let network = MemoryNetwork::new(1);
    network.set_default(Link { delay: Duration::from_millis(500), ..Link::default() });
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let _two = NodeSpec::default().start(&network, 2).await;
    assert!(matches!(
        one.reach(address(2)).await.map_err(Error::from),
        Err(Error::Unreachable { .. })
    ));
    sleep(Duration::from_secs(5)).await;
    assert_eq!(one.links().len(), 1);
}
