//! Serves a Redis connection of `quorate cli` or `quorate proxy`, which arrives on the cluster port.
//!
//! ```text
//! operator ─► byte stream ─► a pair of loopback sockets ─► the connection's driver
//! ```
//!
//! The stream begins with a password, after its length in two bytes. A client that logs in with it
//! has all rights, as the holder of the cluster's secret does. If it is empty, the cluster's Redis
//! users decide, and a node whose own Redis port asks for a login refuses the stream.
//!
//! The driver needs a real socket, which is why the bytes pass through loopback. Invariant: no port
//! stays open, and no other program can take the place of the operator's socket.

use std::io;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::time::beat;
use quorate_net::tunnel::ByteStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::backend::Backend;
use super::config::{Config, Password};
use super::server::{Shared, serve_client};
use super::socket::{Address, Socket};
use crate::node::Node;

/// How long the operator may take to send the password.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);
const NEEDS_PASSWORD: &[u8] =
    b"-DENIED the cluster's own Redis port needs a login, so give the proxy --password-file\r\n";

/// Lets `node` answer the Redis connections of operators.
pub(crate) fn serve_operators(node: &Node) {
    node.set_redis_service(|node, stream| Box::pin(serve(node, stream)));
}

async fn serve(node: Node, mut stream: ByteStream) -> io::Result<()> {
    let setup = async { io::Result::Ok((read_password(&mut stream).await?, socket_pair().await?)) };
    let (password, (mut outer, inner)) = timeout(SETUP_TIMEOUT, setup).await??;
    if password.is_none() && node.port_auth().has_credentials() {
        return stream.write_all(NEEDS_PASSWORD).await;
    }
    let address = inner.local_addr()?;
    let config = Config { listen: address, cluster: false, ..Config::default() };
    let shared = Arc::new(Shared::new(Arc::new(node.clone()), address, config, password));
    // An operator is no client of the game, so it must not count for a start or a hand-over.
    let client = node.consensus().clients().enter();
    let id = node.client_id_base().saturating_add(client.number());
    let registration = shared.registry.register(id, Address::Operator, Address::Tcp(address));
    let registration = registration.ok_or(io::ErrorKind::ConnectionRefused)?;
    let serving = serve_client(Socket::Tcp(inner), Arc::clone(&shared), client, registration);
    // When the relay ends, the driver sees its socket close, and cleans up as for any client.
    let relay = async move {
        let relayed = copy_bidirectional(&mut stream, &mut outer).await;
        if relayed.is_err() {
            // The reset makes the driver put back an element that the operator may not have got.
            socket2::SockRef::from(&outer).set_linger(Some(Duration::ZERO))?;
        }
        relayed
    };
    let mut both = pin!(async { tokio::join!(Box::pin(serving), relay).1 });
    let mut sample_timer = beat::every(Duration::from_secs(1));
    loop {
        tokio::select! {
            relayed = &mut both => return relayed.map(drop),
            _ = sample_timer.tick() => shared.stats.sample(&shared.traffic.counts),
        }
    }
}

async fn read_password(stream: &mut ByteStream) -> io::Result<Option<Password>> {
    let mut password = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut password).await?;
    let password = Password::new(String::from_utf8(password).map_err(io::Error::other)?);
    Ok(Some(password).filter(|it| !it.is_empty()))
}

/// Returns the two ends of a TCP connection over loopback.
async fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let outer = TcpStream::connect(listener.local_addr()?).await?;
    loop {
        let (inner, peer) = listener.accept().await?;
        if peer == outer.local_addr()? {
            outer.set_nodelay(true)?;
            inner.set_nodelay(true)?;
            return Ok((outer, inner));
        }
    }
}
