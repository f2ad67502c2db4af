//! Tests node processes on real sockets: startup, exit codes, and malformed input on both ports.
//!
//! The tests use no fixed ports or sleeps. Command replies are covered by the scripts.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::harness::client::{Arrival, Client, REPLY_DEADLINE};
use cluster_tests::harness::failure::{Failure, Outcome};
use cluster_tests::harness::process::{
    Cluster, FORM_DEADLINE, Node, NodeOptions, Process, Signal, binary, free_addresses, http_get,
    keygen, wait_for,
};
use cluster_tests::harness::reply::Reply;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::{lacks_linux, lacks_unix};

use crate::CPU_LOCK;

const MIB: usize = 1024 * 1024;
/// The bulk string size limit, which the error message must state.
const BULK_MAX: usize = 16 * MIB;

/// A deterministic xorshift generator.
struct Noise(u64);

impl Noise {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(count + 8);
        while bytes.len() < count {
            bytes.extend_from_slice(&self.next().to_le_bytes());
        }
        bytes.truncate(count);
        bytes
    }
}

fn ok() -> Reply {
    Reply::Simple(b"OK".to_vec())
}

#[tokio::test]
async fn a_node_alone_is_ready_serves_and_leaves_with_code_zero() -> Outcome {
    let _guard = CPU_LOCK.read().await;
    let mut cluster = Cluster::start(1).await?;
    let node = cluster.node_mut(1)?;
    assert_eq!(node.client().await?.ask("SET k v").await?, ok());
    assert_eq!(http_get(node.http, "/healthz").await?.0, 200);
    assert_eq!(http_get(node.http, "/readyz").await?.0, 200);
    assert_eq!(http_get(node.http, "/metrics").await?.0, 200);
    let lines = node.process.output();
    assert_eq!(lines.lines().count(), 1, "standard output holds the ready line alone: {lines}");
    if lacks_unix("SIGTERM") {
        return Ok(());
    }
    node.process.signal(Signal::Term)?;
    let status = node.process.wait(Duration::from_secs(20)).await?;
    assert_eq!(status.code(), Some(0), "{}", node.process.log_tail());
    Ok(())
}

#[tokio::test]
async fn three_nodes_know_each_other_and_share_one_state() -> Outcome {
    let _guard = CPU_LOCK.read().await;
    let cluster = Cluster::start(3).await?;
    let [one, two, three] = [cluster.node(1)?, cluster.node(2)?, cluster.node(3)?];
    assert_eq!(one.client().await?.ask("SET k v").await?, ok());
    assert_eq!(two.client().await?.ask("GET k").await?, Reply::Bulk(b"v".to_vec()));
    let mut subscriber = three.client().await?;
    subscriber.ask("SUBSCRIBE news").await?;
    assert_eq!(two.client().await?.ask("PUBLISH news hello").await?, Reply::Integer(1));
    let Arrival::Reply(message) = subscriber.next(REPLY_DEADLINE).await? else {
        panic!("no message")
    };
    assert_eq!(message.to_string(), r#"["message", "news", "hello"]"#);
    let mut leaders = Vec::new();
    for node in cluster.nodes() {
        let status = wait_for("a full view", FORM_DEADLINE, || full_view(node)).await?;
        leaders.push(status["raft"]["leader"].clone());
        assert_eq!(status["voters"].as_array().map(Vec::len), Some(3), "{status}");
        let output = Command::new(&cluster.program)
            .args(["status", "--http", &format!("http://{}", node.http)])
            .output()?;
        let output = String::from_utf8_lossy(&output.stdout).into_owned();
        for name in ["n1", "n2", "n3"] {
            assert!(output.contains(name), "`quorate status` shows no {name}:\n{output}");
        }
    }
    assert!(leaders.iter().all(|leader| !leader.is_null() && *leader == leaders[0]), "{leaders:?}");
    Ok(())
}

async fn full_view(node: &Node) -> Outcome<serde_json::Value> {
    let status = node.status().await?;
    let members = status["members"].as_array().cloned().unwrap_or_default();
    let alive = members.iter().filter(|member| member["alive"] == true).count();
    if alive == 3 && members.len() == 3 {
        Ok(status)
    } else {
        Err(Failure::new(status.to_string()))
    }
}

/// Checks that a node exits with code 2 and prints one error line that contains all `reasons`.
async fn expect_refusal(options: NodeOptions, reasons: &[&str]) -> Outcome {
    let folder = tempfile::tempdir()?;
    let mut process = Node::spawn(&binary()?, &options, folder.path())?;
    let status = process.wait(Duration::from_secs(20)).await?;
    let log = process.log();
    assert_eq!(status.code(), Some(2), "{options:?}: {log}");
    let lines: Vec<&str> = log.lines().filter(|line| line.starts_with("quorate:")).collect();
    let [line] = lines[..] else { panic!("not one line, but {lines:?} in:\n{log}") };
    for reason in reasons {
        assert!(line.contains(reason), "no {reason:?} in: {line}");
    }
    assert_eq!(process.output(), "", "a node that is refused is never ready");
    Ok(())
}

fn node_options(name: &str) -> NodeOptions {
    NodeOptions { name: name.to_owned(), ..NodeOptions::default() }
}

#[tokio::test]
async fn a_taken_port_ends_with_code_two() -> Outcome {
    let tcp = TcpListener::bind("127.0.0.1:0")?;
    let in_use = tcp.local_addr()?.to_string();
    expect_refusal(NodeOptions { resp: Some(in_use.clone()), ..node_options("resp") }, &[&in_use])
        .await?;
    let udp = UdpSocket::bind("127.0.0.1:0")?;
    let listen = udp.local_addr()?;
    expect_refusal(
        NodeOptions { listen: Some(listen), ..node_options("cluster") },
        &[&listen.to_string()],
    )
    .await
}

#[tokio::test]
async fn bad_configuration_ends_with_code_two() -> Outcome {
    let folder = tempfile::tempdir()?;
    let config = folder.path().join("node.toml");
    let with_config = |name: &str| NodeOptions {
        extra_args: vec!["--config".into(), config.display().to_string()],
        ..node_options(name)
    };
    std::fs::write(&config, "[node]\nnonsense = 1\n")?;
    expect_refusal(with_config("key"), &["nonsense"]).await?;
    std::fs::write(&config, "[nonsense]\n")?;
    expect_refusal(with_config("table"), &["nonsense"]).await?;
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "too short")?;
    let with_secret =
        |name: &str| NodeOptions { secret_file: Some(secret.clone()), ..node_options(name) };
    expect_refusal(with_secret("secret"), &["secret"]).await?;
    std::fs::remove_file(&secret)?;
    expect_refusal(with_secret("missing"), &[&secret.display().to_string()]).await?;
    Ok(())
}

#[tokio::test]
async fn resp_beyond_loopback_needs_a_password() -> Outcome {
    expect_refusal(
        NodeOptions { resp: Some("0.0.0.0:0".into()), ..node_options("open") },
        &["password"],
    )
    .await
}

#[tokio::test]
async fn clients_beyond_the_open_file_limit_get_an_error() -> Outcome {
    if lacks_unix("the limit on open files") {
        return Ok(());
    }
    let _guard = CPU_LOCK.read().await;
    let cluster = Cluster::start_with(1, |_, options, _| {
        options.files_max = Some(200);
        Ok(())
    })
    .await?;
    let node = cluster.node(1)?;
    let log = node.process.log();
    assert!(log.contains("10000 does not fit the limit of 200 open files: 100 clients"), "{log}");
    let (mut accepted, mut refused) = (Vec::new(), 0);
    for _ in 0..150 {
        let mut client = node.client().await?;
        match client.ask("PING").await?.error_text() {
            None => accepted.push(client),
            Some(text) => {
                assert_eq!(text, "ERR max number of clients reached");
                refused += 1;
            }
        }
    }
    assert_eq!((accepted.len(), refused), (100, 50));
    assert_eq!(http_get(node.http, "/healthz").await?.0, 200);
    Ok(())
}

#[tokio::test]
async fn a_node_with_another_secret_is_refused_and_changes_nothing() -> Outcome {
    let _guard = CPU_LOCK.read().await;
    let cluster = Cluster::start(3).await?;
    let folder = TempDir::new()?;
    let secret_file = folder.path().join("other");
    write_secret(&secret_file, &keygen(&cluster.program)?)?;
    let options = NodeOptions {
        name: "stranger".into(),
        seeds: cluster.nodes().map(|node| node.cluster).collect(),
        secret_file: Some(secret_file),
        ..NodeOptions::default()
    };
    // Wait for gossip to converge; the membership must not change afterwards.
    for node in cluster.nodes() {
        wait_for("a full view", FORM_DEADLINE, || full_view(node)).await?;
    }
    let stranger = Node::spawn(&cluster.program, &options, folder.path())?;
    wait_for("both sides to say why", FORM_DEADLINE, || async {
        let names_reason = |log: String| log.lines().any(|line| line.contains("another secret"));
        let log = stranger.log();
        let by_stranger =
            log.contains("not ready, because its seeds refuse it") && names_reason(log);
        let by_cluster = cluster.nodes().any(|node| names_reason(node.process.log()));
        if by_stranger && by_cluster {
            return Ok(());
        }
        Err(Failure::new(format!(
            "here {by_stranger}, there {by_cluster}: {}",
            stranger.log_tail()
        )))
    })
    .await?;
    let log = stranger.log();
    assert!(!stranger.output().contains("ready "), "it must not call itself ready");
    assert!(!log.contains("in sync with the cluster"), "it must not join: {log}");
    for node in cluster.nodes() {
        full_view(node).await?;
        assert_eq!(node.client().await?.ask("SET k v").await?, ok());
    }
    Ok(())
}

fn write_secret(path: &Path, secret: &str) -> Outcome {
    std::fs::write(path, secret)?;
    #[cfg(unix)]
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    Ok(())
}

/// Returns the resident memory of a node, or 0 on a system where it cannot be measured.
fn resident(node: &Node) -> Outcome<u64> {
    if lacks_linux("bounds on the memory of a process") { Ok(0) } else { node.process.resident() }
}

/// Sends `bytes`, ignoring write errors, and reads until the server closes. `None` means a timeout.
async fn send_raw(address: SocketAddr, bytes: &[u8]) -> Outcome<Option<String>> {
    let mut stream = TcpStream::connect(address).await?;
    let (mut reader, mut writer) = stream.split();
    let mut answer = Vec::new();
    let write = async {
        drop(writer.write_all(bytes).await);
        drop(writer.shutdown().await);
    };
    // A reset counts as a normal close: the server closed with input unread.
    let both = async { tokio::join!(write, reader.read_to_end(&mut answer)) };
    match tokio::time::timeout(REPLY_DEADLINE, both).await {
        Ok(_) => Ok(Some(String::from_utf8_lossy(&answer).into_owned())),
        Err(_) => Ok(None),
    }
}

#[tokio::test]
async fn noise_at_the_resp_port_ends_connections_and_nothing_else() -> Outcome {
    let _guard = CPU_LOCK.read().await;
    let cluster = Cluster::start(1).await?;
    let node = cluster.node(1)?;
    let before = resident(node)?;
    let mut noise = Noise(0x9e37_79b9_7f4a_7c15);
    let mut sent = 0;
    while sent < 64 * MIB {
        // Start every other connection with a valid command prefix.
        let mut bytes = noise.bytes(MIB);
        if sent % (2 * MIB) == 0 {
            bytes.splice(0..0, *b"*2\r\n$3\r\nGET\r\n$1000000\r\n");
        }
        sent += bytes.len();
        let answer = send_raw(node.resp, &bytes).await?;
        assert!(answer.is_some(), "a connection was neither answered nor closed");
    }
    let grown = resident(node)?.saturating_sub(before);
    assert!(grown < 96 * MIB as u64, "memory grew by {} MiB", grown / MIB as u64);
    assert_eq!(node.client().await?.ask("SET k v").await?, ok());
    Ok(())
}

#[tokio::test]
async fn truncated_and_oversized_requests_leave_memory_bounded() -> Outcome {
    let _guard = CPU_LOCK.read().await;
    let cluster = Cluster::start(1).await?;
    let node = cluster.node(1)?;
    let before = resident(node)?;
    // Announce large requests, never complete them, and keep the connections open.
    let mut held = Vec::new();
    for prefix in
        ["*1048576\r\n", "*2\r\n$3\r\nGET\r\n$16000000\r\n", "*1\r\n$4\r\nPI", "\"half a line"]
    {
        for _ in 0..50 {
            let mut stream = TcpStream::connect(node.resp).await?;
            stream.write_all(prefix.as_bytes()).await?;
            held.push(stream);
        }
    }
    let grown = resident(node)?.saturating_sub(before);
    assert!(grown < 96 * MIB as u64, "claims alone grew memory by {} MiB", grown / MIB as u64);
    // Each protocol error gets one reply, and then the connection closes.
    for (bytes, reason) in [
        ("*2147483648\r\n", "invalid multibulk length"),
        ("*1\r\n$-7\r\n", "invalid bulk length"),
        ("*1\r\n+OK\r\n", "expected '$'"),
    ] {
        let answer = send_raw(node.resp, bytes.as_bytes()).await?.unwrap_or_default();
        assert!(answer.starts_with("-ERR Protocol error") && answer.contains(reason), "{answer}");
    }
    assert_eq!(node.client().await?.ask("SET k v").await?, ok());
    drop(held);
    Ok(())
}

#[tokio::test]
async fn oversized_bulk_error_states_the_limit() -> Outcome {
    let _guard = CPU_LOCK.read().await;
    let cluster = Cluster::start(1).await?;
    let mut client = cluster.node(1)?.client().await?;
    let header = format!("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n${}\r\n", BULK_MAX + 1);
    client.send(header.as_bytes()).await?;
    let Arrival::Reply(reply) = client.next(REPLY_DEADLINE).await? else { panic!("no answer") };
    let text = reply.error_text().unwrap_or_default();
    assert!(text.contains(&BULK_MAX.to_string()), "the limit of {BULK_MAX} is not in: {text}");
    // A value below the limit is accepted.
    let mut client = cluster.node(1)?.client().await?;
    let value = vec![b'x'; BULK_MAX - MIB];
    assert_eq!(client.call(&[b"SET", b"big", &value]).await?, ok());
    assert_eq!(
        client.ask("STRLEN big").await?,
        Reply::Integer((BULK_MAX - MIB).try_into().unwrap())
    );
    Ok(())
}

#[tokio::test]
async fn noise_at_the_cluster_port_changes_nothing() -> Outcome {
    let _guard = CPU_LOCK.read().await;
    let cluster = Cluster::start(3).await?;
    let victim = cluster.node(cluster.leader().await?)?;
    let before = resident(victim)?;
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await?;
    let mut noise = Noise(0x2545_f491_4f6c_dd1d);
    let mut client = victim.client().await?;
    let mut sent = 0;
    let mut round = 0_u64;
    while sent < 64 * MIB {
        let length = 1 + usize::try_from(noise.next() % 1200).unwrap();
        let mut bytes = noise.bytes(length);
        // Give every fourth datagram a QUIC v1 long header so that it resembles an Initial packet.
        if round.is_multiple_of(4) && bytes.len() > 5 {
            bytes[..5].copy_from_slice(&[0xc3, 0, 0, 0, 1]);
        }
        socket.send_to(&bytes, victim.cluster).await?;
        sent += bytes.len();
        round += 1;
        if round.is_multiple_of(5000) {
            assert_eq!(client.ask("SET k v").await?, ok(), "after {sent} bytes");
        }
    }
    let grown = resident(victim)?.saturating_sub(before);
    assert!(grown < 96 * MIB as u64, "memory grew by {} MiB", grown / MIB as u64);
    for node in cluster.nodes() {
        assert_eq!(node.client().await?.ask("SET k v").await?, ok());
        wait_for("a full view", FORM_DEADLINE, || full_view(node)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn paused_follower_catches_up_after_resuming() -> Outcome {
    if lacks_unix("SIGSTOP") {
        return Ok(());
    }
    let _guard = CPU_LOCK.read().await;
    let mut cluster = Cluster::start(3).await?;
    let leader = cluster.leader().await?;
    let follower = leader % 3 + 1;
    cluster.signal(follower, Signal::Stop)?;
    let mut client = cluster.node(leader)?.client().await?;
    for n in 0..200 {
        assert_eq!(client.ask(&format!("SET key:{n} {n}")).await?, ok());
    }
    cluster.signal(follower, Signal::Cont)?;
    let address = cluster.node(follower)?.resp;
    wait_for("the follower to catch up", FORM_DEADLINE, || async {
        let reply = Client::connect(address).await?.ask("GET key:199").await?;
        if reply == Reply::Bulk(b"199".to_vec()) {
            Ok(())
        } else {
            Err(Failure::new(reply.to_string()))
        }
    })
    .await
}

#[test]
fn free_addresses_are_distinct() -> Outcome {
    let addresses = free_addresses(20)?;
    let distinct: std::collections::BTreeSet<SocketAddr> = addresses.iter().copied().collect();
    assert_eq!(distinct.len(), 20);
    Ok(())
}

#[tokio::test]
async fn json_log_has_the_start_and_the_failure_as_objects() -> Outcome {
    let _guard = CPU_LOCK.read().await;
    let folder = tempfile::tempdir()?;
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let serve = |name: &str, resp: &str| {
        let mut command = Command::new(binary()?);
        command.args(["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--resp", resp]);
        command.env("QUORATE_RENDEZVOUS", folder.path().join(name));
        command.env("QUORATE_LOG_FORMAT", "json").env_remove("QUORATE_LOG");
        Process::start(name, command, folder.path())
    };
    let objects = |log: String| -> Vec<serde_json::Value> {
        log.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    };
    let healthy = serve("healthy", "127.0.0.1:0")?;
    let has_started = || async {
        let log = healthy.log();
        let is_whole = log.contains("quorate::start") && log.ends_with('\n');
        if is_whole { Ok(log) } else { Err(Failure::new(log)) }
    };
    let lines = objects(wait_for("the start", FORM_DEADLINE, has_started).await?);
    let start = lines.iter().find(|line| line["target"] == "quorate::start").unwrap();
    assert!(start["message"].as_str().unwrap().starts_with("the cluster "), "{start}");

    let mut refused = serve("refused", &taken.local_addr()?.to_string())?;
    assert_eq!(refused.wait(FORM_DEADLINE).await?.code(), Some(2));
    assert_eq!(objects(refused.log()).last().unwrap()["level"], "ERROR");
    Ok(())
}

#[tokio::test]
async fn unknown_log_level_or_format_is_refused() -> Outcome {
    for (name, value) in [("QUORATE_LOG", "warning"), ("QUORATE_LOG_FORMAT", "xml")] {
        let mut options = node_options("one");
        options.environment.insert(name.to_owned(), value.to_owned());
        expect_refusal(options, &[name, value]).await?;
    }
    Ok(())
}
