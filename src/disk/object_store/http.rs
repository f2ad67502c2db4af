//! HTTP/1.1 to one endpoint, with reused connections and bounded replies.
//!
//! The client follows no redirect and runs no task. Errors never quote a URL's query, a header or a
//! server's message, because each of them may contain a credential.

use std::io;
use std::path::Path;

use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_base::time::timeouts::SILENCE_TIMEOUT;
use quorate_net::transport::tls_client::{TlsClient, is_untrusted};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;
use ureq_proto::BodyMode;
use ureq_proto::client::state::RecvResponse;
use ureq_proto::client::{Call, RecvBodyResult, RecvResponseResult, SendRequestResult};
use ureq_proto::http::{Request, Response};
use url::{Host, Url};

use super::{Environment, Error, OBJECT_BYTES_MAX, too_large};

const HEAD_BYTES_MAX: usize = 64 << 10;
const IDLE_CONNECTIONS_MAX: usize = 8;

pub(super) type Reply = Response<Vec<u8>>;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(super) struct Endpoint {
    pub(super) url: Url,
    tls: Option<TlsClient>,
    idle: Mutex<Vec<(Instant, Box<dyn Stream>)>>,
}

impl Endpoint {
    /// Uses `url`. Plain HTTP needs a loopback host or `allow_http`.
    pub(super) fn new(
        what: &str,
        url: &str,
        allow_http: bool,
        lookup: Environment<'_>,
    ) -> Result<Self, Error> {
        let invalid = |rule| Error::Invalid(format!("{what} must be {rule}"));
        let url = Url::parse(url)
            .ok()
            .filter(|url| {
                matches!(url.scheme(), "http" | "https") && !url.authority().contains('@')
            })
            .ok_or_else(|| invalid("an https:// or http:// URL without a user or password"))?;
        let is_loopback = match url.host() {
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.is_loopback(),
            Some(Host::Domain(name)) => is_localhost(name),
            None => false,
        };
        let allowed =
            lookup("AWS_ALLOW_HTTP").is_some_and(|v| v == "1" || v.eq_ignore_ascii_case("true"));
        let tls = if url.scheme() == "https" {
            let client = TlsClient::new(lookup("AWS_CA_BUNDLE").as_deref().map(Path::new), None);
            Some(client.map_err(|error| Error::Invalid(format!("AWS_CA_BUNDLE: {error}")))?)
        } else if is_loopback || allow_http || allowed {
            None
        } else {
            return Err(invalid("https:// or on loopback, unless AWS_ALLOW_HTTP is true"));
        };
        Ok(Self { url, tls, idle: Mutex::default() })
    }

    /// Sends one request. The caller sets the deadline.
    pub(super) async fn send(
        &self,
        method: &str,
        url: &Url,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Reply, Error> {
        let host = self.url.authority();
        let (head, call) = encode(method, url, headers, body.len()).ok_or_else(|| {
            Error::Failed(format!("a credential or version for {host} is not valid in HTTP"))
        })?;
        let mut stream = self.connect().await.map_err(|error| {
            let hint = if is_untrusted(&error) {
                "; install ca-certificates or set AWS_CA_BUNDLE"
            } else {
                ""
            };
            Error::Failed(format!("cannot connect to {host}: {error}{hint}"))
        })?;
        let sending = async {
            stream.write_all(&head).await?;
            stream.write_all(body).await?;
            stream.flush().await
        };
        // A server may refuse and close before it has read the body. Its reply then says why.
        let sent = sending.await.is_ok();
        let (reply, reusable) = receive(&mut *stream, call)
            .await
            .map_err(|error| Error::from_io(host, &error).in_doubt())?;
        let mut idle = self.idle.lock();
        if sent && reusable && idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((Instant::now(), stream));
        }
        Ok(reply)
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        self.idle.lock().retain_mut(|(since, stream)| {
            // An idle connection is readable if the server has closed it.
            since.elapsed() < SILENCE_TIMEOUT && stream.read_u8().now_or_never().is_none()
        });
        if let Some((_, stream)) = self.idle.lock().pop() {
            return Ok(stream);
        }
        let host = self.url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let port = self.url.port_or_known_default().unwrap_or_default();
        // Not every resolver knows the names below `localhost`, and none may lead elsewhere.
        let name = if is_localhost(host) { "localhost" } else { host };
        let stream = TcpStream::connect((name, port)).await?;
        stream.set_nodelay(true)?;
        Ok(match &self.tls {
            Some(tls) => Box::new(tls.connect(host, stream).await?),
            None => Box::new(stream),
        })
    }

    /// Describes a reply by its status and its error code.
    pub(super) fn describe(&self, reply: &Reply) -> String {
        let is_word = |text: &str| text.len() <= 64 && super::is_plain_path(text);
        let mut text = format!("{} answered {}", self.url.authority(), reply.status());
        if let Some(code) = element(reply, "Code").filter(|code| is_word(code)) {
            text += &format!(" ({code})");
        }
        if let Some(region) = header(reply, "x-amz-bucket-region").filter(|name| is_word(name)) {
            text += &format!("; the bucket's region is {region}");
        }
        text
    }
}

fn is_localhost(name: &str) -> bool {
    name == "localhost" || name.ends_with(".localhost")
}

/// Returns the head of a request, and the parser for its reply.
fn encode(
    method: &str,
    url: &Url,
    headers: &[(&str, &str)],
    length: usize,
) -> Option<(Vec<u8>, Call<RecvResponse>)> {
    // The parser's library logs what it writes at trace level, so it gets a blank request.
    let blank = Request::get("http://store/").body(()).ok()?;
    let mut call = Call::new(blank).ok()?.proceed();
    call.write(&mut [0; 128]).ok()?;
    let SendRequestResult::RecvResponse(call) = call.proceed().ok()?? else { return None };
    let target = &url[url::Position::BeforePath..url::Position::AfterQuery];
    let mut head = format!("{method} {target} HTTP/1.1\r\nhost: {}\r\n", url.authority());
    if matches!(method, "PUT" | "POST") {
        head += &format!("content-length: {length}\r\n");
    }
    for (name, value) in headers {
        if value.contains(char::is_control) {
            return None;
        }
        head += &format!("{name}: {value}\r\n");
    }
    Some(((head + "\r\n").into_bytes(), call))
}

/// Reads a reply, and says whether the connection can be used again.
async fn receive(
    stream: &mut dyn Stream,
    mut call: Call<RecvResponse>,
) -> io::Result<(Reply, bool)> {
    let malformed = |_| io::Error::other("the reply is not valid HTTP");
    let mut input = Vec::with_capacity(HEAD_BYTES_MAX);
    let mut reply = loop {
        let (used, head) = call.try_response(&input, false).map_err(malformed)?;
        input.drain(..used);
        match head {
            Some(head) => break head.map(|()| Vec::new()),
            None if used == 0 => fill(stream, &mut input).await?,
            None => {}
        }
    };
    let mut call = match call.proceed() {
        Some(RecvResponseResult::RecvBody(call)) => call,
        Some(RecvResponseResult::Cleanup(end)) => {
            return Ok((reply, input.is_empty() && !end.must_close_connection()));
        }
        Some(RecvResponseResult::Redirect(_)) | None => return Ok((reply, false)),
    };
    if matches!(call.body_mode(), BodyMode::CloseDelimited) {
        // A broken connection would look like a shorter object.
        return Err(io::Error::other(format!("the reply ({}) has no length", reply.status())));
    }
    let mut output = vec![0; HEAD_BYTES_MAX];
    while !call.can_proceed() {
        let (used, made) = call.read(&input, &mut output).map_err(malformed)?;
        input.drain(..used);
        if reply.body().len() + made > OBJECT_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, too_large(&"the reply")));
        }
        reply.body_mut().extend_from_slice(&output[..made]);
        if used == 0 && !call.can_proceed() {
            fill(stream, &mut input).await?;
        }
    }
    let open = matches!(call.proceed(), Some(RecvBodyResult::Cleanup(end)) if !end.must_close_connection());
    Ok((reply, open && input.is_empty()))
}

async fn fill(stream: &mut dyn Stream, input: &mut Vec<u8>) -> io::Result<()> {
    if input.len() >= HEAD_BYTES_MAX {
        return Err(io::Error::other(format!("the reply's head exceeds {HEAD_BYTES_MAX} bytes")));
    }
    match stream.read_buf(input).await? {
        0 => Err(io::Error::other("the connection closed before the reply was complete")),
        _ => Ok(()),
    }
}

pub(super) fn header<'a>(reply: &'a Reply, name: &str) -> Option<&'a str> {
    reply.headers().get(name)?.to_str().ok()
}

pub(super) fn xml(reply: &Reply) -> Option<roxmltree::Document<'_>> {
    let options = roxmltree::ParsingOptions { nodes_limit: 100_000, ..Default::default() };
    roxmltree::Document::parse_with_options(str::from_utf8(reply.body()).ok()?, options).ok()
}

/// Returns the text of the first XML element with this name.
pub(super) fn element(reply: &Reply, name: &str) -> Option<String> {
    xml(reply)?.descendants().find(|node| node.has_tag_name(name))?.text().map(str::to_owned)
}
