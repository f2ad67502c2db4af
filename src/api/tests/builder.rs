//! Tests of the builder on real sockets: cluster discovery, ports and configuration errors.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::TIMEOUT;
use crate::api::{ErrorKind, Result};
use crate::node::{Config, Node};

/// Sends `request` and returns the first bytes of the response.
async fn send_request(address: Option<SocketAddr>, request: &str) -> String {
    let mut stream = TcpStream::connect(address.unwrap()).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::with_capacity(1024);
    timeout(TIMEOUT, stream.read_buf(&mut response)).await.unwrap().unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
async fn local_nodes_find_each_other_by_cluster_name() -> Result<()> {
    let folder = tempfile::tempdir().unwrap();
    let start = |name| Node::builder().cluster(name).folder(folder.path()).start();
    let nodes = [start("one").await?, start("one").await?, start("other").await?];
    for (node, visits) in nodes.iter().zip([1, 2, 1]) {
        assert_eq!(node.db().incr("visits").await?, visits);
    }
    for node in nodes {
        node.leave().await;
    }
    Ok(())
}

#[tokio::test]
async fn node_with_a_url_joins_a_configured_cluster() -> Result<()> {
    let folder = tempfile::tempdir().unwrap();
    let secret = "5e".repeat(32);
    let mut config = Config::default();
    config.cluster.secret_file = Some(folder.path().join("secret"));
    config.node.lock_dir = Some(folder.path().to_owned());
    std::fs::write(folder.path().join("secret"), &secret).unwrap();
    let first = Node::builder()
        .cluster("game")
        .config(config)
        .folder(folder.path().join("first"))
        .start()
        .await?;
    first.db().set("greeting", "hello").await?;

    let url = format!("quorate://{secret}@{}/game?join_only=true", first.address());
    let second = Node::builder().url(&url).folder(folder.path()).start();
    let second = timeout(TIMEOUT, second).await.unwrap()?;
    assert_eq!(second.db().get::<String>("greeting").await?.unwrap(), "hello");
    second.leave().await;
    first.leave().await;
    Ok(())
}

#[tokio::test]
async fn ports_live_as_long_as_the_node() -> Result<()> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let utf16 =
        "\u{feff}[http]\nlisten = \"127.0.0.1:0\"".encode_utf16().flat_map(u16::to_le_bytes);
    std::fs::write(&file, utf16.collect::<Vec<_>>()).unwrap();
    for builder in [Node::builder().http("localhost:0"), Node::builder().config_file(&file)] {
        let node = builder.alone().redis("127.0.0.1:0").start().await?;
        let http = node.http_address();
        let redis = node.redis_address();
        node.db().set("n", 41).await?;
        assert_eq!(send_request(redis, "INCR n\r\n").await, ":42\r\n");
        assert!(send_request(http, "GET /readyz HTTP/1.0\r\n\r\n").await.contains(" 200 OK"));
        node.leave().await;
        let closed = async {
            while [http, redis].iter().any(|it| std::net::TcpListener::bind(it.unwrap()).is_err()) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, closed).await.unwrap();
    }
    Ok(())
}

#[tokio::test]
async fn start_reports_configuration_errors() {
    let alone = || Node::builder().alone();
    let url = format!("quorate://{}@127.0.0.1", "5e".repeat(32));
    for (builder, expected) in [
        (alone().cluster("My Game"), "name of a cluster"),
        (alone().url("redis://localhost"), "does not begin with quorate://"),
        (alone().url(&url), "alone takes no url"),
        (alone().keep_state(Duration::ZERO), "keep_state"),
        (alone().http("7380"), "http: "),
        (alone().redis("0.0.0.0:0"), "password"),
        (alone().config_file("no/such/file"), "no/such/file: "),
    ] {
        let error = builder.start().await.unwrap_err();
        assert!(
            error.kind() == ErrorKind::Config && error.to_string().contains(expected),
            "{error}"
        );
    }
}

#[tokio::test]
async fn restore_starts_from_a_file_unless_the_cluster_runs() -> Result<()> {
    let folder = tempfile::tempdir().unwrap();
    let builder = Node::builder().folder(folder.path());
    let file = folder.path().join("dump.rdb");
    let first = builder.clone().start().await?;
    first.db().set("n", 41).await?;
    let snapshot = first.consensus().with_state(quorate_data::keyspace::Keyspace::snapshot);
    std::fs::write(&file, snapshot.redis_file().collect::<Vec<_>>().concat()).unwrap();
    first.db().set("n", 0).await?;
    assert_eq!(builder.clone().restore(&file).start().await.unwrap_err().kind(), ErrorKind::Config);
    first.leave().await;
    for (builder, count) in [(builder.clone().restore(&file), 42), (builder, 43)] {
        let node = builder.start().await?;
        assert_eq!(node.db().incr("n").await?, count);
        node.leave().await;
    }
    Ok(())
}
