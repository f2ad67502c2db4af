//! The HTTP/1.1 client of the store and of the operator's commands. `ureq-proto` parses the replies.
//!
//! The client follows no redirect, runs no task and has no timeout. Invariant: errors never quote a
//! URL's query, a header or a server's message, because each of them may contain a credential.

use std::io;

use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use ureq_proto::BodyMode;
use ureq_proto::client::state::{RecvBody, RecvResponse};
use ureq_proto::client::{Call, RecvBodyResult, RecvResponseResult, SendRequestResult};
pub use ureq_proto::http::Response;
use url::Url;

use super::tls_client::TlsClient;

const HEAD_BYTES_MAX: usize = 64 << 10;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Returns `true` for the names that always mean this machine.
pub fn is_localhost(name: &str) -> bool {
    name == "localhost" || name.ends_with(".localhost")
}

/// An encoded request, and the parser for its reply.
pub struct Request<'a> {
    head: String,
    body: &'a [u8],
    call: Call<RecvResponse>,
}

impl<'a> Request<'a> {
    /// Returns `None` if a header's value is not valid in HTTP. `Host` defaults to that of `url`.
    pub fn new(method: &str, url: &Url, headers: &[(&str, &str)], body: &'a [u8]) -> Option<Self> {
        // The parser's library logs what it writes at trace level, so it gets a blank request.
        let blank = ureq_proto::http::Request::get("http://blank/").body(()).ok()?;
        let mut call = Call::new(blank).ok()?.proceed();
        call.write(&mut [0; 128]).ok()?;
        let SendRequestResult::RecvResponse(call) = call.proceed().ok()?? else { return None };
        let target = &url[url::Position::BeforePath..url::Position::AfterQuery];
        let mut head = format!("{method} {target} HTTP/1.1\r\n");
        if !headers.iter().any(|(name, _)| *name == "host") {
            let host = &url[url::Position::BeforeHost..url::Position::AfterPort];
            head += &format!("host: {host}\r\n");
        }
        if matches!(method, "PUT" | "POST") {
            head += &format!("content-length: {}\r\n", body.len());
        }
        for (name, value) in headers {
            if value.contains(char::is_control) {
                return None;
            }
            head += &format!("{name}: {value}\r\n");
        }
        Some(Self { head: head + "\r\n", body, call })
    }
}

/// A connection to a server, between two requests.
pub struct Connection {
    stream: Box<dyn Stream>,
    input: Vec<u8>,
}

impl Connection {
    /// Connects to the host of `url`.
    pub async fn open(url: &Url, tls: Option<&TlsClient>) -> io::Result<Self> {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        // Not every resolver knows the names below `localhost`, and none may lead elsewhere.
        let name = if is_localhost(host) { "localhost" } else { host };
        let stream = TcpStream::connect((name, url.port_or_known_default().unwrap_or(0))).await?;
        stream.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match tls {
            Some(tls) => Box::new(tls.connect(host, stream).await?),
            None => Box::new(stream),
        };
        Ok(Self { stream, input: Vec::with_capacity(HEAD_BYTES_MAX) })
    }

    /// Returns `false` if the server has closed the connection, which makes it readable.
    pub fn is_open(&mut self) -> bool {
        self.stream.read_u8().now_or_never().is_none()
    }

    /// Sends a request, and reads the head of the reply.
    pub async fn send(mut self, request: Request<'_>) -> io::Result<Response<Body>> {
        let Request { head, body, mut call } = request;
        let sending = async {
            self.stream.write_all(head.as_bytes()).await?;
            self.stream.write_all(body).await?;
            self.stream.flush().await
        };
        // A server may refuse and close before it has read the body. Its reply then says why.
        let is_sent = sending.await.is_ok();
        let head = loop {
            let (used, head) = call.try_response(&self.input, false).map_err(malformed)?;
            self.input.drain(..used);
            match head {
                Some(head) => break head,
                None if used == 0 => self.fill().await?,
                None => {}
            }
        };
        let (call, is_reusable) = match call.proceed() {
            Some(RecvResponseResult::RecvBody(call)) => (Some(call), is_sent),
            Some(RecvResponseResult::Cleanup(end)) => {
                (None, is_sent && !end.must_close_connection())
            }
            Some(RecvResponseResult::Redirect(_)) | None => (None, false),
        };
        Ok(head.map(|()| Body { connection: self, call, is_reusable }))
    }

    async fn fill(&mut self) -> io::Result<()> {
        if self.input.len() >= HEAD_BYTES_MAX {
            let text = format!("the reply's head exceeds {HEAD_BYTES_MAX} bytes");
            return Err(io::Error::other(text));
        }
        match self.stream.read_buf(&mut self.input).await? {
            0 => Err(io::Error::other("the connection closed before the reply was complete")),
            _ => Ok(()),
        }
    }
}

fn malformed(_: ureq_proto::Error) -> io::Error {
    io::Error::other("the reply is not valid HTTP")
}

/// The unread rest of a reply.
pub struct Body {
    connection: Connection,
    /// Is `None` if the reply has no body.
    call: Option<Call<RecvBody>>,
    is_reusable: bool,
}

impl Body {
    /// Returns `true` if only the end of the connection ends the body. A broken connection then
    /// looks like a shorter body.
    pub fn lacks_length(&self) -> bool {
        self.call.as_ref().is_some_and(|call| matches!(call.body_mode(), BodyMode::CloseDelimited))
    }

    /// Reads some bytes into `output`, which must not be empty. Returns 0 at the end of the body.
    pub async fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        if self.lacks_length() {
            let Connection { stream, input } = &mut self.connection;
            if input.is_empty() {
                return stream.read(output).await;
            }
            let count = input.len().min(output.len());
            output[..count].copy_from_slice(input.drain(..count).as_slice());
            return Ok(count);
        }
        while let Some(call) = self.call.as_mut().filter(|call| !call.can_proceed()) {
            let (used, made) = call.read(&self.connection.input, output).map_err(malformed)?;
            self.connection.input.drain(..used);
            if made > 0 {
                return Ok(made);
            }
            if used == 0 && !call.can_proceed() {
                self.connection.fill().await?;
            }
        }
        Ok(0)
    }

    /// Returns the connection if the whole body was read, and the server takes another request.
    pub fn into_connection(self) -> Option<Connection> {
        let is_open = self.call.is_none_or(|call| {
            matches!(call.proceed(), Some(RecvBodyResult::Cleanup(end)) if !end.must_close_connection())
        });
        (self.is_reusable && is_open && self.connection.input.is_empty()).then_some(self.connection)
    }
}
