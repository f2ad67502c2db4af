//! Tests of who sees names and values, and of bad parameters.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::node::{self, Node};
use crate::server::http::{Config, Handler, Server, token};

/// Returns the whole response.
async fn get(server: &Server, path: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let request = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn a_value_needs_the_proof_of_a_backup_and_a_name_does_not() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = node::Config::default();
    config.node.lock_dir = Some(folder.path().to_owned());
    let node = Node::start(config).await.unwrap();
    node.db().set("abc", "hidden").await.unwrap();
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let server = Server::bind(&node, &Config { listen, ..Config::default() }).await.unwrap();
    let value = "/value?key=YWJj";

    let refusal = get(&server, value, "").await;
    let file = refusal.lines().find_map(|line| line.strip_prefix(token::HEADER)).unwrap();
    let contents = std::fs::read_to_string(file.trim_start_matches(": ")).unwrap();
    let login = |password| {
        format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(format!(":{password}")))
    };
    let right = login(contents.rsplit(' ').next().unwrap());
    assert!(get(&server, value, &right).await.contains(r#""rows":[["hidden"]]"#));

    for (path, headers, expected) in [
        (value, String::new(), " 401 "),
        (value, login("wrong"), " 401 "),
        (value, format!("{right}X-Forwarded-For: 10.0.0.9\r\n"), " 403 "),
        (value, format!("{right}Origin: http://other.example\r\n"), " 403 "),
        ("/data/keys", "X-Forwarded-For: 10.0.0.9\r\n".to_owned(), " 403 "),
        ("/data/keys?find=b", String::new(), r#""id":"YWJj""#),
        ("/data/key?key=YWJj&cursor=0", String::new(), r#""length":6"#),
        ("/data/keys?db=16", String::new(), "db is no whole number below 16"),
        ("/data/keys?prefix=%21", String::new(), "prefix is not URL-safe Base64"),
    ] {
        let response = get(&server, path, &headers).await;
        assert!(response.contains(expected) && !response.contains("hidden"), "{path}: {response}");
    }
    let mounted = Handler::new(&node);
    assert_eq!(
        [mounted.get(value).await.status, mounted.get("/data/keys").await.status],
        [403, 200]
    );
    node.leave().await;
}
