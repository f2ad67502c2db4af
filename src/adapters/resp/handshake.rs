//! A client of a port with TLS, until its handshake is done.
//!
//! Invariant: each handshake holds a place of `resp.clients_max`, or one of a few places for clients that are refused.

use std::io::ErrorKind;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::registry::ClientHandle;
use super::socket::Socket;
use crate::transport::port_tls::{MaybeTlsStream, TlsServer, send_and_close};

/// How many clients beyond `resp.clients_max` get a handshake at once, to be told so. Further ones see only the end.
const REFUSALS_MAX: usize = 16;

/// The TLS side of a port.
pub(super) struct Handshakes {
    pub(super) server: Arc<TlsServer>,
    refusals: Arc<Semaphore>,
}

impl Handshakes {
    pub(super) fn new(server: Arc<TlsServer>) -> Self {
        Self { server, refusals: Arc::new(Semaphore::new(REFUSALS_MAX)) }
    }

    /// Gives the socket behind the handshake, or logs why there is none.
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
            // Health checks and other nodes only look whether the port is open.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {}
            Err(error) => tracing::info!(%client, %error, "resp: no TLS handshake"),
        }
        None
    }

    /// Gives the task that sends a client `refusal`, if there is a place for one.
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
