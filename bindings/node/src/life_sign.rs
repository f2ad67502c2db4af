//! A TCP port that shows other processes that this one is alive. `lib/life-sign.cjs` reads it.
//!
//! The kernel accepts connections for a stopped process and refuses them for a dead one, which UDP
//! cannot show. Invariant: the port reads nothing. It writes the node's id and one word, and closes
//! the connection.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use napi::Result;
use napi_derive::napi;
use quorate::Node;
use tokio::net::TcpListener;

use crate::classes::NativeNode;
use crate::port::Port;
use crate::value::Value;

/// The pause after a failed `accept`, as when the process has no file descriptors left.
const RETRY_DELAY: Duration = Duration::from_millis(100);

async fn answer(listener: TcpListener, node: &Node, port: &Port) {
    loop {
        match listener.accept().await.and_then(|(socket, _)| socket.into_std()) {
            Ok(mut socket) => {
                let line = format!("{} {}\n", node.id(), port.liveness.state());
                // A new connection has space for the line, so this only fails if the reader is gone.
                let _closed = socket.write_all(line.as_bytes());
            }
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

async fn bind(node: &Node) -> std::io::Result<(TcpListener, SocketAddr)> {
    let mut address = node.address();
    address.set_port(0);
    let listener = TcpListener::bind(address).await?;
    let address = listener.local_addr()?;
    Ok((listener, address))
}

#[napi]
impl NativeNode {
    /// Opens a sign at the node's IP address, until `end_respond` or the end of the node. Resolves
    /// to `[host, port, node, limitMs]`, or to null if that address cannot be bound, or if
    /// `hangTimeoutMs` is 0.
    ///
    /// # Errors
    /// Fails if the runtime cannot be started.
    #[napi]
    pub fn open_sign(&self, call: u32, number: u32) -> Result<()> {
        let port = Arc::clone(&self.port);
        let limit = port.liveness.hang_timeout();
        if limit.is_zero() {
            port.answer(call, Value::Null);
            return Ok(());
        }
        let begin = self.spawn_listener(number, async move |(listener, node): (_, Node)| {
            tokio::select! {
                () = node.ends() => {}
                () = answer(listener, &node, &port) => {}
            }
        })?;
        self.with_node(call, async move |node| match bind(&node).await {
            Ok((listener, address)) => {
                let id = Value::text(node.id().to_string());
                begin((listener, node));
                let host = Value::text(address.ip().to_string());
                let limit = Value::number(limit.as_millis());
                Value::Array(vec![host, Value::number(address.port()), id, limit])
            }
            Err(error) => {
                tracing::info!(%error, "no life sign: others take this process for dead if it is stopped");
                Value::Null
            }
        })
    }
}
