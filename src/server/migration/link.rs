//! An authenticated connection to Redis.
//!
//! Invariant: bytes that were read but not consumed stay in the buffer, even if a wait is
//! cancelled.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use quorate_data::resp::{Encoder, Value, Version, decode_value, split_reply};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::address::Address;
use super::error::Error;

/// The name of the bridge's connections in Redis' `CLIENT LIST`.
pub(super) const CLIENT_NAME: &str = "quorate-bridge";
/// Timeout for connecting and logging in.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for writes and expected replies. Source: Redis 7.2, `repl-timeout`.
pub(super) const IO_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(250);

trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    pub(super) bytes: BytesMut,
    pub(super) count: usize,
}

impl Pipeline {
    pub(super) fn of(words: &[&[u8]]) -> Self {
        let mut pipeline = Self::default();
        pipeline.push(words);
        pipeline
    }

    pub(super) fn push(&mut self, words: &[&[u8]]) {
        Encoder::new(&mut self.bytes, Version::Resp2).bulk_array(words.iter());
        self.count = self.count.saturating_add(1);
    }

    pub(super) fn select(&mut self, database: u8) {
        self.push(&[b"SELECT", database.to_string().as_bytes()]);
    }
}

pub(super) struct Link {
    socket: Box<dyn Socket>,
    pub(super) buffer: BytesMut,
}

pub(super) async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    timeout(limit, work).await.map_err(|_| timed_out(limit))?
}

pub(super) fn timed_out(time: Duration) -> Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {time:?}")).into()
}

impl Link {
    pub(super) async fn open(address: &Address) -> Result<Self, Error> {
        with_timeout(CONNECT_TIMEOUT, Box::pin(Self::log_in(address))).await
    }

    async fn log_in(address: &Address) -> Result<Self, Error> {
        let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
        stream.set_nodelay(true)?;
        let interval = Duration::from_secs(5);
        let keepalive = TcpKeepalive::new().with_time(interval).with_interval(interval);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        let socket: Box<dyn Socket> = match &address.tls {
            Some(tls) => Box::new(tls.connect(&address.host, stream).await?),
            None => Box::new(stream),
        };
        let mut link = Self { socket, buffer: BytesMut::new() };
        if let Some(password) = &address.password {
            let user = address.user.as_deref().map(str::as_bytes);
            link.request(&[&[&b"AUTH"[..]], user.as_slice(), &[password.reveal()]].concat())
                .await?;
        }
        // Ignore the reply: the bridge also works if the user may not run `CLIENT SETNAME`.
        link.send(&Pipeline::of(&[b"CLIENT", b"SETNAME", CLIENT_NAME.as_bytes()])).await?;
        link.frame().await?;
        Ok(link)
    }

    pub(super) async fn send(&mut self, pipeline: &Pipeline) -> Result<(), Error> {
        with_timeout(IO_TIMEOUT, async {
            self.socket.write_all(&pipeline.bytes).await?;
            Ok(self.socket.flush().await?)
        })
        .await
    }

    /// Sends commands and returns the last reply. Fails at the first reply that is an error.
    pub(super) async fn run(&mut self, pipeline: &Pipeline) -> Result<Value, Error> {
        self.send(pipeline).await?;
        let mut last = Value::Nil;
        for _ in 0..pipeline.count {
            last = with_timeout(IO_TIMEOUT, self.value()).await?;
        }
        Ok(last)
    }

    pub(super) async fn request(&mut self, words: &[&[u8]]) -> Result<Value, Error> {
        self.run(&Pipeline::of(words)).await
    }

    /// Sends a command that replies with text, such as `INFO`.
    pub(super) async fn text(&mut self, words: &[&[u8]]) -> Result<String, Error> {
        let reply = self.request(words).await?;
        let Value::Bulk(text) = reply else {
            return Err(Error::redis(format!("{reply:?}").as_bytes()));
        };
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Receives the next reply, mapping an error reply to `Err`. Cancel safe.
    pub(super) async fn value(&mut self) -> Result<Value, Error> {
        match decode_value(&mut self.frame().await?).map_err(io::Error::other)? {
            Some(Value::Error(text)) => Err(Error::redis(&text)),
            value => Ok(value.unwrap_or(Value::Nil)),
        }
    }

    /// Receives the raw bytes of the next reply. Cancel safe.
    pub(super) async fn frame(&mut self) -> Result<BytesMut, Error> {
        tokio::task::coop::consume_budget().await;
        loop {
            if let Some(frame) = split_reply(&mut self.buffer).map_err(io::Error::other)? {
                return Ok(frame);
            }
            if self.buffer.len() > 64 * 1024 {
                // Each attempt rescans the whole buffer, so let other tasks run.
                tokio::task::yield_now().await;
            }
            self.fill().await?;
        }
    }

    /// Reads more bytes into the buffer. Cancel safe.
    pub(super) async fn fill(&mut self) -> Result<(), Error> {
        self.buffer.reserve(self.buffer.len().max(8 * 1024));
        match self.socket.read_buf(&mut self.buffer).await? {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "Redis has closed it").into()),
            _ => Ok(()),
        }
    }

    /// Discards pending input without waiting. Fails if the connection is known to be closed.
    pub(super) fn discard(&mut self) -> Result<(), Error> {
        while self.fill().now_or_never().transpose()?.is_some() {
            self.buffer.clear();
        }
        Ok(())
    }

    /// Reads the next line, skipping the empty lines that Redis sends as keepalives.
    pub(super) async fn line(&mut self) -> Result<String, Error> {
        const LINE_MAX: usize = 4096;
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.buffer) {
                let line = self.buffer.split_to(end.saturating_add(1));
                if !line.trim_ascii().is_empty() {
                    return Ok(String::from_utf8_lossy(line.trim_ascii()).into_owned());
                }
            } else if self.buffer.len() > LINE_MAX {
                return Err(Error::redis(&self.buffer));
            } else {
                with_timeout(IO_TIMEOUT, self.fill()).await?;
            }
        }
    }
}

pub(super) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}
