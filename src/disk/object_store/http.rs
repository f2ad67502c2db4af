//! Requests to one endpoint, with reused connections and bounded replies.
//!
//! Errors never quote a URL's query, a header or a server's message, because each of them may
//! contain a credential.

use std::io;
use std::path::Path;

use parking_lot::Mutex;
use quorate_base::time::timeouts::SILENCE_TIMEOUT;
use quorate_net::transport::http_client::{Body, Connection, Request, Response, is_localhost};
use quorate_net::transport::tls_client::{TlsClient, is_untrusted};
use tokio::time::Instant;
use url::{Host, Url};

use super::{Environment, Error, OBJECT_BYTES_MAX, too_large};

const READ_BYTES: usize = 64 << 10;
const IDLE_CONNECTIONS_MAX: usize = 8;

pub(super) type Reply = Response<Vec<u8>>;

pub(super) struct Endpoint {
    pub(super) url: Url,
    tls: Option<TlsClient>,
    idle: Mutex<Vec<(Instant, Connection)>>,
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
        let request = Request::new(method, url, headers, body).ok_or_else(|| {
            Error::Failed(format!("a credential or version for {host} is not valid in HTTP"))
        })?;
        let connection = self.connect().await.map_err(|error| {
            let hint = if is_untrusted(&error) {
                "; install ca-certificates or set AWS_CA_BUNDLE"
            } else {
                ""
            };
            Error::Failed(format!("cannot connect to {host}: {error}{hint}"))
        })?;
        let exchange = async { self.read_reply(connection.send(request).await?).await };
        exchange.await.map_err(|error| Error::from_io(host, &error).in_doubt())
    }

    async fn connect(&self) -> io::Result<Connection> {
        let is_usable = |(since, it): &mut (Instant, Connection)| {
            since.elapsed() < SILENCE_TIMEOUT && it.is_open()
        };
        self.idle.lock().retain_mut(is_usable);
        if let Some((_, connection)) = self.idle.lock().pop() {
            return Ok(connection);
        }
        Connection::open(&self.url, self.tls.as_ref()).await
    }

    /// Reads the whole body, and keeps the connection for the next request.
    async fn read_reply(&self, reply: Response<Body>) -> io::Result<Reply> {
        let (head, mut body) = reply.into_parts();
        if body.lacks_length() {
            return Err(io::Error::other(format!("the reply ({}) has no length", head.status)));
        }
        let mut bytes = Vec::new();
        let mut buffer = vec![0; READ_BYTES];
        while let count @ 1.. = body.read(&mut buffer).await? {
            if bytes.len() + count > OBJECT_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, too_large(&"the reply")));
            }
            bytes.extend_from_slice(&buffer[..count]);
        }
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.extend(body.into_connection().map(|connection| (Instant::now(), connection)));
        }
        Ok(Response::from_parts(head, bytes))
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
