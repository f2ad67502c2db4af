//! Tests that each Lua script in a cluster runs once, after all earlier proposals.

use futures_util::future::join_all;

use super::*;

/// A read-modify-write script: two runs against the same state would lose an update.
const COUNTER_SCRIPT: &str = "
    local sum = tonumber(redis.call('hget', 'h', 'sum') or 0)
    for round = 1, 10 do
        sum = sum + 1
        redis.call('hset', 'h', 'sum', sum)
    end
    redis.call('hincrby', 'h', ARGV[1], 1)
    return sum";

fn eval(script: &str, argument: &str) -> Request {
    let words = ["EVAL", script, "0", argument].map(|word| Bytes::from(word.to_owned()));
    Request::One(Operation::new(0, Command::parse(&words).unwrap()))
}

pub(super) async fn submit(node: &TestNode, request: Request) -> Reply {
    timeout(TEST_TIMEOUT, node.consensus.submit(vec![request])).await.unwrap().unwrap().remove(0)
}

pub(super) async fn three_voters(network: &MemoryNetwork) -> [TestNode; 3] {
    let nodes = [node(network, 1).await, node(network, 2).await, node(network, 3).await];
    form(&nodes).await;
    nodes
}

pub(super) async fn until_equal(nodes: &[TestNode]) {
    let applied = |node: &TestNode| node.consensus.status().applied;
    until("the same position", || nodes.iter().all(|node| applied(node) == applied(&nodes[0])))
        .await;
    let digest =
        |node: &TestNode| node.consensus.shared.replica.state.with(|k| k.snapshot().digest());
    assert!(nodes.iter().all(|node| digest(node) == digest(&nodes[0])));
}

#[tokio::test(start_paused = true)]
async fn scripts_and_writes_of_all_nodes_take_effect_once_and_in_one_order() {
    const ROUNDS: usize = 40;
    let network = MemoryNetwork::new(1);
    let nodes = three_voters(&network).await;
    let leader = nodes[0].consensus.status().leader.unwrap();
    let leader = nodes.iter().find(|node| node.candidate.node == leader).unwrap();
    let add = || {
        let words = ["HINCRBY", "h", "sum", "100000"].map(Bytes::from);
        Request::One(Operation::new(0, Command::parse(&words).unwrap()))
    };
    let client = async |number: usize| {
        for round in 0..ROUNDS {
            let node = &nodes[number % 3];
            submit(node, eval(COUNTER_SCRIPT, &format!("c{number}"))).await;
            submit(node, add()).await;
            if number == 0 && round % 10 == 5 {
                // Requests in flight are resent to the next leader.
                network.isolate(leader.candidate.placement.address);
                tokio::time::sleep(Duration::from_secs(1)).await;
                network.heal();
            }
        }
    };
    join_all((0..9).map(client)).await;
    let sum = (9 * ROUNDS * 100_010).to_string();
    assert_eq!(read(&nodes[0], "sum").await, bulk(&sum));
    for number in 0..9 {
        assert_eq!(read(&nodes[1], &format!("c{number}")).await, bulk(&ROUNDS.to_string()));
    }
    until_equal(&nodes).await;
}

/// A leader rejects entries while its lease is expired, and resumes when its voters return.
#[tokio::test(start_paused = true)]
async fn scripts_stay_consistent_with_the_log_after_a_brief_leader_partition() {
    for seed in quorate_base::tier::seeds(8) {
        let network = MemoryNetwork::new(seed);
        let nodes = three_voters(&network).await;
        let leader = nodes[0].consensus.status().leader.unwrap();
        let leader = nodes.iter().find(|node| node.candidate.node == leader).unwrap();
        let leader_address = leader.candidate.placement.address;
        let is_done = std::cell::Cell::new(false);
        let client = async |number: usize| {
            while !is_done.get() {
                let script = eval(COUNTER_SCRIPT, &format!("c{number}"));
                // The outcome may be unknown, but the state must stay consistent.
                let submit_future =
                    leader.consensus.submit(vec![script, hset(&format!("w{number}"), "v")]);
                let _unknown =
                    timeout(TEST_TIMEOUT, submit_future).await.expect("it takes too long").is_err();
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let partitions = async {
            for _ in 0..3 {
                network.isolate(leader_address);
                tokio::time::sleep(Duration::from_millis(100 + 40 * seed)).await;
                network.heal();
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
            is_done.set(true);
        };
        tokio::join!(partitions, join_all((0..4).map(client)));
        let mut runs = 0;
        for number in 0..4 {
            let Reply::Bulk(count) = read(leader, &format!("c{number}")).await else {
                panic!("client {number} ran no script")
            };
            runs += std::str::from_utf8(&count).unwrap().parse::<u64>().unwrap();
        }
        assert_eq!(read(leader, "sum").await, bulk(&(runs * 10).to_string()), "seed {seed}");
        until_equal(&nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_aborted_script_has_no_effect_and_keeps_the_other_writes_of_its_batch() {
    let network = MemoryNetwork::new(1);
    let nodes = three_voters(&network).await;
    for node in &nodes {
        let time_max = Duration::from_millis(5);
        let mut lua = quorate_data::lua::Config::default();
        lua.time_max = time_max;
        node.consensus.set_script_settings(ScriptSettings { lua, ..Default::default() });
    }
    let endless = "redis.call('hset', 'h', 'endless', 1) while true do end";
    let requests = vec![
        eval(COUNTER_SCRIPT, "before"),
        eval(endless, ""),
        hset("plain", "v"),
        eval(COUNTER_SCRIPT, "behind"),
        eval("redis.call('hset', 'h', 'large', string.rep('x', 2^27))", ""),
    ];
    let replies =
        timeout(TEST_TIMEOUT, nodes[0].consensus.submit(requests)).await.unwrap().unwrap();
    let text = |index: usize| {
        let Reply::Error(error) = &replies[index] else { panic!("{replies:?}") };
        error.to_string()
    };
    assert_eq!((&replies[0], &replies[2]), (&Reply::Integer(10), &Reply::Integer(1)));
    assert!(text(1).contains("ran longer than the 5ms"), "{}", text(1));
    assert!(text(3).starts_with("BUSY ") && text(4).starts_with("BUSY "), "{replies:?}");
    assert_eq!(read(&nodes[1], "endless").await, Reply::Nil);
    assert_eq!(read(&nodes[1], "behind").await, Reply::Nil);
    let large = eval("redis.call('hset', 'h', 'large', string.rep('x', 2^27))", "");
    assert!(matches!(submit(&nodes[1], large).await, Reply::Error(_)));
    assert_eq!(read(&nodes[1], "large").await, Reply::Nil);
    assert_eq!(submit(&nodes[2], eval(COUNTER_SCRIPT, "after")).await, Reply::Integer(20));
    until_equal(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_script_run_on_one_node_is_cached_on_all() {
    let network = MemoryNetwork::new(1);
    let nodes = three_voters(&network).await;
    assert_eq!(submit(&nodes[0], eval("return 7", "")).await, Reply::Integer(7));
    let name = quorate_data::command::script::ScriptName::of(b"return 7").to_string();
    let words = ["EVALSHA".into(), Bytes::from(name), "0".into()];
    for node in &nodes {
        let request = Request::One(Operation::new(0, Command::parse(&words).unwrap()));
        assert_eq!(submit(node, request).await, Reply::Integer(7));
    }
    until_equal(&nodes).await;
}

/// Only a runtime with threads runs scripts inline, so this test takes real time.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_batch_that_is_too_long_for_the_nodes_thread_takes_effect_once() {
    let members = (0..10_000).map(|number| Bytes::from(number.to_string()));
    let words: Vec<_> = ["SADD", "large"].map(Bytes::from).into_iter().chain(members).collect();
    let fill = Request::One(Operation::new(0, Command::parse(&words).unwrap()));
    for long in [
        "for _ = 1, 3e6 do end",
        "redis.call('sunionstore', 'copy', 'large')",
        "local t = {} for _ = 1, 17 do t = {t, t} end cjson.encode(t)",
        "redis.call('setrange', 'text', 500000, 'x') redis.call('get', 'text')",
    ] {
        let nodes = [node(&MemoryNetwork::new(1), 1).await];
        form(&nodes).await;
        submit(&nodes[0], fill.clone()).await;
        let script = format!(
            "redis.call('hincrby', 'h', ARGV[1], 1)
            if ARGV[1] == 'long' then pcall(function() {long} end) end
            return redis.call('hincrby', 'h', ARGV[1], 1)"
        );
        // These runs show that the script is short.
        for _ in 0..10 {
            submit(&nodes[0], eval(&script, "short")).await;
        }
        let requests = ["before", "long", "behind"].map(|field| eval(&script, field)).into();
        let replies = timeout(TEST_TIMEOUT, nodes[0].consensus.submit(requests)).await.unwrap();
        assert_eq!(replies.unwrap(), [2, 2, 2].map(Reply::Integer), "{long}");
        for field in ["before", "long", "behind"] {
            assert_eq!(read(&nodes[0], field).await, bulk("2"), "{long}");
        }
    }
}
