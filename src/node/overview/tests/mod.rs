//! Tests of the status page's node reports and its list of recent events, in a cluster on an
//! in-memory network.

mod light;

use std::time::Duration;

use quorate_net::transport::MemoryNetwork;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{Entry, HISTORY_QUERY, Happening, Kind, answer_query, parse_known_items};
use crate::node::Node;
use crate::node::tests::{TEST_TIMEOUT, address, command, config, start, three_nodes};

async fn reports(node: &Node) -> Vec<(String, Option<Value>)> {
    let answers = timeout(TEST_TIMEOUT, node.reports()).await.unwrap().into_iter();
    let parse =
        |report: Box<serde_json::value::RawValue>| serde_json::from_str(report.get()).unwrap();
    answers.map(|answer| (answer.id, answer.report.map(parse))).collect()
}

/// Waits until the history has a matching event, and returns the history.
async fn until(node: &Node, predicate: impl Fn(&Happening) -> bool) -> Vec<Happening> {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let history = node.history().await;
        if history.iter().any(&predicate) {
            return history;
        }
        assert!(Instant::now() < deadline, "{history:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_node_reports_on_all_including_unresponsive_ones() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    nodes[0].command(command("SET a 1")).await.unwrap();
    for node in &nodes {
        let all = reports(node).await;
        assert_eq!(all.len(), 3);
        for (id, report) in all {
            let report = report.expect("every node answers");
            assert_eq!(report["state"], "ready", "{id}");
            assert_eq!(report["requests"]["count"], u64::from(id == nodes[0].id().to_string()));
        }
    }
    network.isolate(address(3));
    let silent = nodes[2].id().to_string();
    let all = reports(&nodes[0]).await;
    let missing: Vec<_> = all.iter().filter(|(_, report)| report.is_none()).collect();
    assert_eq!(missing, [&(silent, None)]);
}

#[tokio::test(start_paused = true)]
async fn a_leave_appears_in_the_history_once() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    nodes[0].leave().await;
    let history = until(&nodes[1], |it| it.kind == Kind::Left).await;
    let left: Vec<_> = history.iter().filter(|it| it.kind == Kind::Left).collect();
    assert_eq!(left.len(), 1, "two nodes saw it");
    assert_eq!(left[0].text, "node-1 left cleanly");
    assert!(
        history.iter().any(|it| it.kind == Kind::Leader && it.text.ends_with(" became the leader"))
    );
    let decisions = history.iter().filter(|it| it.kind == Kind::Votes).count();
    assert!(decisions > 0, "the vote of the node that left was taken from it: {history:?}");
}

#[tokio::test(start_paused = true)]
async fn an_observer_distinguishes_a_clean_leave_from_a_crash() {
    let network = MemoryNetwork::new(1);
    let _voters = three_nodes(&network).await;
    let mut others = Vec::new();
    for number in 4..=6 {
        let mut config = config(number, &[1, 2, 3], 1);
        config.node.vote = false;
        let other = start(&network, number, config).await;
        timeout(TEST_TIMEOUT, other.ready()).await.unwrap();
        others.push(other);
    }
    others[1].leave().await;
    network.isolate(address(6));
    until(&others[0], |it| it.text == "node-6 stopped answering and was removed").await;
    let last_kind = |node: &Node| {
        let mut entries = others[0].overview().local_history().into_iter();
        entries.rfind(|it| it.node == Some(node.id().to_string())).map(|it| it.happening.kind)
    };
    let deadline = Instant::now() + TEST_TIMEOUT;
    while (last_kind(&others[1]), last_kind(&others[2])) != (Some(Kind::Left), Some(Kind::Gone)) {
        assert!(Instant::now() < deadline, "{:?}", others[0].overview().local_history());
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_history_format_is_compatible_with_release_0_2() {
    let network = MemoryNetwork::new(1);
    let [one, two, three] = three_nodes(&network).await;
    let claim = one.claim(b"room:1").await.unwrap().unwrap();
    claim.release(Some("saved".into())).await.unwrap();
    let _claim = two.claim(b"room:1").await.unwrap().unwrap();
    three.leave().await;
    until(&one, |it| it.text == "room 1 moved from node-1 to node-2").await;
    let sent = answer_query(&two, HISTORY_QUERY).unwrap();
    let read: Vec<Happening> = serde_json::from_str(sent.get()).unwrap();
    assert!(read.iter().any(|it| it.kind == Kind::Left), "{read:?}");
    assert!(read.iter().all(|it| it.kind <= Kind::Formed), "0.2.0 knows no later kind: {read:?}");

    let others = r#"[{"at_ms":1,"kind":"new","about":"","text":""},{"at_ms":2,"kind":"died","about":"a","text":"t"}]"#;
    assert_eq!(
        parse_known_items::<Entry>(others),
        [Entry::new(2, Kind::Died, "a".into(), "t".into())]
    );
}

#[tokio::test(start_paused = true)]
async fn bound_keys_are_listed_with_their_owner() {
    let network = MemoryNetwork::new(1);
    let [one, two, _three] = three_nodes(&network).await;
    let bound = one.bound();
    bound.command(command("SET mine 1")).await.unwrap();
    bound.command(command("HSET rooms a 1 b 2")).await.unwrap();
    one.command(command("SET free 1")).await.unwrap();
    two.bound().command(command("HSET rooms c 3")).await.unwrap();
    two.command(command("GET mine")).await.unwrap();
    assert_eq!(
        two.owners_of_key(0, b"mine").into_iter().collect::<Vec<_>>(),
        [("node-1".into(), 1)]
    );
    assert!(two.owners_of_key(0, b"free").is_empty() && two.owners_of_key(1, b"mine").is_empty());
    let rooms = two.owners_of_key(0, b"rooms").into_iter().collect::<Vec<_>>();
    assert_eq!(rooms, [("node-1".to_owned(), 2), ("node-2".to_owned(), 1)]);
    assert_eq!(two.owners_of_elements(0, b"rooms")[&b"c"[..]], "node-2");
    let kinds = two.status().keys.into_iter().collect::<Vec<_>>();
    assert_eq!(kinds, [("hash", 1), ("string", 2)]);
}
