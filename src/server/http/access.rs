//! The TLS handshake of the HTTP port.
//!
//! Invariant: with TLS enabled, plaintext is accepted only from this machine, and only if client
//! certificates are not required.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_net::transport::port_tls::{MaybeTlsStream, TlsServer, send_and_close};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::{Config, Error};

impl Config {
    pub(super) fn tls_server(&self) -> Result<Option<Arc<TlsServer>>, Error> {
        let server = self.tls.as_ref().map(TlsServer::new).transpose();
        server.map_err(|error| Error::Tls(error.to_string()))
    }
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

const NEEDS_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n\
    This port needs TLS. Use https://, or give quorate the cluster's --url in place of --http.\n";

/// Performs the TLS handshake, or accepts plaintext where that is allowed.
pub(super) async fn handshake(
    server: Arc<TlsServer>,
    stream: TcpStream,
    address: SocketAddr,
    is_local: bool,
) -> io::Result<Box<dyn Stream>> {
    let error = match server.accept(stream).await {
        Ok(MaybeTlsStream::Secure(secure)) => return Ok(Box::new(secure.into_stream())),
        Ok(MaybeTlsStream::Plain(stream))
            if is_local && !server.settings().requires_certificate() =>
        {
            return Ok(Box::new(stream));
        }
        Ok(MaybeTlsStream::Plain(stream)) => {
            send_and_close(stream, NEEDS_TLS).await;
            io::Error::other("the client does not use TLS")
        }
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Err(error),
        Err(error) => error,
    };
    tracing::info!(client = %address, %error, "http: no TLS handshake");
    Err(error)
}
