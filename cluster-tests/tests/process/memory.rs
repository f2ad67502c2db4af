//! Fills nodes that run under a process memory limit.
//!
//! Covers the default state limit, its warning, and the operations that a full cluster still
//! serves.
#![cfg(target_os = "linux")]

use std::time::Duration;

use cluster_tests::harness::client::Client;
use cluster_tests::harness::failure::{Failure, Outcome};
use cluster_tests::harness::process::{
    Cluster, FORM_DEADLINE, Node, NodeOptions, Settings, http_get, wait_for,
};
use cluster_tests::harness::reply::Reply;

use crate::CPU_LOCK;

/// Memory limit per process, in bytes.
const DATA_MAX: u64 = 400_000_000;

/// One request for each type of value, and a script. `#` is a number, and `V` a value that begins
/// with it.
const WRITES: [&str; 7] = [
    "SET string:# V",
    "HSET hash # V",
    "RPUSH list V",
    "SADD set V",
    "ZADD sorted # V",
    "XADD stream * field V",
    "EVAL redis.call('DEL','none')redis.call('SET',KEYS[1],ARGV[1]) 1 script:# V",
];

fn is_refused(reply: &Reply) -> bool {
    reply.error_text().is_some_and(|text| text.starts_with("OOM "))
}

/// Sends requests in turn, with values of `size` bytes, until one is refused.
async fn fill(client: &mut Client, requests: &[&str], size: usize) -> Outcome {
    for (number, request) in requests.iter().cycle().take(100_000).enumerate() {
        let (request, value) = (request.replace('#', &number.to_string()), number.to_string());
        let value = value.clone() + &"x".repeat(size - value.len());
        let words = request.split(' ').map(|word| if word == "V" { &value } else { word });
        let reply = client.call(&words.map(str::as_bytes).collect::<Vec<_>>()).await?;
        if reply.error_text().is_some() {
            assert!(is_refused(&reply), "{request}: {reply}");
            return Ok(());
        }
    }
    Err(Failure::new("nothing was refused"))
}

/// Returns `used_memory` and `maxmemory`, once the node has applied all earlier writes.
async fn usage(node: &Node) -> Outcome<[u64; 2]> {
    let mut client = node.client().await?;
    // A linearizable read makes the node catch up first.
    client.ask("DBSIZE").await?;
    let info = client.ask("INFO memory").await?;
    let info = String::from_utf8_lossy(info.bytes().unwrap_or_default()).into_owned();
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
    let both = field("used_memory:").zip(field("maxmemory:"));
    both.map(Into::into).ok_or_else(|| Failure::new(info.clone()))
}

async fn start_limited(count: usize, is_durable: bool) -> Outcome<Cluster> {
    let settings = Settings { durable: is_durable, ..Settings::default() };
    let mut cluster = Cluster::new(settings)?;
    let slots = cluster.new_slots(count);
    slots.iter().for_each(|slot| cluster.options_mut(*slot).data_max = Some(DATA_MAX));
    cluster.start_nodes(&slots).await?;
    wait_for("a limit", FORM_DEADLINE, || async {
        let [_, limit] = usage(cluster.node(1)?).await?;
        (1..DATA_MAX / 4).contains(&limit).then_some(()).ok_or_else(|| Failure::new("none"))
    })
    .await?;
    Ok(cluster)
}

/// Fills three nodes, restarts them, and adds a fourth.
async fn fill_and_restart(is_durable: bool) -> Outcome {
    let _guard = CPU_LOCK.write().await;
    let mut cluster = start_limited(3, is_durable).await?;
    cluster.settle(3, FORM_DEADLINE).await?;
    let mut client = cluster.node(1)?.client().await?;
    // Only the full tier fills the default limit, which takes a minute in a debug build.
    if std::env::var_os("QUICK_TESTS").is_some_and(|value| value == "1") {
        assert_eq!(client.ask("CONFIG SET maxmemory 16mb").await?.error_text(), None);
    }
    fill(&mut client, &WRITES, 40_000).await?;
    // Make room for the small write that the readiness check performs.
    assert_eq!(client.ask("DEL string:0 string:7").await?, Reply::Integer(2));
    let [used, limit] = usage(cluster.node(1)?).await?;
    assert!(used > limit / 100 * 99, "{used} of {limit}");

    let killed: &[usize] = if is_durable { &[1, 2, 3] } else { &[3] };
    cluster.kill_all(killed).await?;
    cluster.start_nodes(killed).await?;
    cluster.join(NodeOptions { data_max: Some(DATA_MAX), ..NodeOptions::default() }).await?;
    for node in cluster.nodes() {
        node.wait_until_serving().await?;
        assert_eq!(usage(node).await?[0], used);
    }

    let mut client = cluster.node(4)?.client().await?;
    assert!(is_refused(&client.ask("SETRANGE more 200000 x").await?));
    assert_eq!(client.ask("HSET roomcaches room {}").await?, Reply::Integer(1));
    assert_eq!(client.ask("DEL list").await?, Reply::Integer(1));
    assert_eq!(client.ask("SETRANGE more 200000 x").await?, Reply::Integer(200_001));
    Ok(())
}

#[tokio::test]
async fn the_error_at_an_automatic_limit_names_its_origin() -> Outcome {
    let _guard = CPU_LOCK.write().await;
    let cluster = start_limited(1, false).await?;
    let mut client = cluster.node(1)?.client().await?;
    fill(&mut client, &["SETRANGE # 8000000 V"], 8).await?;
    let refusal = client.ask("SETRANGE more 8000000 x").await?;
    let is_explained = |text: String| text.ends_with("that this process gets from ulimit");
    assert!(refusal.error_text().is_some_and(is_explained), "{refusal}");
    Ok(())
}

#[tokio::test]
async fn full_nodes_in_memory_survive_restart_and_take_in_a_new_node() -> Outcome {
    fill_and_restart(false).await
}

#[tokio::test]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn full_nodes_with_data_folders_survive_restart_and_take_in_a_new_node() -> Outcome {
    fill_and_restart(true).await
}

#[tokio::test]
async fn each_type_and_scripts_fill_a_chosen_limit_and_the_node_warns() -> Outcome {
    const LIMIT: u64 = 1 << 20;
    let _guard = CPU_LOCK.read().await;
    let cluster = start_limited(1, false).await?;
    let node = cluster.node(1)?;
    let mut client = node.client().await?;
    assert_eq!(client.ask("CONFIG SET maxmemory 1mb").await?.error_text(), None);
    assert_eq!(
        client.ask("CONFIG GET maxmemory").await?.to_string(),
        r#"["maxmemory", "1048576"]"#
    );
    for request in WRITES {
        client.ask("FLUSHALL").await?;
        fill(&mut client, &[request], 4_000).await?;
        let [used, _] = usage(node).await?;
        assert!((LIMIT - 8_000..=LIMIT + LIMIT / 16).contains(&used), "{request}: {used}");
    }

    // A script that hits the limit between its writes has no effect.
    client.ask("FLUSHALL").await?;
    let endless = b"for n = 1, 1e6 do redis.call('SETRANGE', n, 100000, 'x') end";
    assert!(is_refused(&client.call(&[b"EVAL", endless, b"0"]).await?));
    assert_eq!(client.ask("DBSIZE").await?, Reply::Integer(0));

    // A refused transaction runs no script, and the next script must not be confused with it.
    client.ask("SETRANGE large 1048000 x").await?;
    client.ask("MULTI").await?;
    client.call(&[b"EVAL", b"return redis.call('DEL', 'large')", b"0"]).await?;
    client.call(&[b"SET", b"more", &[b'x'; 1000]]).await?;
    assert!(is_refused(&client.ask("EXEC").await?));
    let length = b"return redis.call('STRLEN', 'large')";
    assert_eq!(client.call(&[b"EVAL", length, b"0"]).await?, Reply::Integer(1_048_001));

    wait_for("a warning", FORM_DEADLINE, || async {
        let log = node.process.log();
        log.contains("the largest prefixes are '").then_some(()).ok_or_else(|| Failure::new(log))
    })
    .await?;
    let (_, metrics) = http_get(node.http, "/metrics").await?;
    assert!(metrics.contains("\nquorate_state_max_bytes 1048576\n"), "{metrics}");
    assert!(metrics.contains("\nquorate_state_bytes 1048094\n"), "{metrics}");
    Ok(())
}

#[tokio::test]
async fn idle_connections_free_their_buffers() -> Outcome {
    const CONNECTIONS: u64 = 100;
    let _guard = CPU_LOCK.read().await;
    let cluster = Cluster::start(1).await?;
    let node = cluster.node(1)?;
    let (before, value) = (node.process.resident()?, vec![b'x'; 2 << 20]);
    let mut pool = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut client = node.client().await?;
        // Use a read, so that the log does not retain the value.
        assert_eq!(client.call(&[b"SISMEMBER", b"set", &value]).await?, Reply::Integer(0));
        pool.push(client);
    }
    wait_for("the memory to be freed", Duration::from_secs(60), || async {
        let per_conn = node.process.resident()?.saturating_sub(before) / CONNECTIONS;
        (per_conn < 256 << 10)
            .then_some(())
            .ok_or_else(|| Failure::new(format!("{per_conn} bytes each")))
    })
    .await
}
