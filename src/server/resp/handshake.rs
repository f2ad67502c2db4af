//! TLS handshakes of the Redis port.
//!
//! Invariant: each handshake counts against either `resp.clients_max` or `REFUSALS_MAX`.

use std::io::ErrorKind;
use std::sync::Arc;

use quorate_net::transport::port_tls::{MaybeTlsStream, TlsServer, send_and_close};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::registry::ClientHandle;
use super::socket::Socket;

/// Concurrent handshakes allowed just to report that `resp.clients_max` is reached. Further clients
/// are disconnected without an error.
const REFUSALS_MAX: usize = 16;

pub(super) struct Handshakes {
    pub(super) server: Arc<TlsServer>,
    refusals: Arc<Semaphore>,
}

impl Handshakes {
    pub(super) fn new(server: Arc<TlsServer>) -> Self {
        Self { server, refusals: Arc::new(Semaphore::new(REFUSALS_MAX)) }
    }

    /// Performs the handshake. On failure, logs the reason and returns `None`.
    pub(super) async fn accept(&self, stream: TcpStream, handle: &ClientHandle) -> Option<Socket> {
        let result = tokio::select! {
            biased;
            () = handle.killed() => return None,
            result = self.server.accept(stream) => result,
        };
        let client = &handle.address;
        match result {
            Ok(MaybeTlsStream::Secure(secure)) => {
                let (stream, records) = secure.into_parts();
                return Some(Socket::Tls(stream, records));
            }
            Ok(MaybeTlsStream::Plain(stream)) => {
                tracing::info!(%client, "resp: no TLS handshake: the client does not use TLS");
                send_and_close(stream, b"-ERR this port needs TLS; connect with rediss://\r\n")
                    .await;
            }
            // Health checks and other nodes only probe whether the port is open.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {}
            Err(error) => tracing::info!(%client, %error, "resp: no TLS handshake"),
        }
        None
    }

    /// Returns a future that sends `refusal` over TLS, or `None` if too many are in progress.
    pub(super) fn refuse(
        &self,
        stream: TcpStream,
        refusal: &'static [u8],
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let permit = Arc::clone(&self.refusals).try_acquire_owned().ok()?;
        let server = Arc::clone(&self.server);
        Some(async move {
            if let Ok(MaybeTlsStream::Secure(secure)) = server.accept(stream).await {
                send_and_close(secure.into_stream(), refusal).await;
            }
            drop(permit);
        })
    }
}
