//! Every HTTP route of a real node with no password, a wrong one and the right one.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Ports;
use crate::node::Node;

// Logins in Base64: `ROOT_RIGHT` is "root:right", and `NAMELESS_RIGHT` is ":right".
const ANYONE_RIGHT: &str = "YW55b25lOnJpZ2h0";
const NAMELESS_RIGHT: &str = "OnJpZ2h0";
const DEFAULT_WRONG: &str = "ZGVmYXVsdDp3cm9uZw==";
const ROOT_RIGHT: &str = "cm9vdDpyaWdodA==";
const ROOT_WRONG: &str = "cm9vdDp3cm9uZw==";
const APP_OWN: &str = "YXBwOm93bg==";

const OTHER_HOST: &str = "host: other.example\r\n";

#[derive(Clone, Copy)]
enum Class {
    Health,
    Status,
    Page,
    Operator,
}

/// Each route, with its status for a caller who is admitted.
const ROUTES: [(&str, Class, u16); 21] = [
    ("GET /healthz", Class::Health, 200),
    ("GET /readyz", Class::Health, 200),
    ("GET /status", Class::Status, 200),
    ("GET /metrics", Class::Status, 200),
    ("GET /", Class::Page, 200),
    ("GET /page/page.js", Class::Page, 200),
    ("GET /page/cluster", Class::Page, 200),
    ("GET /page/history", Class::Page, 200),
    ("GET /page/rooms/0", Class::Page, 200),
    ("GET /page/rooms/0/page.js", Class::Page, 200),
    ("GET /data", Class::Page, 200),
    ("GET /data/keys", Class::Page, 200),
    ("GET /data/key", Class::Page, 200),
    ("GET /value", Class::Operator, 200),
    ("GET /backup", Class::Operator, 200),
    ("HEAD /backup", Class::Operator, 200),
    ("GET /backup?format=rdb", Class::Operator, 200),
    ("POST /recover", Class::Operator, 409),
    ("POST /recover/dry-run", Class::Operator, 409),
    ("GET /follow", Class::Operator, 404),
    ("POST /follow", Class::Operator, 404),
];

async fn status_of(node: &Node, route: &str, login: &str, header: &str) -> u16 {
    let host = if header.starts_with("host:") { "" } else { "host: localhost\r\n" };
    let mut request = format!("{route} HTTP/1.1\r\n{host}quorate-recover: yes\r\n");
    if !login.is_empty() {
        request += &format!("authorization: Basic {login}\r\n");
    }
    let mut stream = TcpStream::connect(node.http_address().unwrap()).await.unwrap();
    stream.write_all(format!("{request}{header}\r\n").as_bytes()).await.unwrap();
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).await.unwrap();
    line.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Starts a node whose setting `key` names a file with `contents`, and tries all routes.
async fn check(key: &str, contents: &str, right: &str, wrong: &str) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("file");
    std::fs::write(&path, contents).unwrap();
    let (mut config, ports) = Ports::read(&format!("{key} = '{}'", path.display())).unwrap();
    config.node.lock_dir = Some(folder.path().to_owned());
    let node = Node::start(config).await.unwrap();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    ports.http(any).redis(any).open(&node).await.unwrap();
    assert_eq!(status_of(&node, "GET /backup", "", "").await, 401, "{key}: while it starts");
    assert_eq!(status_of(&node, "GET /", "", "accept: text/html\r\n").await, 401);
    node.ready().await;
    node.acl().subscribe().wait_for(|known| known.is_current).await.unwrap();
    let has_password = key.ends_with("password_file");
    for login in ["", wrong, right] {
        let node = &node;
        let check_route = |(route, class, admitted): (&'static str, Class, u16)| async move {
            let guarded = if login == right { admitted } else { 401 };
            let remote_page = if key == "http.password_file" { guarded } else { 403 };
            let expected = match class {
                Class::Health => (admitted, admitted),
                Class::Status if has_password => (guarded, guarded),
                Class::Status => (admitted, admitted),
                Class::Page => (guarded, remote_page),
                Class::Operator => (guarded, 403),
            };
            let local = status_of(node, route, login, "");
            let remote = status_of(node, route, login, "via: a proxy\r\n");
            assert_eq!(tokio::join!(local, remote), expected, "{key}: {route} as '{login}'");
        };
        join_all(ROUTES.map(check_route)).await;
    }
    let refused = if has_password { 401 } else { 403 };
    assert_eq!(status_of(&node, "GET /status", "", OTHER_HOST).await, refused);
    assert_eq!(status_of(&node, "GET /metrics", right, OTHER_HOST).await, 200);
    assert_eq!(status_of(&node, "GET /readyz", "", OTHER_HOST).await, 200);
    let other_site = "origin: http://other.example\r\n";
    for (route, ..) in ROUTES.iter().filter(|(_, class, _)| !matches!(class, Class::Health)) {
        assert_eq!(status_of(&node, route, "", other_site).await, 403, "{route}");
    }
    node.leave().await;
}

#[tokio::test]
async fn every_route_with_data_needs_the_right_password() {
    let users = "user root on >right ~* &* +@all\nuser app on >own ~app:* +@all\nuser default";
    let off = format!("{users} off");
    let limited = format!("{users} on nopass ~public:* +@read");
    let checks = [
        check("http.password_file", "right", ANYONE_RIGHT, DEFAULT_WRONG),
        check("resp.password_file", "right", NAMELESS_RIGHT, DEFAULT_WRONG),
        check("cluster.users_file", &off, ROOT_RIGHT, ROOT_WRONG),
        check("cluster.users_file", &limited, ROOT_RIGHT, APP_OWN),
    ];
    timeout(Duration::from_secs(60), join_all(checks)).await.unwrap();
}

#[tokio::test]
async fn port_without_a_password_refuses_operators_and_foreign_host_names() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = crate::node::Config::default();
    config.node.lock_dir = Some(folder.path().to_owned());
    let node = Node::start(config).await.unwrap();
    Ports::default().http(SocketAddr::from(([127, 0, 0, 1], 0))).open(&node).await.unwrap();
    timeout(Duration::from_secs(60), node.ready()).await.unwrap();
    for (route, class, admitted) in ROUTES {
        let expected = match class {
            Class::Health => [admitted; 3],
            Class::Status => [admitted, admitted, 403],
            Class::Page => [admitted, 403, 403],
            Class::Operator => [401, 403, 403],
        };
        let headers = ["", "host: 10.0.0.1:7380\r\nvia: a proxy\r\n", OTHER_HOST];
        let statuses = join_all(headers.map(|header| status_of(&node, route, "", header))).await;
        assert_eq!(statuses, expected, "{route}");
    }
    assert_eq!(status_of(&node, "GET /backup", ANYONE_RIGHT, "").await, 401);
    node.leave().await;
}
