//! Tests of each call on light nodes.

use tokio::time::sleep;

use super::*;

/// Applies an entry that publishes `0 <index>` to the channel `c`.
pub(super) fn apply((node, log): &(PubSub, Arc<MockPositions>), index: u64) {
    let payload = format!("0 {index}").into();
    let draft = Draft { kind: Kind::Channel, channel: "c".into(), payload };
    node.announce_logged(draft, LogPlace { index, ..LogPlace::default() }, false).unwrap();
    log.applied.send_replace(index);
}

/// Starts replicas 1 and 2. Light nodes 3 and 5 use the first, and 4 uses the second.
async fn fleet() -> Fleet {
    Fleet::start(1, &[1, 2, 1, 2, 1], Config::default()).await
}

#[tokio::test(start_paused = true)]
async fn messages_are_counted_and_reach_only_the_light_nodes_that_want_them() {
    let fleet = fleet().await;
    let mut subscribers = Vec::new();
    for number in [1, 3, 4, 4] {
        subscribers.push(fleet.subscribe(number, Kind::Channel, "news").await);
        subscribers.push(fleet.subscribe(number, Kind::Pattern, "ne*").await);
        subscribers.push(fleet.subscribe(number, Kind::Sharded, "news").await);
    }
    for (node, _) in fleet.nodes.values() {
        assert_eq!(count(node, Kind::Channel, "news").await, 8);
        assert_eq!(count(node, Kind::Sharded, "news").await, 4);
        for subscriber in &subscribers {
            assert_eq!(next_payload(subscriber).await, "x");
        }
        assert_eq!(reach(node, "news").await, Reach { count: 4, is_whole: true });
        assert_eq!(node.channels(Kind::Sharded, None).await, ["news"]);
        assert_eq!(node.pattern_count().await, 1);
    }
    assert!(subscribers.iter().all(|it| it.try_receive() == Ok(None)));
    assert_eq!(report(fleet.node(5), 1).received, 0);
    subscribers.truncate(6);
    assert_eq!(count(fleet.node(4), Kind::Channel, "news").await, 4);
    assert_eq!(count(fleet.node(5), Kind::Channel, "news").await, 4);
}

#[tokio::test(start_paused = true)]
async fn a_subscription_of_a_light_node_grafts_a_pruned_channel() {
    let fleet = fleet().await;
    for _ in 0..10 {
        count(fleet.node(3), Kind::Channel, "c").await;
    }
    assert_eq!(report(fleet.node(1), 2).prunes_held, 1);
    let slow = crate::transport::Link { delay: Duration::from_millis(50), ..Default::default() };
    fleet.network.set_link(address(2), address(1), slow);
    let subscriber = fleet.subscribe(4, Kind::Pattern, "c*").await;
    publish(fleet.node(3), "c", "first");
    assert_eq!(next_payload(&subscriber).await, "first");
}

#[tokio::test(start_paused = true)]
async fn unreliable_messages_pass_both_gateways() {
    let fleet = fleet().await;
    let mut subscribers = Vec::new();
    for number in 1..=5 {
        subscribers.push(fleet.subscribe(number, Kind::Channel, "c").await);
    }
    for number in 1..=5 {
        let payload = Bytes::from(vec![number; UNRELIABLE_MAX - 1]);
        fleet.node(number).publish_unreliable(Kind::Channel, b"c", payload.clone()).unwrap();
        for subscriber in &subscribers {
            assert_eq!(next_payload(subscriber).await, payload);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_outlives_a_change_of_gateway_but_not_its_responder() {
    let mut fleet = fleet().await;
    let ask = |node: &PubSub| {
        let node = node.clone();
        tokio::spawn(async move { node.request(b"r", "?".into(), TIMEOUT).await })
    };
    assert_eq!(ask(fleet.node(3)).await.unwrap(), Err(RequestError::NoResponders));
    let responder = fleet.node(4).respond(b"r").unwrap();
    for (number, gateways) in [(2, [2, 1]), (3, [1, 2]), (3, [3, 4]), (3, [1, 2])] {
        let reply = ask(fleet.node(number));
        let request = timeout(TIMEOUT, responder.next()).await.unwrap().unwrap();
        fleet.gateways.extend([3, 4].into_iter().zip(gateways));
        fleet.settle().await;
        sleep(Duration::from_secs(3)).await;
        request.reply("!".into()).unwrap();
        assert_eq!(reply.await.unwrap().unwrap(), "!");
    }
    let reply = ask(fleet.node(5));
    let _request = responder.next().await;
    fleet.node(2).died(id(4));
    assert_eq!(reply.await.unwrap(), Err(RequestError::Gone { node: id(4) }));
}

#[tokio::test(start_paused = true)]
async fn the_reply_to_a_call_follows_its_caller() {
    let mut fleet = fleet().await;
    let room = fleet.subscribe(4, Kind::Channel, "$room").await;
    let caller = fleet.subscribe(3, Kind::Channel, "ipc:1").await;
    for gateway in [1, 2, 1, 3, 2] {
        let call = fleet.node(3).publish_call(b"$room", "?".into(), "ipc:1".into()).unwrap();
        assert_eq!(call.await.1, Some(id(2)), "the receiver's gateway");
        next_message(&room).await;
        fleet.gateways.insert(3, gateway);
        fleet.settle().await;
        publish(fleet.node(4), "ipc:1", "reply");
        assert_eq!(next_payload(&caller).await, "reply");
    }
    drop(room);
    fleet.node(4).hub().sync().await;
    assert!(fleet.node(3).listeners_at(id(2), vec!["$room".into()]).await[0].is_nobody());
}

#[tokio::test(start_paused = true)]
async fn a_direct_message_stays_behind_the_logged_one_of_its_publisher() {
    let fleet = fleet().await;
    let own = fleet.subscribe(3, Kind::Channel, "c").await;
    let other = fleet.subscribe(4, Kind::Channel, "c").await;
    let publisher = async {
        fleet.node(3).follow_logged(7).await;
        publish(fleet.node(3), "c", "direct");
    };
    tokio::join!(publisher, async {
        for number in [1, 2] {
            sleep(Duration::from_millis(100)).await;
            apply(&fleet.nodes[&number], 7);
        }
    });
    for subscriber in [own, other] {
        assert_eq!(next_payload(&subscriber).await, "0 7");
        assert_eq!(next_payload(&subscriber).await, "direct");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_light_node_still_counts_and_both_directions_count_their_losses() {
    let config = Config { outbox_max: bytesize::ByteSize::kib(64), ..Config::default() };
    let fleet = Fleet::start(1, &[1, 2, 1, 2], config).await;
    let down = fleet.subscribe(3, Kind::Channel, "down").await;
    fleet.network.isolate(address(3));
    for _ in 0..100 {
        publish(fleet.node(4), "down", vec![0; 2_000]);
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(reach(fleet.node(4), "down").await.count, 1);
    let reply = fleet.node(2).request(b"r", "?".into(), Duration::from_secs(1)).await;
    assert!(matches!(reply, Err(RequestError::Timeout { was_sent: false, .. })), "{reply:?}");
    let up = fleet.subscribe(4, Kind::Channel, "up").await;
    (0..100).for_each(|_| publish(fleet.node(3), "up", vec![0; 2_000]));
    fleet.network.heal();
    for subscriber in [down, up] {
        let mut received = 0;
        let mut lost = 0;
        while received + lost < 100 {
            match timeout(TIMEOUT, subscriber.receive()).await.unwrap().unwrap() {
                Delivery::Message(_) => received += 1,
                Delivery::Lost(report) => lost += report.count.unwrap(),
            }
        }
        assert!(received > 20 && lost > 20 && received + lost == 100, "{received} {lost}");
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_gateway_dies_counts_are_incomplete_and_messages_are_sent_again() {
    let mut fleet = fleet().await;
    let subscriber = fleet.subscribe(5, Kind::Channel, "c").await;
    let moved = fleet.subscribe(4, Kind::Channel, "own").await;
    publish(fleet.node(4), "c", "before");
    assert_eq!(next_payload(&subscriber).await, "before");
    fleet.network.remove(address(2));
    publish(fleet.node(4), "c", "meanwhile");
    fleet.gateways.remove(&2);
    fleet.tell_all();
    assert_eq!(reach(fleet.node(3), "own").await, Reach { count: 0, is_whole: false });
    fleet.gateways.insert(4, 1);
    fleet.settle().await;
    assert_eq!(try_next(&subscriber).unwrap().payload, "meanwhile");
    let lost = Lost { cause: Cause::Links, count: None };
    assert_eq!(moved.try_receive(), Ok(Some(Delivery::Lost(lost))));
}

#[tokio::test(start_paused = true)]
async fn a_light_node_that_leaves_loses_nothing_and_one_that_dies_is_reported() {
    let mut fleet = fleet().await;
    let subscriber = fleet.subscribe(4, Kind::Channel, "c").await;
    fleet.gateways.remove(&3);
    fleet.tell_all();
    publish(fleet.node(3), "c", "last");
    fleet.node(3).stop().await;
    [3, 5].into_iter().for_each(|number| fleet.network.remove(address(number)));
    assert_eq!(next_payload(&subscriber).await, "last");
    fleet.gateways.remove(&5);
    fleet.tell_all();
    let lost = Lost { cause: Cause::Link { publisher: id(5) }, count: None };
    assert_eq!(timeout(TIMEOUT, subscriber.receive()).await, Ok(Ok(Delivery::Lost(lost))));
    assert!(fleet.node(1).hub().state().downlinks.links.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_gateway_bounds_the_sum_of_its_queues_and_counts_the_losses() {
    let config = Config { outbox_max: bytesize::ByteSize::kib(64), ..Config::default() };
    let (fleet, mut subscribers) = (Fleet::start(1, &[1; 13], config).await, Vec::new());
    for number in 2..=13 {
        subscribers.push(fleet.subscribe(number, Kind::Pattern, &format!("*<{number}>*")).await);
    }
    let budget = Arc::clone(&fleet.node(1).hub().state().downlinks.budget);
    let separate: Vec<_> = (2..=13).map(|number| format!("<{number}>")).collect();
    // A message for all nodes is stored once, so it fits.
    for (channels, fits) in [(vec![separate.concat()], true), (separate, false)] {
        for channel in &channels {
            publish(fleet.node(1), channel, vec![0; 60_000]);
        }
        assert!(budget.used() <= 8 * 64 * 1024);
        let mut lost = 0;
        for subscriber in &subscribers {
            let delivery = timeout(TIMEOUT, subscriber.receive()).await.unwrap().unwrap();
            if let Delivery::Lost(report) = delivery {
                lost += report.count.unwrap();
            }
        }
        assert_eq!((lost, budget.used()), (if fits { 0 } else { 4 }, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscription_beyond_the_total_of_a_gateway_reports_a_loss() {
    let config = Config { subscriptions_max: 1, ..Config::default() };
    let (fleet, mut subscribers) = (Fleet::start(1, &[1; 10], config).await, Vec::new());
    for number in 2..=9 {
        subscribers.push(fleet.subscribe(number, Kind::Channel, "c").await);
    }
    let refused = fleet.subscribe(10, Kind::Channel, "c").await;
    assert!(matches!(refused.try_receive(), Ok(Some(Delivery::Lost(_)))));
    assert_eq!(count(fleet.node(1), Kind::Channel, "c").await, 8);
    subscribers.pop();
    fleet.settle().await;
    publish(fleet.node(1), "c", "later");
    wait_until("the message", || try_next(&refused).is_some()).await;
}
