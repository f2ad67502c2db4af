//! Tests of data that is tied to its writer (bound state): it disappears everywhere when the writer
//! is cut off, and returns when the writer does.

use std::time::Duration;

use quorate_data::command::{Operation, Reply, Request};
use quorate_net::pubsub::{Cause, Delivery, Kind, Lost, Subscriber};
use quorate_net::transport::MemoryNetwork;
use tokio::time::{Instant, sleep, timeout};

use super::{TEST_TIMEOUT, address, command, config, exec, node, run, start, three_nodes};
use crate::node::calls::bind::{Bind, BindTo};
use crate::node::*;

async fn write_bound(node: &Node, words: &str) {
    let bound = node.bound();
    let result = timeout(TEST_TIMEOUT, bound.command(command(words))).await.expect("in time");
    assert!(matches!(result, Ok(Reply::Ok | Reply::Integer(_))), "{words}: {result:?}");
}

async fn write_as(node: &Node, client: &quorate_cluster::Client, words: &str) {
    let binding = client.bind().unwrap();
    let operation = Operation { database: 0, binding, command: command(words) };
    let result = node.execute_as_bound(vec![Request::One(operation)]).await.remove(0);
    assert!(matches!(result, Ok(Reply::Ok | Reply::Integer(_))), "{words}: {result:?}");
}

/// Polls `node` until the command `words` returns `expected`.
pub(crate) async fn until(node: &Node, words: &str, expected: &Reply) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let actual = run(node, command(words)).await;
        if actual.as_ref() == Ok(expected) {
            return;
        }
        assert!(Instant::now() < deadline, "{words}: {actual:?} and not {expected:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.to_owned().into())
}

/// Starts three nodes and returns them with their numbers, the leader last.
pub(crate) async fn three_leader_last(network: &MemoryNetwork) -> ([Node; 3], [u8; 3]) {
    let nodes = three_nodes(network).await;
    let leader = nodes[0].status().raft.leader.unwrap();
    let mut ranked: Vec<_> = nodes.into_iter().zip([1u8, 2, 3]).collect();
    ranked.sort_by_key(|(node, _)| node.id() == leader);
    let (nodes, numbers): (Vec<_>, Vec<_>) = ranked.into_iter().unzip();
    (nodes.try_into().unwrap(), numbers.try_into().unwrap())
}

/// Waits for `SessionRenewed`. Returns it with the number of preceding `SessionLost` events.
async fn next_renewal(events: &mut Events) -> (Event, usize) {
    let mut losses = 0;
    loop {
        match timeout(TEST_TIMEOUT, events.next()).await.expect("a renewal in time").unwrap() {
            Event::SessionLost { .. } => losses += 1,
            event @ Event::SessionRenewed { .. } => return (event, losses),
            Event::LeaderChanged { .. }
            | Event::NotificationsLost { count: None }
            | Event::Halted
            | Event::Resumed
            | Event::BoundTaken { .. } => {}
            event @ (Event::Missed { .. } | Event::NotificationsLost { .. }) => panic!("{event:?}"),
        }
    }
}

/// Binds every kind of value on the node at index `rank`, isolates it, and reconnects it.
async fn check_removal_and_restore(rank: usize) {
    let network = MemoryNetwork::new(1);
    let (nodes, numbers) = three_leader_last(&network).await;
    let writer = &nodes[rank];
    let other = &nodes[(rank + 1) % 3];
    let mut writer_events = writer.events();
    let mut other_events = other.events();
    let kept_client = writer.client();
    let dropped_client = writer.client();
    for words in ["SET k mine", "HSET h mine 1", "SADD s m", "HINCRBY c f 3", "INCRBY n 5"] {
        write_bound(writer, words).await;
    }
    write_as(writer, &kept_client, "HSET h stays 1").await;
    write_as(writer, &dropped_client, "HSET h ends 1").await;
    for words in ["HSET h other 1", "INCRBY n 2", "SADD s n"] {
        exec(other, words).await;
    }
    network.isolate(address(numbers[rank]));
    until(other, "HGETALL h", &Reply::Map(vec![bulk("other"), bulk("1")])).await;
    assert_eq!(exec(other, "EXISTS k c").await, Reply::Integer(0), "all in one step");
    assert_eq!(
        exec(other, "SMISMEMBER s m n").await,
        Reply::Array(vec![Reply::Integer(0), Reply::Integer(1)])
    );
    assert_eq!(exec(other, "GET n").await, bulk("2"));
    let removed = loop {
        let event =
            timeout(TEST_TIMEOUT, other_events.next()).await.expect("an end in time").unwrap();
        if let Event::BoundTaken { node, count, .. } = event {
            break (node, count);
        }
    };
    assert_eq!(removed, (writer.id(), 7));
    exec(other, "SET k theirs").await;
    exec(other, "INCRBY n 100").await;
    drop(dropped_client);
    network.heal();
    let (event, losses) = next_renewal(&mut writer_events).await;
    let Event::SessionRenewed { restored, lost, .. } = event else { panic!("{event:?}") };
    assert_eq!((losses, restored), (1, 5));
    assert_eq!(lost.iter().map(|lost| &lost.key[..]).collect::<Vec<_>>(), [b"k"]);
    for node in &nodes {
        until(
            node,
            "HMGET h mine stays ends",
            &Reply::Array(vec![bulk("1"), bulk("1"), Reply::Nil]),
        )
        .await;
        assert_eq!(exec(node, "GET k").await, bulk("theirs"));
        assert_eq!(exec(node, "GET n").await, bulk("107"));
        assert_eq!(exec(node, "HGET c f").await, bulk("3"));
        assert_eq!(exec(node, "SISMEMBER s m").await, Reply::Integer(1));
    }
    let second_renewal = timeout(Duration::from_secs(10), next_renewal(&mut writer_events)).await;
    assert!(second_renewal.is_err(), "told once: {second_renewal:?}");
    // The restored values are bound to their original owners.
    drop(kept_client);
    until(other, "HEXISTS h stays", &Reply::Integer(0)).await;
    writer.leave().await;
    until(other, "HGETALL h", &Reply::Map(vec![bulk("other"), bulk("1")])).await;
    assert_eq!(exec(other, "GET n").await, bulk("102"));
}

#[tokio::test(start_paused = true)]
async fn bound_state_of_an_isolated_follower_is_removed_and_restored() {
    check_removal_and_restore(0).await;
}

#[tokio::test(start_paused = true)]
async fn bound_state_of_an_isolated_leader_is_removed_and_restored() {
    check_removal_and_restore(2).await;
}

#[tokio::test(start_paused = true)]
async fn restoring_bound_state_does_not_overwrite_newer_writes() {
    let network = MemoryNetwork::new(1);
    let (nodes, numbers) = three_leader_last(&network).await;
    let writer = &nodes[0];
    let other = &nodes[1];
    let mut events = writer.events();
    write_bound(writer, "HSET h f old").await;
    write_bound(writer, "HSET h g old").await;
    network.isolate(address(numbers[0]));
    until(other, "EXISTS h", &Reply::Integer(0)).await;
    // A write made while isolated waits for the next session.
    let write_task = tokio::spawn({
        let writer = writer.clone();
        async move { writer.bound().command(command("HSET h f new")).await }
    });
    sleep(Duration::from_millis(100)).await;
    network.heal();
    let answer = timeout(TEST_TIMEOUT, write_task).await.unwrap().unwrap();
    let (event, _) = next_renewal(&mut events).await;
    assert!(matches!(event, Event::SessionRenewed { restored: 2, .. }), "{event:?}");
    assert_eq!(exec(other, "HGET h g").await, bulk("old"));
    match answer {
        // The restore was ordered before this write, so the field already existed.
        Ok(reply) => {
            assert_eq!(reply, Reply::Integer(0));
            assert_eq!(exec(other, "HGET h f").await, bulk("new"));
        }
        Err(error) => assert_eq!(error, Error::Unknown),
    }
}

#[tokio::test(start_paused = true)]
async fn bound_state_is_restored_after_catching_up_by_snapshot() {
    let network = MemoryNetwork::new(1);
    let small_log = |number: u8| {
        let mut config = config(number, &[1, 2, 3], 3);
        config.consensus.snapshot_log_bytes = bytesize::ByteSize::kib(16);
        config
    };
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(start(&network, number, small_log(number)).await);
    }
    for node in &nodes {
        timeout(TEST_TIMEOUT, node.ready()).await.expect("ready in time");
    }
    let leader = nodes[0].status().raft.leader.unwrap();
    let writer_index = nodes.iter().position(|node| node.id() != leader).unwrap();
    let other = nodes.iter().position(|node| node.id() == leader).unwrap();
    let writer = &nodes[writer_index];
    let other = &nodes[other];
    let mut events = writer.events();
    write_bound(writer, "HSET h f v").await;
    write_bound(writer, "INCRBY n 4").await;
    write_bound(writer, "HSET h deleted v").await;
    writer.set_notify_flags("Ex".parse().unwrap());
    let listener = writer.subscriber();
    assert!(listener.subscribe(Kind::Channel, b"__keyevent@0__:expired").unwrap().is_new());
    network.isolate(address(u8::try_from(writer_index).unwrap() + 1));
    assert_eq!(exec(other, "HDEL h deleted").await, Reply::Integer(1));
    until(other, "EXISTS h", &Reply::Integer(0)).await;
    let value = "x".repeat(500);
    for round in 0..200 {
        exec(other, &format!("SET fill{round} {value}")).await;
    }
    let deadline = Instant::now() + TEST_TIMEOUT;
    while other.status().raft.log_entries > 100 {
        assert!(Instant::now() < deadline, "the entry that ended the session stays in the log");
        sleep(Duration::from_millis(20)).await;
    }
    network.heal();
    let (event, _) = next_renewal(&mut events).await;
    assert!(matches!(event, Event::SessionRenewed { restored: 2, .. }), "{event:?}");
    assert_eq!(exec(other, "HGET h f").await, bulk("v"));
    assert_eq!(exec(other, "HGET h deleted").await, Reply::Nil);
    assert_eq!(exec(other, "GET n").await, bulk("4"));
    // The partition also causes link losses, which may be reported first.
    let keyspace = Delivery::Lost(Lost { cause: Cause::Keyspace, count: None });
    loop {
        let delivery =
            timeout(TEST_TIMEOUT, listener.receive()).await.expect("news in time").unwrap();
        if delivery == keyspace {
            break;
        }
        let is_link = |cause| matches!(cause, Cause::Link { .. } | Cause::Links);
        assert!(matches!(delivery, Delivery::Lost(lost) if is_link(lost.cause)), "{delivery:?}");
    }
}

async fn next_message(subscriber: &Subscriber) -> String {
    let message = timeout(TEST_TIMEOUT, subscriber.receive()).await.expect("a message in time");
    let message = message.unwrap().message().unwrap();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    format!("{} {}", text(&message.channel), text(&message.payload))
}

#[tokio::test(start_paused = true)]
async fn dropping_a_client_removes_its_bound_state_and_notifies_subscribers() {
    let network = MemoryNetwork::new(1);
    let mut first = config(1, &[], 1);
    first.bind = vec![Bind { key: "p:*".to_owned(), to: BindTo::Connection }];
    first.node.notify_keyspace_events = "KEA".parse().unwrap();
    let first = start(&network, 1, first).await;
    timeout(TEST_TIMEOUT, first.ready()).await.unwrap();
    let second = node(&network, 2, &[1], 1).await;
    timeout(TEST_TIMEOUT, second.ready()).await.unwrap();
    second.set_notify_flags("Kh".parse().unwrap());
    let subscribe = |node: &Node| {
        let subscriber = node.subscriber();
        assert!(subscriber.subscribe(Kind::Pattern, b"__key*@0__:*").unwrap().is_new());
        subscriber
    };
    let local = subscribe(&first);
    let remote = subscribe(&second);
    let client = first.client();
    write_as(&first, &client, "HSET h f v").await;
    exec(&first, "HSET h g v").await;
    exec(&first, "SET p:1 v").await;
    drop(client);
    until(&second, "HGETALL h", &Reply::Map(vec![bulk("g"), bulk("v")])).await;
    assert_eq!(exec(&second, "GET p:1").await, bulk("v"), "bound to the node, which lives");
    for expected in [
        "__keyspace@0__:h hset",
        "__keyevent@0__:hset h",
        "__keyspace@0__:h hset",
        "__keyevent@0__:hset h",
        "__keyspace@0__:p:1 set",
        "__keyevent@0__:set p:1",
        "__keyspace@0__:h hdel",
        "__keyevent@0__:hdel h",
    ] {
        assert_eq!(next_message(&local).await, expected);
    }
    for event in ["hset", "hset", "hdel"] {
        assert_eq!(next_message(&remote).await, format!("__keyspace@0__:h {event}"));
    }
    assert_eq!(remote.try_receive(), Ok(None), "each node tells its own listeners once");
}

#[tokio::test(start_paused = true)]
async fn events_report_halts_resumes_and_lag() {
    let network = MemoryNetwork::new(1);
    let (nodes, numbers) = three_leader_last(&network).await;
    let mut events = nodes[0].events();
    let mut slow = nodes[0].events();
    network.isolate(address(numbers[0]));
    let mut seen = Vec::new();
    while seen.last() != Some(&Event::Halted) {
        seen.push(timeout(TEST_TIMEOUT, events.next()).await.expect("a halt in time").unwrap());
    }
    network.heal();
    while seen.last() != Some(&Event::Resumed) {
        seen.push(timeout(TEST_TIMEOUT, events.next()).await.expect("an end of it").unwrap());
    }
    for _ in 0..2_000 {
        nodes[0].0.events.emit(Event::Resumed);
    }
    assert!(matches!(slow.next().await, Some(Event::Missed { count }) if count >= 976));
    nodes[0].leave().await;
    while timeout(TEST_TIMEOUT, slow.next()).await.expect("the end in time").is_some() {}
}

#[tokio::test(start_paused = true)]
async fn a_hung_program_has_its_bound_state_hidden_while_its_node_serves() {
    for rank in [0, 2] {
        let network = MemoryNetwork::new(1);
        let (nodes, _) = three_leader_last(&network).await;
        let hung = &nodes[rank];
        let other = &nodes[1];
        let client = hung.client();
        write_bound(hung, "HSET h room 1").await;
        write_bound(hung, "INCRBY n 5").await;
        write_as(hung, &client, "HSET h client 1").await;
        let _claim = hung.claim(b"room").await.unwrap().unwrap();
        let since = Instant::now();
        for _ in 0..20 {
            hung.stall_program(since);
            sleep(Duration::from_millis(500)).await;
        }
        assert!(hung.status().node.stalled_ms >= Some(10_000));
        assert_eq!(exec(other, "HGETALL h").await, Reply::Map(vec![bulk("client"), bulk("1")]));
        assert!(other.owner(b"room").await.unwrap().is_none());
        assert_eq!(exec(hung, "INCRBY n 2").await, Reply::Integer(2), "its ports serve");
        let mut events = hung.events();
        hung.resume_program().await;
        assert_eq!(exec(hung, "HLEN h").await, Reply::Integer(2));
        assert_eq!(exec(other, "GET n").await, bulk("7"));
        assert_eq!(hung.status().node.stalled_ms, None);
        let (event, _) = next_renewal(&mut events).await;
        assert!(matches!(event, Event::SessionRenewed { restored: 3, .. }), "{event:?}");
        // However soon a stall ends, nothing is lost or doubled.
        for millis in [0, 1, 5, 20, 21, 25, 40, 250] {
            hung.stall_program(Instant::now());
            sleep(Duration::from_millis(millis)).await;
            hung.resume_program().await;
            assert_eq!(exec(other, "GET n").await, bulk("7"), "after {millis} ms");
        }
        hung.leave().await;
        until(other, "GET n", &bulk("2")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_program_without_peers_keeps_its_bound_state() {
    let network = MemoryNetwork::new(1);
    let node = node(&network, 1, &[], 1).await;
    node.ready().await;
    write_bound(&node, "SET k mine").await;
    let session = node.consensus().session();
    node.stall_program(Instant::now());
    sleep(Duration::from_secs(1)).await;
    assert_eq!(exec(&node, "GET k").await, bulk("mine"));
    assert_eq!(node.consensus().session(), session);
}
