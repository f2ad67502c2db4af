//! Tests that a deletion which fails during an outage still takes effect later, for values that are
//! tied to their writer (bound values). This holds whether or not the writer's session survives.

use futures_util::future::join_all;
use quorate_cluster::CopyMode;
use tokio::time::sleep;

use super::bound::{bulk, three_leader_last, until};
use super::light::join;
use super::*;

async fn bind(node: &Node, words: &str) -> Result<Reply, Error> {
    node.bound().command(command(words)).await
}

/// Each value's bind, its removal, and a read that gives 0 once it is gone.
const VALUES: [(&str, &str, &str); 7] = [
    ("HSET online ann 1", "HDEL online ann", "HEXISTS online ann"),
    ("HSET whole ann 1", "UNLINK whole", "EXISTS whole"),
    ("SET lock 1", "GETDEL lock", "EXISTS lock"),
    ("SADD set ann", "SREM set ann", "SISMEMBER set ann"),
    ("ZADD queue 1 ann", "ZREM queue ann", "EXISTS queue"),
    ("HINCRBY counts ann 2", "HDEL counts ann", "HEXISTS counts ann"),
    ("INCRBY count 2", "DEL count", "EXISTS count"),
];

/// Lets the removals of `owner` fail while `cut` is isolated. Returns whether its session lasted.
async fn check_outage(network: &MemoryNetwork, owner: &Node, other: &Node, cut: &[u8]) -> bool {
    let others = ["HSET online stays 1 back 1 moved 1", "SADD set both", "INCRBY total 2"];
    for words in VALUES.iter().map(|it| it.0).chain(others) {
        bind(owner, words).await.unwrap();
    }
    bind(other, "SADD set both").await.unwrap();
    bind(other, "INCRBY total 5").await.unwrap();
    let session = owner.consensus().session();
    cut.iter().for_each(|number| network.isolate(address(*number)));
    // These fill the batches in flight, so that the later ones are sure to have no effect.
    let joins = (0..owner.config().consensus.batches_in_flight_max as u64).map(async |at| {
        sleep(Duration::from_millis(10 * at)).await;
        bind(owner, "HSET online brief 1").await.unwrap_err();
    });
    join_all(joins).await;
    let others = ["HDEL online brief back moved", "SREM set both", "DEL total"];
    let removals = VALUES.iter().map(|it| it.1).chain(others);
    let results = join_all(removals.map(|words| run(owner, command(words)))).await;
    assert!(results.iter().all(Result::is_err), "{results:?}");
    network.heal();
    let rebind = async |node, words| while bind(node, words).await.is_err() {};
    let rebinds = async {
        tokio::join!(rebind(owner, "HSET online back 1"), rebind(other, "HSET online moved 1"))
    };
    timeout(TEST_TIMEOUT, rebinds).await.unwrap();

    until(other, "HGET online stays", &bulk("1")).await;
    for (_, _, read) in VALUES {
        until(other, read, &Reply::Integer(0)).await;
    }
    until(other, "HEXISTS online brief", &Reply::Integer(0)).await;
    until(other, "GET total", &bulk("5")).await;
    assert_eq!(exec(other, "HMGET online back moved").await, Reply::Array(vec![bulk("1"); 2]));
    assert_eq!(exec(other, "SISMEMBER set both").await, Reply::Integer(1));
    let has_lasted = owner.consensus().session() == session;
    other.leave().await;
    until(owner, "EXISTS set", &Reply::Integer(0)).await;
    let forgotten = async {
        while owner.consensus().pending_writes().mark_removals().is_some() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, forgotten).await.unwrap();
    has_lasted
}

#[tokio::test(start_paused = true)]
async fn a_new_session_restores_nothing_that_its_node_tried_to_remove() {
    for rank in [0, 2] {
        let network = MemoryNetwork::new(1);
        let (nodes, numbers) = three_leader_last(&network).await;
        assert!(!check_outage(&network, &nodes[rank], &nodes[1], &[numbers[rank]]).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_that_outlasts_an_outage_loses_what_its_node_tried_to_remove() {
    let network = MemoryNetwork::new(1);
    let (nodes, numbers) = three_leader_last(&network).await;
    assert!(check_outage(&network, &nodes[0], &nodes[1], &numbers).await);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn the_failed_removals_of_a_light_node_take_effect() {
    for (cut, lasts) in [(&[4][..], false), (&[1, 2, 3], true)] {
        let network = MemoryNetwork::new(1);
        let replicas = join_all([1, 2, 3].map(|it| join(&network, it, CopyMode::Count(3)))).await;
        let light = join(&network, 4, CopyMode::Never).await;
        assert_eq!(check_outage(&network, &light, &replicas[0], cut).await, lasts);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_removal_takes_effect_in_a_key_that_changes_all_the_time() {
    let network = MemoryNetwork::new(1);
    let delay = Duration::from_millis(5);
    network.set_default(quorate_net::transport::Link { delay, ..Default::default() });
    let ([owner, _voter, other], _) = three_leader_last(&network).await;
    bind(&owner, "HSET online ann 1 bob 1").await.unwrap();
    let busy = (0..8).map(async |at| {
        sleep(Duration::from_millis(at)).await;
        loop {
            bind(&other, "HINCRBY online busy 1").await.unwrap();
        }
    });
    let remove = async {
        until(&owner, "HEXISTS online busy", &Reply::Integer(1)).await;
        let removal = Request::One(Operation::new(0, command("HDEL online ann")));
        owner.consensus().record_failed(&[removal]);
        until(&owner, "HMGET online ann bob", &Reply::Array(vec![Reply::Nil, bulk("1")])).await;
    };
    tokio::select! {
        _ = join_all(busy) => {}
        () = remove => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_is_removed_while_it_is_hidden_does_not_come_back() {
    let [owner, other, _voter] = three_nodes(&MemoryNetwork::new(1)).await;
    bind(&owner, "HSET online ann 1 bob 1 cy 1").await.unwrap();
    assert!(owner.consensus().hide_bound());
    until(&owner, "EXISTS online", &Reply::Integer(0)).await;
    assert_eq!(exec(&owner, "HDEL online ann").await, Reply::Integer(0));
    let show = async {
        while owner.consensus().pending_writes().len() == 0 {
            tokio::task::yield_now().await;
        }
        assert!(owner.consensus().show_bound());
    };
    tokio::join!(exec(&owner, "HDEL online bob"), show);
    until(&other, "HEXISTS online cy", &Reply::Integer(1)).await;
    assert_eq!(exec(&other, "HLEN online").await, Reply::Integer(1));
}

#[tokio::test(start_paused = true)]
async fn a_watched_removal_of_a_hidden_value_counts_only_if_its_transaction_runs() {
    let [owner, other, _voter] = three_nodes(&MemoryNetwork::new(1)).await;
    bind(&owner, "HSET online ann 1 bob 1 cy 1").await.unwrap();
    assert!(owner.consensus().hide_bound());
    until(&owner, "EXISTS online", &Reply::Integer(0)).await;
    let revision = owner.revision().await.unwrap();
    exec(&owner, "SET changed 1").await;
    let removal = |key: &'static str, words| Request::Transaction {
        watched: vec![quorate_data::command::Watched { database: 0, key: key.into(), revision }],
        operations: vec![Operation::new(0, command(words))],
    };
    let removals = vec![removal("changed", "HDEL online ann"), removal("same", "HDEL online bob")];
    let show = async {
        while owner.consensus().pending_writes().len() == 0 {
            tokio::task::yield_now().await;
        }
        assert!(owner.consensus().show_bound());
    };
    tokio::join!(owner.consensus().submit(removals), show).0.unwrap();
    let expected = Reply::Array(vec![bulk("1"), Reply::Nil, bulk("1")]);
    until(&other, "HMGET online ann bob cy", &expected).await;
}
