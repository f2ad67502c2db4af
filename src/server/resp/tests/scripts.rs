//! Tests of scripts and functions against a real node.

use super::users::{connect, open};
use super::*;

const LIBRARY: &str = "#!lua name=game\nredis.register_function{function_name = 'add', flags = {'allow-oom'}, \
    callback = function() return redis.call('incr', 'f') end}";

/// Sends words that may contain spaces, and returns the reply.
async fn call(client: &mut Client, words: &[&str]) -> String {
    let bulks: Vec<_> = words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len())).collect();
    client.send(format!("*{}\r\n{}", words.len(), bulks.concat())).await;
    client.next_text().await
}

#[tokio::test]
async fn noloop_hides_only_the_own_run_of_a_script() {
    let (node, server) = open(None).await;
    let mut own = connect(server.address()).await;
    let mut other = connect(server.address()).await;
    call(&mut own, &["hello", "3"]).await;
    own.check("client tracking on noloop", &["+OK"]).await;
    let script = "eval return(redis.call('incr',KEYS[1])) 1 k";
    own.check(script, &[":1"]).await;
    own.check(&format!("multi\n{script}\nexec"), &["+OK", "+QUEUED", "[:2]"]).await;
    own.check("ping", &["+PONG"]).await;
    other.check(script, &[":3"]).await;
    assert!(own.next_text().await.contains("invalidate"));
    node.leave().await;
}

#[tokio::test]
async fn monitor_shows_the_calls_of_a_script() {
    let (node, server) = open(None).await;
    let mut monitor = connect(server.address()).await;
    let mut client = connect(server.address()).await;
    monitor.check("monitor", &["+OK"]).await;
    let script = "redis.call('set', 'k', 'v') return {redis.call('get', 'k')}";
    assert_eq!(call(&mut client, &["eval", script, "0"]).await, "['v']");
    for expected in [r#""eval""#, r#"[0 lua] "set" "k" "v""#, r#"[0 lua] "get" "k""#] {
        let line = monitor.next_text().await;
        assert!(line.contains(expected), "{line}");
    }
    client.check("multi\neval return(7) 0\nexec", &["+OK", "+QUEUED", "[:7]"]).await;
    node.leave().await;
}

#[tokio::test]
async fn allow_oom_writes_beyond_the_limit() {
    let (node, server) = open(None).await;
    let mut client = connect(server.address()).await;
    assert_eq!(call(&mut client, &["function", "load", LIBRARY]).await, "'game'");
    client.check("setrange big 2000000 x", &[":2000001"]).await;
    client.check("config set maxmemory 1mb lua-time-limit 1", &["+OK"]).await;
    client.check("config get busy-*", &["['busy-reply-threshold' '1']"]).await;
    let script = "return redis.call('incr', 'n')";
    assert!(call(&mut client, &["eval", script, "0"]).await.starts_with("-OOM"));
    let script = format!("#!lua flags=allow-oom\n{script}");
    assert_eq!(call(&mut client, &["eval", &script, "0"]).await, ":1");
    client.check("fcall add 0", &[":1"]).await;
    node.leave().await;
}

#[tokio::test]
async fn a_master_repeats_a_change_of_libraries_once() {
    let (node, plain) = open(None).await;
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = Config { listen, cluster: true, ..Config::default() };
    let master = Server::bind(node.clone(), config).await.unwrap();
    let mut first = connect(plain.address()).await;
    let mut next = connect(master.address()).await;
    let other_code = format!("{LIBRARY} ");
    for (verb, same, other, reply) in
        [("load", LIBRARY, other_code.as_str(), "'game'"), ("delete", "game", "unknown", "+OK")]
    {
        assert_eq!(call(&mut first, &["function", verb, same]).await, reply);
        assert!(call(&mut next, &["function", verb, other]).await.starts_with("-ERR Library"));
        assert_eq!(call(&mut next, &["function", verb, same]).await, reply);
        assert!(call(&mut next, &["function", verb, same]).await.starts_with("-ERR Library"));
    }
    node.leave().await;
}
