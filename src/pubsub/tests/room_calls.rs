//! A call to a room skips the other replicas, but no subscriber misses it.

use super::light::Fleet;
use super::*;
use crate::pubsub::room_calls::PRUNE_PAUSE;

const CALLERS: [u8; 2] = [1, 4];

/// Starts replicas 1 to 3 with the light nodes 4 to 6, and a room whose calls are routed.
async fn fleet_with_room(owner: u8) -> (Fleet, Subscriber) {
    let fleet = Fleet::start(1, &[1, 2, 3, 1, 2, 3], Config::default()).await;
    list(&fleet, &[1, 2, 3], owner);
    let room = fleet.subscribe(owner, Kind::Channel, "$room").await;
    call_until_pruned(&fleet).await;
    assert!(is_routed(&fleet).await);
    received(&room).await;
    (fleet, room)
}

/// Makes `replicas` believe that `owner` has listed `room`.
fn list(fleet: &Fleet, replicas: &[u8], owner: u8) {
    for replica in replicas {
        fleet.nodes[replica].1.room_owner.send_replace(Some(id(owner)));
    }
}

async fn call(fleet: &Fleet, caller: u8, channel: &str) -> u64 {
    let call = fleet.node(caller).publish_call(channel.as_bytes(), "call".into(), "reply".into());
    let (reach, _) = call.unwrap().await;
    assert!(reach.is_whole);
    reach.count
}

/// Calls distinct rooms, so that no replica prunes the channel of a single one.
async fn call_until_pruned(fleet: &Fleet) {
    for number in 0..Config::default().prune_after {
        call(fleet, 1, &format!("$other{number}")).await;
    }
}

/// Calls the room from each caller. Returns `true` if replica 3 was sent none of the calls.
async fn is_routed(fleet: &Fleet) -> bool {
    let before = report(fleet.node(3), 1).received;
    for caller in CALLERS {
        assert!(call(fleet, caller, "$room").await > 0);
    }
    report(fleet.node(3), 1).received == before
}

/// Takes and counts the messages under way, and checks that no loss is reported.
async fn received(subscriber: &Subscriber) -> usize {
    let mut count = 0;
    while let Ok(delivery) = timeout(Duration::from_millis(100), subscriber.receive()).await {
        assert!(delivery.unwrap().message().is_some());
        count += 1;
    }
    count
}

#[tokio::test(start_paused = true)]
async fn a_call_goes_only_to_the_owner_or_its_gateway() {
    for owner in [2, 5] {
        let (fleet, room) = fleet_with_room(owner).await;
        let _lobby = fleet.subscribe(3, Kind::Channel, "$lobby").await;
        let _chat = fleet.subscribe(3, Kind::Pattern, "chat:*").await;
        assert!(is_routed(&fleet).await);
        assert_eq!(received(&room).await, CALLERS.len());
    }
}

#[tokio::test(start_paused = true)]
async fn other_subscribers_get_every_call_and_routing_resumes_after_them() {
    for (kind, name) in [(Kind::Channel, "$room"), (Kind::Pattern, "$r*"), (Kind::Pattern, "*m")] {
        for node in [3, 6] {
            let (fleet, room) = fleet_with_room(2).await;
            let other = fleet.subscribe(node, kind, name).await;
            assert_eq!(call(&fleet, 1, "$room").await, 2);
            fleet.node(3).hub().state().room_calls.paused_until = None;
            call_until_pruned(&fleet).await;
            assert_eq!(call(&fleet, 4, "$room").await, 2);
            assert_eq!([received(&room).await, received(&other).await], [2, 2]);
            assert!(other.unsubscribe(kind, name.as_bytes()));
            other.synced().await;
            call_until_pruned(&fleet).await;
            assert!(is_routed(&fleet).await, "{name} at {node}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_finds_a_room_whose_move_the_caller_has_not_seen() {
    for successor in [3, 6] {
        let (fleet, room) = fleet_with_room(2).await;
        drop(room);
        assert_eq!(call(&fleet, 4, "$room").await, 0);
        list(&fleet, &[3], successor);
        let room = fleet.subscribe(successor, Kind::Channel, "$room").await;
        for caller in CALLERS {
            assert_eq!(call(&fleet, caller, "$room").await, 1);
            assert_eq!(received(&room).await, 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_beside_a_room_still_gets_its_calls_after_it_has_moved() {
    let (fleet, room) = fleet_with_room(2).await;
    let other = fleet.subscribe(2, Kind::Channel, "$room").await;
    drop(room);
    list(&fleet, &[1, 2, 3], 3);
    let _room = fleet.subscribe(3, Kind::Channel, "$room").await;
    fleet.node(2).hub().state().room_calls.paused_until = None;
    call_until_pruned(&fleet).await;
    assert_eq!(call(&fleet, 1, "$room").await, 2);
    assert_eq!(received(&other).await, 1);
}

#[tokio::test(start_paused = true)]
async fn each_call_arrives_once_while_the_owner_changes_its_gateway_and_role() {
    let (mut fleet, room) = fleet_with_room(5).await;
    for gateway in [3, 1, 5, 2] {
        fleet.gateways.insert(5, gateway);
        fleet.tell_all();
        for _ in 0..40 {
            let call = fleet.node(4).publish_call(b"$room", "call".into(), "reply".into());
            tokio::spawn(call.unwrap());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        fleet.settle().await;
        assert_eq!(received(&room).await, 40, "at {gateway}");
    }
}

#[tokio::test(start_paused = true)]
async fn rooms_that_subscribe_before_they_are_listed_pause_pruning() {
    let node = PubSub::local(Config::default());
    for number in 0..100 {
        listen(&node.subscriber(), Kind::Channel, &format!("${number}"));
    }
    assert!(node.hub().state().room_calls.outside.len() <= 3);
    assert!(node.hub().state().wants_all_calls());
    tokio::time::advance(PRUNE_PAUSE).await;
    assert!(!node.hub().state().wants_all_calls());
}
