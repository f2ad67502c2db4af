//! Tests of the page's paths, headers and JSON, over TCP against a real node.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use quorate_data::command::Command;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::super::{Config, Error, Server};
use crate::node::{self, Node};

async fn open(folder: &tempfile::TempDir) -> (Node, Server) {
    let mut config = node::Config::default();
    config.node.name = Some("one".parse().unwrap());
    config.node.lock_dir = Some(folder.path().to_owned());
    let node = Node::start(config).await.unwrap();
    timeout(Duration::from_secs(60), node.ready()).await.unwrap();
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let server = Server::bind(&node, &Config { listen, ..Config::default() }).await.unwrap();
    (node, server)
}

/// Returns the response head and body.
async fn get(server: &Server, path: &str, header: &str) -> (String, String) {
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\n{header}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

async fn json(server: &Server, path: &str) -> serde_json::Value {
    let (head, body) = get(server, path, "Host: localhost").await;
    assert!(head.starts_with("HTTP/1.1 200"), "{path}: {head}");
    serde_json::from_str(&body).unwrap()
}

async fn run(node: &Node, words: &str) {
    let words: Vec<_> = words.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    node.bound().command(Command::parse(&words).unwrap()).await.unwrap();
}

#[tokio::test]
async fn page_and_its_data_are_served_to_this_machine() {
    let folder = tempfile::tempdir().unwrap();
    let (node, server) = open(&folder).await;
    let (head, page) = get(&server, "/", "Host: localhost").await;
    assert!(head.contains("content-security-policy: default-src 'none';"), "{head}");
    assert!(page.starts_with("<!doctype html>"));
    assert!(!page.contains("=\"/"), "a game may mount the page under any path");
    for file in page.split(['"']).filter(|word| word.starts_with("page/")) {
        let (head, _) = get(&server, &format!("/{file}"), "Host: localhost").await;
        assert!(head.starts_with("HTTP/1.1 200"), "{file}");
    }
    assert!(get(&server, "/page/nothing", "Host: localhost").await.0.contains("404"));
    assert!(get(&server, "/", "Host: evil.example").await.0.contains("403"));

    run(&node, "SET a/b? 1 PX 90000").await;
    run(&node, r#"HSET roomcaches r1 {"roomId":"r1","name":"chess","clients":2,"processId":"p"}"#)
        .await;
    let cluster = json(&server, "/page/cluster").await;
    assert_eq!(cluster["nodes"][0]["report"]["name"], "one");
    assert_eq!(cluster["verdict"]["processes"][0]["pid"], std::process::id());
    assert_eq!(cluster["verdict"]["health"], json(&server, "/status").await["health"]);
    assert_eq!(cluster["status"]["keys"]["string"], 1);
    let rooms = json(&server, "/page/rooms/0/CHESS").await;
    assert_eq!((&rooms["total"], &rooms["rooms"][0]["process"]), (&1.into(), &"one".into()));
    assert!(json(&server, "/page/history").await.is_array());
    node.leave().await;
}

#[tokio::test]
async fn readiness_gives_its_reason_only_to_those_who_may_read_the_status() {
    let folder = tempfile::tempdir().unwrap();
    let (node, server) = open(&folder).await;
    node.leave().await;
    for (host, is_hidden) in [("Host: localhost", false), ("Host: evil.example", true)] {
        let (head, reason) = get(&server, "/readyz", host).await;
        assert!(head.starts_with("HTTP/1.1 503"), "{head}");
        assert_eq!(reason.contains("/status has the reason"), is_hidden, "{reason}");
    }
}

#[tokio::test]
async fn password_file_that_cannot_be_read_or_is_empty_keeps_the_port_closed() {
    let folder = tempfile::tempdir().unwrap();
    let (node, _server) = open(&folder).await;
    let path = folder.path().join("password");
    for expected in ["No such file", "it is empty"] {
        let listen = SocketAddr::from(([127, 0, 0, 1], 0));
        let config = Config { listen, password_file: Some(path.clone()), ..Config::default() };
        let Err(Error::Bind { source, .. }) = Server::bind(&node, &config).await else {
            panic!("open without a password")
        };
        let text = source.to_string();
        assert!(text.starts_with("http.password_file") && text.contains(expected), "{text}");
        std::fs::write(&path, " \n").unwrap();
    }
    node.leave().await;
}
