//! Tests of the HTTP port over real TCP, with a mock node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId};
use quorate_base::task;
use quorate_cluster::{KeptState, RecoveryReport, Refusal, StoreStatus};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::recover::RecoverFn;
use super::{Config, Error, Server, StatusSource, metrics};
use crate::node::game_rooms::census::{Census, Count};
use crate::node::status::{
    ClusterStatus, Counts, FollowStatus, MemberStatus, MessagesStatus, NodeStatus,
    PeerStreamStatus, RaftStatus, RequestsStatus, Role, State, Status, SubscribersStatus,
};

impl StatusSource for Status {
    fn node(&self) -> NodeStatus {
        self.node.clone()
    }

    fn status_of(&self, _: bool) -> Status {
        self.clone()
    }
}

fn status(state: State, reason: Option<&str>) -> Status {
    let id = NodeId::from_random(0xa1);
    let address = SocketAddr::from(([127, 0, 0, 1], 7370));
    Status {
        health: crate::node::status::HealthStatus::default(),
        problems: Vec::new(),
        state_bytes: 0,
        state_max_bytes: Some(1 << 30),
        state_is_evictable: false,
        evicted_keys: 0,
        counts: Counts::default(),
        store: None,
        node: NodeStatus {
            id,
            name: "o\"ne".to_owned(),
            address,
            state,
            reason: reason.map(str::to_owned),
            certificate_expires_ms: Some(4_102_444_800_000),
            stalled_ms: None,
            copy: true,
            gateway: None,
        },
        cluster: ClusterStatus {
            level: 3,
            level_supported: 3,
            level_outlook: None,
            settings: [("voters_target", "3".to_owned())].into(),
            settings_overridden: [].into(),
            id: "game".parse().unwrap(),
            epoch: 1,
            formation: None,
            origin: None,
        },
        raft: RaftStatus {
            role: Role::Leader,
            leader: Some(id),
            term: 3,
            applied: 12,
            last_log: 14,
            last_log_term: 2,
            lag: 2,
            log_entries: 14,
            log_bytes: 1_400,
        },
        follow: FollowStatus { delay_p99_ms: 1_042, ..FollowStatus::default() },
        voters: vec![id],
        members: vec![member(id, address)],
        lanes: vec![peer_stream(0xb2, 100), peer_stream(0xc3, 200)],
        subscribers: SubscribersStatus { lost_slow: 5, lost_link: 6, ..Default::default() },
        sessions: 1,
        bound: 3,
        waiting: 0,
        manager: None,
        requests: RequestsStatus {
            count: 10,
            failed: 2,
            micros: 1_500_000,
            classes: latency_buckets(),
        },
        messages: MessagesStatus { published: 21, unreliable: 22, delivered: 23 },
        keys: BTreeMap::from([("hash", 4)]),
    }
}

fn member(id: NodeId, address: SocketAddr) -> MemberStatus {
    MemberStatus {
        id,
        name: "one".to_owned(),
        address,
        host: "rack-1".to_owned(),
        zone: String::new(),
        version: "1.2.3".to_owned(),
        alive: true,
        state: crate::node::status::ProcessState::Running,
        process: "one".to_owned(),
        pid: Some(41),
        role: Some(Role::Leader),
        session: Some("s5".to_owned()),
        bound: 3,
        copy: true,
    }
}

/// Seven requests in the first latency bucket and three in the overflow bucket.
fn latency_buckets() -> Vec<u64> {
    let mut classes = vec![0; 15];
    (classes[0], classes[14]) = (7, 3);
    classes
}

fn peer_stream(peer: u64, sent: u64) -> PeerStreamStatus {
    PeerStreamStatus {
        peer: NodeId::from_random(peer),
        up: true,
        queued_bytes: 0,
        dropped: 0,
        sent,
        sent_bytes: 150 * sent,
        withheld: 7,
        prunes_held: 2,
        prunes_made: 3,
        grafts: 1,
        reconnects: 0,
        received: 9,
        missed: 0,
        unreliable_sent: 11,
        unreliable_unsent: 1,
        unreliable_received: 10,
        unreliable_missing: 2,
        unreliable_stale: 1,
    }
}

async fn open(config: &Config, state: State, reason: Option<&'static str>) -> Server {
    let config = Config { listen: SocketAddr::from(([127, 0, 0, 1], 0)), ..config.clone() };
    Server::start(
        task::Owner::default().task("HTTP port"),
        Arc::new(status(state, reason)),
        recover(),
        |routes, _| Ok(routes),
        &config,
    )
    .await
    .unwrap()
}

/// A mock recovery that succeeds once, then refuses because there is a leader.
fn recover() -> RecoverFn {
    let has_leader = AtomicBool::new(false);
    Arc::new(move |_| {
        let had_leader = has_leader.swap(true, Ordering::SeqCst);
        Box::pin(async move {
            if had_leader {
                return Err(Refusal::Led { leader: "node 1".to_owned() });
            }
            let before = FormationId::first(7);
            let formation = Some(before.next(8));
            let address = ([10, 0, 0, 1], 7370).into();
            let state = KeptState::Copy { keys: 4, age: Duration::ZERO, missing: 0 };
            Ok(RecoveryReport { before, formation, last: 17, voters: 3, address, state })
        })
    })
}

/// Returns the response's status line and body.
async fn get(server: &Server, path: &str) -> (String, String) {
    send(server, &format!("GET {path} HTTP/1.1\r\nHost: a\r\n")).await
}

async fn send(server: &Server, head: &str) -> (String, String) {
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let request = format!("{head}Connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}

#[tokio::test]
async fn ready_node_answers_every_path() {
    let server = open(&Config::default(), State::Ready, None).await;
    assert_eq!(get(&server, "/healthz").await, ("HTTP/1.1 200 OK".into(), "ok\n".into()));
    assert_eq!(get(&server, "/readyz").await.0, "HTTP/1.1 200 OK");
    assert_eq!(get(&server, "/nothing").await.0, "HTTP/1.1 404 Not Found");
    let status: serde_json::Value = serde_json::from_str(&get(&server, "/status").await.1).unwrap();
    assert_eq!(status["node"]["id"], "00000000000a1");
    assert_eq!(status["node"]["state"], "ready");
    assert_eq!(status["raft"]["role"], "leader");
    assert_eq!(status["voters"][0], "00000000000a1");
    assert_eq!(status["members"][0]["alive"], true);
    assert_eq!(status["cluster"]["epoch"], 1);
    assert_eq!(status["subscribers"]["lost_slow"], 5);
}

#[tokio::test]
async fn halted_node_reports_no_leader() {
    for (state, has_leader) in [(State::Ready, 1), (State::Halted, 0)] {
        let server = open(&Config::default(), state, None).await;
        let text = get(&server, "/metrics").await.1;
        assert!(text.contains(&format!("\nquorate_raft_has_leader {has_leader}\n")), "{text}");
    }
}

#[tokio::test]
async fn metrics_are_prometheus_text_with_escaped_labels() {
    let server = open(&Config::default(), State::Ready, None).await;
    let text = get(&server, "/metrics").await.1;
    assert!(text.contains("quorate_node_info{id=\"00000000000a1\",name=\"o\\\"ne\","), "{text}");
    assert!(
        text.contains("# TYPE quorate_raft_applied_total counter\nquorate_raft_applied_total 12\n")
    );
    let expected = "# TYPE quorate_lane_sent_bytes_total counter\n\
                 quorate_lane_sent_bytes_total{peer=\"00000000000b2\"} 15000\n\
                 quorate_lane_sent_bytes_total{peer=\"00000000000c3\"} 30000\n";
    assert!(text.contains(expected), "{text}");
    let lost = "# TYPE quorate_subscribers_lost_total counter\n\
                quorate_subscribers_lost_total{cause=\"slow\"} 5\n\
                quorate_subscribers_lost_total{cause=\"link\"} 6\n";
    assert!(text.contains(lost), "{text}");
    let times = "# TYPE quorate_request_duration_seconds histogram\n\
                 quorate_request_duration_seconds_bucket{le=\"0.0001\"} 7\n\
                 quorate_request_duration_seconds_bucket{le=\"0.00025\"} 7\n";
    assert!(text.contains(times), "{text}");
    let sums = "_bucket{le=\"2.5\"} 7\nquorate_request_duration_seconds_bucket{le=\"+Inf\"} 10\n\
                quorate_request_duration_seconds_sum 1.5\nquorate_request_duration_seconds_count 10\n";
    assert!(text.contains(sums), "{text}");
    for line in ["quorate_messages_delivered_total 23", "quorate_keys{type=\"hash\"} 4"] {
        assert!(text.contains(&format!("\n{line}\n")), "{text}");
    }
    let expiry = "# TYPE quorate_certificate_expiry_timestamp_seconds gauge\n\
                  quorate_certificate_expiry_timestamp_seconds 4102444800\n";
    assert!(text.contains(expiry), "{text}");
    for delay in ["delay_p99_ms 1042\n", "delay_p99_seconds 1.042\n"] {
        assert!(text.contains(&format!("\nquorate_follow_{delay}")), "{text}");
    }
    for line in text.lines() {
        assert!(line.starts_with('#') || line.rsplit_once(' ').unwrap().1.parse::<f64>().is_ok());
    }
}

fn all_metrics() -> String {
    let mut store = StoreStatus::default();
    store.copy_age_ms = Some(1);
    let counts = crate::node::traffic::counts::Counts::default();
    counts.update("get", |it| it.calls.add(1));
    let census = Census::from_iter([("duel".to_owned(), Count::default())]);
    let status = Status { store: Some(store), ..status(State::Ready, None) };
    metrics::render(&status) + &metrics::rooms(&census) + &metrics::commands(&counts)
}

#[test]
fn the_manual_lists_exactly_the_metrics_of_a_node() {
    let text = all_metrics();
    let served = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let served: Vec<_> = served.collect();
    let listed: Vec<_> = include_str!("../../../../docs/reference/metrics.md").split('`').collect();
    for name in &served {
        assert!(listed.contains(name), "docs/reference/metrics.md lacks {name}");
    }
    for name in listed.iter().filter(|word| word.starts_with("quorate_")) {
        assert!(served.contains(name), "no node serves {name}");
    }
}

#[tokio::test]
async fn node_that_cannot_serve_says_why() {
    let server = open(&Config::default(), State::Halted, Some("no leader")).await;
    let expected = ("HTTP/1.1 503 Service Unavailable".to_owned(), "no leader\n".to_owned());
    assert_eq!(get(&server, "/readyz").await, expected);
    let server = open(&Config::default(), State::Joining, None).await;
    assert_eq!(get(&server, "/readyz").await.1, "joining\n");
    assert_eq!(get(&server, "/healthz").await.0, "HTTP/1.1 200 OK");
}

#[tokio::test]
async fn idle_client_times_out_and_frees_its_slot() {
    let request_timeout = Duration::from_millis(200);
    let config = Config { connections_max: 1, request_timeout, ..Config::default() };
    let server = open(&config, State::Ready, None).await;
    let mut silent = TcpStream::connect(server.address()).await.unwrap();
    silent.write_all(b"GET /healthz HT").await.unwrap();
    assert_eq!(get(&server, "/healthz").await.0, "HTTP/1.1 200 OK");
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(Duration::from_secs(5), silent.read_to_end(&mut rest)).await;
    assert!(ended.is_ok(), "the silent connection is still open");
}

#[tokio::test]
async fn oversized_headers_are_rejected() {
    let server = open(&Config::default(), State::Ready, None).await;
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let line = format!("x-{}: y\r\n", "a".repeat(1_000));
    stream.write_all(b"GET /healthz HTTP/1.1\r\n").await.unwrap();
    let mut sent = 0;
    while sent < 16 * 1024 * 1024 && stream.write_all(line.as_bytes()).await.is_ok() {
        sent += line.len();
    }
    assert!(sent < 16 * 1024 * 1024, "{sent} bytes of header were taken");
}

#[tokio::test]
async fn bind_error_names_the_address() {
    let server = open(&Config::default(), State::Ready, None).await;
    let config = Config { listen: server.address(), ..Config::default() };
    let again = Server::start(
        task::Owner::default().task("HTTP port"),
        Arc::new(status(State::Ready, None)),
        recover(),
        |routes, _| Ok(routes),
        &config,
    )
    .await;
    let Err(Error::Bind { address, .. }) = again else { panic!("bound twice") };
    assert_eq!(address, server.address());
}

#[tokio::test]
async fn recover_requires_an_operator_and_reports_the_outcome() {
    let server = open(&Config::default(), State::Halted, Some("no leader")).await;
    let post = "POST /recover HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n";
    let (status, text) = send(&server, post).await;
    assert!(status.contains("403") && text.contains("header 'quorate-recover'"), "{text}");
    assert!(get(&server, "/recover").await.0.contains("405"));
    let confirmed = format!("{post}quorate-recover: yes\r\n");
    let (status, text) = send(&server, &format!("{confirmed}X-Forwarded-For: 10.0.0.9\r\n")).await;
    assert!(status.contains("403") && text.contains("from the machine of this node"), "{text}");
    // DNS rebinding.
    let (status, _) = send(&server, &confirmed.replace("localhost", "evil.example")).await;
    assert!(status.contains("403"), "{status}");
    let (status, text) = send(&server, &confirmed).await;
    let report: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert!(status.contains("200"));
    assert_eq!(
        (&report["epoch"], &report["last"], &report["voters"]),
        (&2.into(), &17.into(), &3.into())
    );
    assert!(report["lost"].as_str().unwrap().contains("acknowledged"));
    let (status, text) = send(&server, &confirmed).await;
    assert!(status.contains("409") && text.contains("leader with a quorum (node 1)"), "{text}");
}

#[test]
fn every_metric_of_the_dashboard_and_the_alerts_exists() {
    let text = all_metrics();
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy");
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let mut count = 0;
    for file in ["grafana.json", "alerts.yml"] {
        let file = std::fs::read_to_string(folder.join(file)).unwrap();
        for name in file
            .split(is_separator)
            .filter(|name| name.starts_with("quorate_") || name.starts_with("process_"))
        {
            let exists = ["{", " "].iter().any(|next| text.contains(&format!("\n{name}{next}")));
            assert!(exists, "there is no metric {name}");
            count += 1;
        }
    }
    assert!(count > 20, "{count} metrics were found");
}
