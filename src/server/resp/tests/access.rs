//! TLS and the unix socket.

use std::path::Path;

use quorate_net::transport::Tls;
use quorate_net::transport::fixtures::issue;
use quorate_net::transport::tls_client::TlsClient;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader};

use super::*;

async fn open(config: Config, clients_max: usize) -> Result<Server, super::super::Error> {
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = Config { listen, clients_max, ..config };
    Server::bind_backend(FakeNode::new(Patterns::new(&[])), None, config).await
}

async fn open_tls(tls: &Tls, clients_max: usize) -> Server {
    open(Config { tls: Some(tls.clone()), ..Config::default() }, clients_max).await.unwrap()
}

/// Returns a client that trusts the CA currently in `folder`.
fn client(folder: &Path, identity: Option<&Tls>) -> TlsClient {
    let identity =
        identity.map(|identity| (identity.certificate_file.as_path(), identity.key_file.as_path()));
    TlsClient::new(Some(&folder.join("authorities.pem")), identity).unwrap()
}

async fn connect(
    server: &Server,
    client: &TlsClient,
) -> Option<impl AsyncRead + AsyncWrite + Unpin + use<>> {
    client.connect("localhost", TcpStream::connect(server.address()).await.unwrap()).await.ok()
}

/// The first line of the reply to PING; empty if the connection ends.
async fn ping(stream: Option<impl AsyncRead + AsyncWrite + Unpin>) -> String {
    let mut line = String::new();
    if let Some(mut stream) = stream {
        let _ended = stream.write_all(b"PING\r\n").await;
        let _ended = timeout(TIMEOUT, BufReader::new(stream).read_line(&mut line)).await.unwrap();
    }
    line.trim_end().to_owned()
}

#[tokio::test]
async fn large_values_and_pipelines_pass_through_tls_whole() {
    let folder = tempfile::tempdir().unwrap();
    let server = open_tls(&issue(folder.path()), 10).await;
    let mut stream = connect(&server, &client(folder.path(), None)).await.unwrap();
    let value: Vec<u8> = (0..=250).cycle().take(3_000_001).collect();
    let bulk = [format!("${}\r\n", value.len()).as_bytes(), &value, b"\r\n"].concat();
    let gets = b"GET k\r\nPING\r\n".repeat(6);
    let request = [&b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n"[..], &bulk, &gets, b"QUIT\r\n"].concat();
    stream.write_all(&request).await.unwrap();
    stream.flush().await.unwrap();
    let mut replies = Vec::new();
    timeout(TIMEOUT, stream.read_to_end(&mut replies)).await.unwrap().unwrap();
    let got = [&bulk[..], b"+PONG\r\n"].concat().repeat(6);
    assert!(replies == [&b"+OK\r\n"[..], &got, b"+OK\r\n"].concat());
}

#[tokio::test]
async fn client_certificates_are_required_or_optional_and_always_checked() {
    let folder = tempfile::tempdir().unwrap();
    let elsewhere = tempfile::tempdir().unwrap();
    let mut tls = issue(folder.path());
    let foreign = issue(elsewhere.path());
    tls.authorities_file = Some(folder.path().join("authorities.pem"));
    for (is_optional, without) in [(false, ""), (true, "+PONG")] {
        tls.client_certificate_optional = is_optional;
        let server = open_tls(&tls, 10).await;
        for (identity, reply) in [(Some(&tls), "+PONG"), (None, without), (Some(&foreign), "")] {
            assert_eq!(ping(connect(&server, &client(folder.path(), identity)).await).await, reply);
        }
        let listen = "0.0.0.0:0".parse().unwrap();
        let exposed = Config { listen, tls: Some(tls.clone()), ..Config::default() };
        assert_eq!(exposed.check().is_err(), is_optional);
    }
}

#[tokio::test]
async fn plaintext_stalled_and_excess_clients_are_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let mut tls = issue(folder.path());
    let client = client(folder.path(), None);
    let server = open_tls(&tls, 1).await;
    let _first = connect(&server, &client).await.unwrap();
    assert_eq!(ping(connect(&server, &client).await).await, "-ERR max number of clients reached");
    let server = open_tls(&tls, 10).await;
    let plain = TcpStream::connect(server.address()).await.ok();
    assert_eq!(ping(plain).await, "-ERR this port needs TLS; connect with rediss://");
    tls.handshake_timeout = Duration::from_millis(20);
    let server = open_tls(&tls, 10).await;
    for beginning in [&[][..], &[22, 3, 1, 1], &[22; 64]] {
        let mut stream = TcpStream::connect(server.address()).await.unwrap();
        stream.write_all(beginning).await.unwrap();
        let _ended = timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.unwrap();
    }
}

#[tokio::test]
async fn certificate_reload_keeps_open_connections() {
    let folder = tempfile::tempdir().unwrap();
    let server = open_tls(&issue(folder.path()), 10).await;
    let old = client(folder.path(), None);
    let early = connect(&server, &old).await;
    issue(folder.path());
    let new = client(folder.path(), None);
    let renewed = async {
        while connect(&server, &new).await.is_none() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TIMEOUT, renewed).await.unwrap();
    assert!(connect(&server, &old).await.is_none());
    assert_eq!(ping(early).await, "+PONG");
}

#[cfg(unix)]
#[tokio::test]
async fn unix_socket_replaces_only_stale_file_and_is_removed_on_shutdown() {
    use std::os::unix::fs::PermissionsExt;

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("r.sock");
    let access = || Config { unix_socket: Some(path.clone()), ..Config::default() };
    let refusal = async || open(access(), 10).await.unwrap_err().to_string();
    std::fs::write(&path, "data").unwrap();
    assert!(refusal().await.ends_with("a file that is no socket has this path"));
    std::fs::remove_file(&path).unwrap();
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let server = open(access(), 10).await.unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(refusal().await.ends_with("another process listens there"));
    assert_eq!(ping(tokio::net::UnixStream::connect(&path).await.ok()).await, "+PONG");
    server.shutdown().await;
    assert!(!path.exists());
}
