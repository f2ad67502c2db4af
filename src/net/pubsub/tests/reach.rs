//! Checks that a peer that does not answer is never mistaken for one without subscribers.

use super::*;

async fn reach(node: &PubSub, channel: &str) -> Reach {
    let payload = Bytes::from_static(b"x");
    let reach = node.publish_reaching(Kind::Channel, channel.as_bytes(), payload).unwrap();
    timeout(TIMEOUT, reach).await.unwrap()
}

async fn count_listeners(node: &PubSub, channels: [&'static str; 2]) -> Vec<Reach> {
    let channels = channels.map(|name| Bytes::from_static(name.as_bytes())).to_vec();
    timeout(TIMEOUT, node.listeners(Kind::Channel, channels)).await.unwrap()
}

const fn complete(count: u64) -> Reach {
    Reach { count, is_whole: true }
}

#[tokio::test(start_paused = true)]
async fn subscriber_count_is_complete_even_when_zero() {
    let network = MemoryNetwork::new(3);
    let nodes = nodes(&network, 3).await;
    let near = nodes[0].subscriber();
    let far = nodes[2].subscriber();
    listen(&near, Kind::Channel, "both");
    listen(&far, Kind::Channel, "both");
    listen(&far, Kind::Channel, "far");
    assert_eq!(reach(&nodes[0], "both").await, complete(2));
    assert_eq!(reach(&nodes[0], "far").await, complete(1));
    assert_eq!(count_listeners(&nodes[0], ["far", "none"]).await, [complete(1), complete(0)]);
    assert!(nodes[0].is_heard_here(Kind::Channel, b"both"));
    assert!(!nodes[0].is_heard_here(Kind::Channel, b"far"));
    // Publish until the peers have pruned the channel.
    for _ in 0..30 {
        assert!(reach(&nodes[0], "none").await.is_nobody());
    }
    let withheld: u64 =
        nodes[0].peer_stream_report().iter().map(|peer_stream| peer_stream.withheld).sum();
    assert!(withheld > 0, "pruned, and known to be nobody all the same");
    let alone = PubSub::local(Config::default());
    assert!(reach(&alone, "none").await.is_nobody());
}

#[tokio::test(start_paused = true)]
async fn silent_peer_makes_the_count_incomplete_until_unlinked() {
    let network = MemoryNetwork::new(3);
    let nodes = nodes(&network, 3).await;
    network.isolate(address(3));
    let incomplete = Reach { count: 0, is_whole: false };
    // The peer first times out, then counts as silent, and finally loses its link.
    for _ in 0..3 {
        assert_eq!(reach(&nodes[0], "none").await, incomplete);
        assert_eq!(count_listeners(&nodes[0], ["a", "b"]).await, [incomplete, incomplete]);
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    nodes[0].unlink(id(3));
    assert!(reach(&nodes[0], "none").await.is_nobody());
    assert_eq!(count_listeners(&nodes[0], ["a", "b"]).await, [complete(0), complete(0)]);
}

#[tokio::test(start_paused = true)]
async fn unlinking_a_peer_mid_query_makes_the_count_incomplete() {
    let network = MemoryNetwork::new(3);
    let nodes = nodes(&network, 2).await;
    network.isolate(address(2));
    let payload = Bytes::from_static(b"x");
    let reach = nodes[0].publish_reaching(Kind::Channel, b"none", payload).unwrap();
    nodes[0].unlink(id(2));
    assert_eq!(timeout(TIMEOUT, reach).await.unwrap(), Reach { count: 0, is_whole: false });
}

/// Returns how many messages node `to` has received from node `from`.
fn received(nodes: &[PubSub], from: u8, to: u8) -> u64 {
    let state = nodes[usize::from(to) - 1].hub().state();
    state.arrivals.get(id(from)).map_or(0, |arrival| arrival.received)
}

#[tokio::test(start_paused = true)]
async fn the_reply_to_a_call_reaches_only_the_node_that_asked() {
    let network = MemoryNetwork::new(3);
    let nodes = nodes(&network, 4).await;
    let caller = nodes[0].subscriber();
    let room = nodes[1].subscriber();
    listen(&caller, Kind::Channel, "reply");
    listen(&room, Kind::Channel, "room");
    let call = nodes[0].publish_call(b"room", "call".into(), "reply".into()).unwrap();
    assert_eq!(call.await, (complete(1), Some(id(2))));
    assert_eq!(reach(&nodes[1], "reply").await, complete(1));
    assert_eq!(try_next(&caller).unwrap().channel, "reply");
    assert_eq!([1, 3, 4].map(|to| received(&nodes, 2, to)), [1, 0, 0]);
    // Later messages go to all nodes, whether or not the publisher took part in the call.
    for from in [1, 2] {
        assert_eq!(reach(&nodes[from], "reply").await, complete(1));
    }
    assert_eq!([received(&nodes, 2, 4), received(&nodes, 3, 4)], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn only_the_first_count_waits_for_a_far_node_without_subscribers() {
    let network = MemoryNetwork::new(3);
    let delay = Duration::from_millis(50);
    let far = crate::transport::Link { delay, ..Default::default() };
    for near in [1, 2] {
        network.set_link(address(near), address(3), far);
        network.set_link(address(3), address(near), far);
    }
    let nodes = nodes(&network, 3).await;
    for _ in 0..3 {
        assert!(reach(&nodes[0], "news").await.is_nobody());
    }
    assert_eq!([received(&nodes, 1, 2), received(&nodes, 1, 3)], [3, 1]);
    let late = nodes[2].subscriber();
    late.subscribe(Kind::Channel, b"news").unwrap().in_effect().await;
    assert_eq!(reach(&nodes[0], "news").await, complete(1));
}

#[tokio::test(start_paused = true)]
async fn a_query_for_one_peer_involves_no_other() {
    let network = MemoryNetwork::new(3);
    let nodes = nodes(&network, 3).await;
    let room = nodes[1].subscriber();
    listen(&room, Kind::Channel, "room");
    network.isolate(address(3));
    let at = |peer| nodes[0].listeners_at(id(peer), vec!["room".into()]);
    assert_eq!(at(2).await, [complete(1)]);
    assert_eq!(nodes[0].unresponsive_peer(), None);
    assert_eq!(at(3).await, [Reach { count: 0, is_whole: false }]);
    assert_eq!(nodes[0].unresponsive_peer(), Some(id(3)));
    nodes[0].unlink(id(3));
    assert_eq!(at(3).await, [complete(0)]);
}
