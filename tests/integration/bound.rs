//! End-to-end tests of state bound to a Redis connection, by `QUORATE.BIND` or by key pattern.

use std::net::SocketAddr;
use std::time::Duration;

use quorate::internal::resp::{Config as RespConfig, Server};
use quorate::node::bind::{Bind, BindTo};
use quorate::{Config, Node};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

const READY_TIMEOUT: Duration = Duration::from_secs(20);

struct Client(BufReader<TcpStream>);

impl Client {
    async fn connect(address: SocketAddr) -> Self {
        Self(BufReader::new(TcpStream::connect(address).await.expect("an open port")))
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        timeout(READY_TIMEOUT, self.0.read_line(&mut line))
            .await
            .expect("in time")
            .expect("a line");
        line.trim_end().to_owned()
    }

    /// Sends a request and returns the reply on one line, with array items separated by spaces.
    async fn call(&mut self, request: &str) -> String {
        let sent = self.0.get_mut().write_all(format!("{request}\r\n").as_bytes()).await;
        sent.expect("an open connection");
        let first = self.line().await;
        let (kind, rest) = first.split_at(1);
        match (kind, rest.parse::<usize>()) {
            ("$", Ok(size)) => self.bulk(size).await,
            ("*", Ok(count)) => {
                let mut items = Vec::new();
                for _ in 0..count {
                    let head = self.line().await;
                    let size = head.strip_prefix('$').and_then(|size| size.parse().ok());
                    items.push(match size {
                        Some(size) => self.bulk(size).await,
                        None => head,
                    });
                }
                items.join(" ")
            }
            _ => first,
        }
    }

    async fn bulk(&mut self, size: usize) -> String {
        let mut bytes = vec![0; size + 2];
        self.0.read_exact(&mut bytes).await.expect("a whole string");
        bytes.truncate(size);
        String::from_utf8(bytes).expect("a text")
    }

    /// Repeats `request` until the reply is `expected`.
    async fn wait_for(&mut self, request: &str, expected: &str) {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let reply = self.call(request).await;
            if reply == expected {
                return;
            }
            assert!(Instant::now() < deadline, "{request}: {reply} and not {expected}");
            sleep(Duration::from_millis(5)).await;
        }
    }
}

async fn start_server(bind: Vec<Bind>) -> (Node, Server) {
    let mut config = Config::default();
    config.bind = bind;
    let node = Node::start(config).await.expect("a node");
    timeout(READY_TIMEOUT, node.ready()).await.expect("ready in time");
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut config = RespConfig::default();
    config.listen = listen;
    let server = Server::bind(node.clone(), config).await;
    let server = server.expect("a port");
    (node, server)
}

#[tokio::test]
async fn bound_state_is_removed_when_its_connection_closes() {
    let (node, server) = start_server(Vec::new()).await;
    let mut watcher = Client::connect(server.address()).await;
    let mut owner = Client::connect(server.address()).await;
    for (request, reply) in [
        ("SET free 1", "+OK"),
        ("INCRBY count 5", ":5"),
        ("QUORATE.BIND ON", "+OK"),
        ("SET own 1", "+OK"),
        ("HSET h f v", ":1"),
        ("SADD s m", ":1"),
        ("INCRBY count 7", ":12"),
        ("QUORATE.BIND ON NODE", "+OK"),
        ("SET of-node 1", "+OK"),
        ("QUORATE.BIND OFF", "+OK"),
        ("SET free-too 1", "+OK"),
    ] {
        assert_eq!(owner.call(request).await, reply, "{request}");
    }
    assert_eq!(watcher.call("EXISTS free own h s of-node free-too").await, ":6");
    drop(owner);
    watcher.wait_for("EXISTS own h s", ":0").await;
    assert_eq!(watcher.call("EXISTS free of-node free-too").await, ":3");
    assert_eq!(watcher.call("GET count").await, "5");
    server.shutdown().await;
    node.leave().await;
}

#[tokio::test]
async fn a_transaction_and_a_pipeline_are_bound_too_and_a_killed_client_loses_them() {
    let (node, server) = start_server(Vec::new()).await;
    let mut watcher = Client::connect(server.address()).await;
    let mut owner = Client::connect(server.address()).await;
    let id = owner.call("CLIENT ID").await.replace(':', "");
    for (request, reply) in [
        ("QUORATE.BIND ON CONNECTION", "+OK"),
        ("MULTI", "+OK"),
        ("SET a 1", "+QUEUED"),
        ("QUORATE.BIND OFF", "+QUEUED"),
        ("SET b 1", "+QUEUED"),
        ("EXEC", "+OK +OK +OK"),
        ("QUORATE.BIND ON", "+OK"),
    ] {
        assert_eq!(owner.call(request).await, reply, "{request}");
    }
    let mut pipeline = String::new();
    for number in 0..500 {
        pipeline.push_str(&format!("HSET h f{number} v\r\n"));
    }
    owner.0.get_mut().write_all(pipeline.as_bytes()).await.unwrap();
    for _ in 0..500 {
        assert_eq!(owner.line().await, ":1");
    }
    assert_eq!(watcher.call("HLEN h").await, ":500");
    assert_eq!(watcher.call(&format!("CLIENT KILL ID {id}")).await, ":1");
    watcher.wait_for("EXISTS a h", ":0").await;
    assert_eq!(watcher.call("EXISTS b").await, ":1");
    server.shutdown().await;
    node.leave().await;
}

#[tokio::test]
async fn bind_patterns_and_notifications_work_for_unmodified_clients() {
    let rule = |key: &str, to| Bind { key: key.to_owned(), to };
    let rules = vec![rule("roomcaches", BindTo::Connection), rule("roomcount", BindTo::Connection)];
    let (node, server) = start_server(rules).await;
    let mut watcher = Client::connect(server.address()).await;
    let mut listener = Client::connect(server.address()).await;
    assert_eq!(watcher.call("CONFIG SET notify-keyspace-events KEA").await, "+OK");
    assert_eq!(
        listener.call("PSUBSCRIBE __keyspace@0__:*").await,
        "psubscribe __keyspace@0__:* :1"
    );
    let mut driver = Client::connect(server.address()).await;
    assert_eq!(driver.call("HSET roomcaches room {}").await, ":1");
    assert_eq!(driver.call("HINCRBY roomcount process 3").await, ":3");
    assert_eq!(watcher.call("HSET roomcaches other {}").await, ":1");
    drop(driver);
    watcher.wait_for("HKEYS roomcaches", "other").await;
    assert_eq!(watcher.call("EXISTS roomcount").await, ":0");
    let mut events = Vec::new();
    for _ in 0..6 {
        assert_eq!(listener.line().await, "*4");
        let mut parts = Vec::new();
        for _ in 0..4 {
            let size = listener.line().await.trim_start_matches('$').parse().unwrap();
            parts.push(listener.bulk(size).await);
        }
        events.push(format!("{} {}", parts[2], parts[3]));
    }
    events.sort();
    let expected = [
        "__keyspace@0__:roomcaches hdel",
        "__keyspace@0__:roomcaches hset",
        "__keyspace@0__:roomcaches hset",
        "__keyspace@0__:roomcount del",
        "__keyspace@0__:roomcount hincrby",
        "__keyspace@0__:roomcount hincrby",
    ];
    assert_eq!(events, expected);
    // Closing the port removes the watcher's bound state.
    server.shutdown().await;
    let words = ["EXISTS".into(), "roomcaches".into()];
    let exists = quorate_data::command::Command::parse(&words).unwrap();
    let deadline = Instant::now() + READY_TIMEOUT;
    while node.command(exists.clone()).await.unwrap() != quorate_data::command::Reply::Integer(0) {
        assert!(Instant::now() < deadline, "it stays after the port is closed");
        sleep(Duration::from_millis(5)).await;
    }
    node.leave().await;
}
