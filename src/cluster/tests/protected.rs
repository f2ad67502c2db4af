//! Tests that the internal records of Socket.IO and Colyseus are protected at the memory limit,
//! under eviction, and in a flush.

use quorate_data::command::entry::Binding;

use super::scripts::{submit, three_voters, until_equal};
use super::*;

const REGISTER: &str = r#"bound HSET chat:servers a {"hasLog":true}"#;
const SESSION: &str = "HSETEX chat:session:1 EX 900 FIELDS 1 a b";

/// Parses commands that may begin with `bound`. Several, separated by `; `, are a transaction.
fn request(text: &str) -> Request {
    let parse = |line: &str| {
        let (binding, line) =
            line.strip_prefix("bound ").map_or((Binding::None, line), |it| (Binding::Node, it));
        let words: Vec<_> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        Operation { database: 0, binding, command: Command::parse(&words).unwrap() }
    };
    if !text.contains("; ") {
        return Request::One(parse(text));
    }
    Request::Transaction { watched: Vec::new(), operations: text.split("; ").map(parse).collect() }
}

/// Returns `false` if the request is refused as a whole for lack of space. Panics on other errors.
async fn fits(node: &TestNode, text: &str) -> bool {
    let reply = submit(node, request(text)).await;
    let is_full = matches!(&reply, Reply::Error(it) if it.to_string().starts_with("OOM"));
    assert!(is_full || !format!("{reply:?}").contains("Error"), "{text}: {reply:?}");
    !is_full
}

async fn run(node: &TestNode, requests: &[&str]) {
    for text in requests {
        assert!(fits(node, text).await, "{text}");
    }
}

/// Repeats a request, with a counter for `#` and 1 KB for `$`. Returns how many of 150 fit.
async fn fill(node: &TestNode, text: &str) -> usize {
    let text = text.replace('$', &"v".repeat(1000));
    let mut count = 0;
    while count < 150 && fits(node, &text.replace('#', &count.to_string())).await {
        count += 1;
    }
    count
}

#[tokio::test(start_paused = true)]
async fn a_full_state_has_a_bounded_reserve_for_the_adapter() {
    let network = MemoryNetwork::new(1);
    let nodes = three_voters(&network).await;
    let node = &nodes[1];
    run(node, &["SETRANGE leak 65536 x", "QUORATE.SET state_max 64KiB"]).await;
    assert!(!fits(node, SESSION).await, "no server has this prefix");
    run(node, &[REGISTER, SESSION, "bound SADD chat:online:/ a", "XADD socket.io:log * m v"]).await;
    assert!(!fits(node, "XADD chat:log * m v; SET other v").await);
    assert_eq!(fill(node, "XADD chat:log * m $; XADD chat:log * m $").await, 3);
    assert!(fill(node, "HSET chat:session:# a $").await > 8);
    assert!(node.consensus.usage().used <= 88 * 1024);
    run(&nodes[2], &["QUORATE.SET state_max 32KiB", &REGISTER.replace(" a ", " b ")]).await;
    until_equal(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_evicts_no_record_of_the_adapter() {
    let network = MemoryNetwork::new(1);
    let nodes = three_voters(&network).await;
    let cache = "QUORATE.SET state_max 64KiB eviction_policy allkeys-lru";
    run(&nodes[1], &[cache, REGISTER, SESSION, "XADD chat:log * m v", "SET app:log v"]).await;
    assert_eq!(fill(&nodes[1], "SET k# $").await, 150);
    for (text, count) in [("DEL chat:log chat:session:1", 2), ("DEL app:log", 0)] {
        assert_eq!(submit(&nodes[1], request(text)).await, Reply::Integer(count));
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_keeps_the_records_of_running_processes() {
    let network = MemoryNetwork::new(1);
    let nodes = three_voters(&network).await;
    let node = &nodes[0];
    let owner = &nodes[2];
    let keys = || node.consensus.with_state(|it| [0, 15].map(|db| it.sizes()[db].keys));
    run(owner, &[REGISTER, SESSION, "XADD chat:log * m v", "COPY chat:log chat:log DB 15"]).await;
    run(owner, &["bound HSET roomcaches r {}", "bound HSET roomcount p 1,0"]).await;
    for (flush, in_last) in [
        ("FLUSHDB", 1),
        ("SWAPDB 3 0", 1),
        ("FLUSHALL", 0),
        ("SET k v; FLUSHALL; EVAL redis.call('del','k') 0", 0),
        ("EVAL redis.call('flushall') 0", 0),
    ] {
        run(node, &["MSET k v ch:1 v app:log v", flush]).await;
        assert_eq!(keys(), [5, in_last], "{flush}");
        until_equal(&nodes).await;
    }
    owner.consensus.leave().await;
    until("the end of the bound rows", || keys() == [2, 0]).await;
    run(node, &["FLUSHALL"]).await;
    assert_eq!(keys(), [0, 0]);
}
