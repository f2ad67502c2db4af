//! A non-blocking interface over TCP, TLS and unix sockets.
//!
//! Invariant: bytes count as written only once the kernel has them, even with TLS.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, BytesMut};
use quorate_net::transport::port_tls::RecordLayer;
use tokio::io::{Interest, Ready};
use tokio::net::TcpStream;

use super::unix::UnixStream;

/// One end of a connection, as CLIENT LIST shows it.
#[derive(Clone, Debug)]
pub(super) enum Address {
    Tcp(SocketAddr),
    Unix(Arc<str>),
    /// `quorate cli`, or a client of `quorate proxy`.
    Operator,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "{path}:0"),
            Self::Operator => f.write_str("operator:0"),
        }
    }
}

pub(super) enum Socket {
    Tcp(TcpStream),
    Tls(TcpStream, Box<RecordLayer>),
    Unix(UnixStream),
}

impl Socket {
    /// After [`ErrorKind::WouldBlock`], the next call must begin with the same bytes.
    pub(super) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.try_write(bytes),
            Self::Tls(stream, records) => records.write(stream, bytes),
            Self::Unix(stream) => stream.try_write(bytes),
        }
    }

    /// Appends up to `space` bytes.
    pub(super) fn try_read(&mut self, input: &mut BytesMut, space: usize) -> io::Result<usize> {
        let stream = match self {
            Self::Tcp(stream) => stream,
            Self::Tls(stream, records) => return records.read(stream, input, space),
            Self::Unix(stream) => return stream.try_read_buf(&mut input.limit(space)),
        };
        let mut read = Err(ErrorKind::WouldBlock.into());
        // A short read drained the socket. Clearing readiness saves a syscall that would block.
        let _emptied = stream.try_io(Interest::READABLE, || {
            read = stream.try_read_buf(&mut input.limit(space));
            let is_short = read.as_ref().is_ok_and(|count| (1..space).contains(count));
            if cfg!(unix) && is_short { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        read
    }

    /// Cancel safety: safe.
    pub(super) async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        if matches!(self, Self::Tls(_, records) if records.should_yield()) {
            tokio::task::yield_now().await;
        }
        match self {
            Self::Tls(_, records) if interest.is_readable() && records.has_input() => {
                // Spurious write readiness is harmless.
                Ok(Ready::READABLE | Ready::WRITABLE)
            }
            Self::Tcp(stream) | Self::Tls(stream, _) => stream.ready(interest).await,
            Self::Unix(stream) => stream.ready(interest).await,
        }
    }

    pub(super) const fn is_encrypted(&self) -> bool {
        matches!(self, Self::Tls(..))
    }

    /// Registers a waker for input, which stays registered whatever else the connection awaits.
    pub(super) fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) | Self::Tls(stream, _) => stream.poll_read_ready(context),
            Self::Unix(stream) => stream.poll_read_ready(context),
        }
    }

    pub(super) fn take_error(&self) -> io::Result<Option<io::Error>> {
        match self {
            Self::Tcp(stream) | Self::Tls(stream, _) => stream.take_error(),
            Self::Unix(stream) => stream.take_error(),
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Self::Tls(stream, records) = self {
            records.close(stream);
        }
    }
}
