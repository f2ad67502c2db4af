//! HTTP client for operator requests to a node.
//!
//! A refusal is reported with the node's own message, with terminal control characters replaced.

use std::io::{self, Read};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_net::transport::http_client::{self, Connection, Response};
use quorate_net::transport::tls_client::{TlsClient, certificate_error};
use tokio::runtime::Runtime;
use tokio::time::timeout;
use url::Url;

use super::arguments::HttpAccess;
use super::{Failure, plain, token};
use crate::node::config::Password;
use crate::node::monitoring::operator::Request;
use crate::server::http::token::HEADER as TOKEN_HEADER;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;

/// The TLS settings and login for an HTTP port.
#[derive(Clone, Default)]
pub(super) struct Credentials {
    tls: Option<TlsClient>,
    /// The value of the `Authorization` header.
    login: Option<String>,
    /// Whether `Host` says `localhost`, whatever the URL names.
    hides_host: bool,
}

impl Credentials {
    pub(super) fn read(base: &str, flags: &HttpAccess) -> Result<Self, Failure> {
        let mut credentials = Self::default();
        let trusted = flags.tls_ca_cert_file.as_deref();
        let identity = flags.tls_cert_file.as_deref().zip(flags.tls_key_file.as_deref());
        if base.starts_with("https://") {
            let tls = TlsClient::with_pins(trusted, identity);
            credentials.tls = Some(tls.map_err(|error| Failure::Usage(error.to_string()))?);
        } else if trusted.is_some() || identity.is_some() {
            return Err(Failure::Usage("the --tls flags need --http with an https:// URL".into()));
        }
        if let Some(path) = &flags.password_file {
            let unreadable = |error| Failure::Usage(format!("{}: {error}", path.display()));
            let password = Password::read(path).map_err(unreadable)?;
            credentials.login = Some(basic(flags.user.as_deref().unwrap_or(""), password.reveal()));
        }
        Ok(credentials)
    }
}

fn basic(user: &str, password: &[u8]) -> String {
    format!("Basic {}", BASE64_STANDARD.encode([user.as_bytes(), b":", password].concat()))
}

/// Requests `url` and returns the response text. Uses `POST` if `header` is given, else `GET`.
///
/// # Errors
/// Fails if the node does not respond or refuses the request.
pub fn ask(url: &str, header: Option<(&str, &str)>) -> Result<String, Failure> {
    read_text(url, &mut send_checked(url, &Credentials::default(), header, TIMEOUT)?)
}

pub(super) fn request(
    base: &str,
    credentials: &Credentials,
    request: Request,
) -> Result<impl Read + use<>, Failure> {
    let (path, header, limit) = match request {
        Request::Status => ("status", None, STATUS_TIMEOUT),
        Request::Recover => ("recover", Some(("quorate-recover", "yes")), TIMEOUT),
        Request::RecoverDryRun => ("recover/dry-run", Some(("quorate-recover", "yes")), TIMEOUT),
        Request::Backup => ("backup", None, TIMEOUT),
        Request::Rdb => ("backup?format=rdb", None, TIMEOUT),
        Request::Keys | Request::Monitor | Request::Redis => {
            return Err(Failure::Usage("the HTTP port does not have this command".to_owned()));
        }
    };
    Ok(send_checked(&format!("{base}/{path}"), credentials, header, limit)?.into_body())
}

/// Returns `true` if nothing listens at `base`.
pub(super) fn is_closed(base: &str) -> bool {
    let result = send(&format!("{base}/healthz"), &Credentials::default(), None, STATUS_TIMEOUT);
    result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// The body of a reply. A read blocks for at most `limit`.
struct Body {
    unread: http_client::Body,
    limit: Duration,
    runtime: Runtime,
}

impl Read for Body {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        if output.is_empty() {
            return Ok(0);
        }
        self.runtime.block_on(async { timeout(self.limit, self.unread.read(output)).await? })
    }
}

/// `limit` bounds the wait for the head of the reply, and then that for each part of its body.
fn send(
    url: &str,
    credentials: &Credentials,
    header: Option<(&str, &str)>,
    limit: Duration,
) -> io::Result<Response<Body>> {
    let url = Url::parse(url).map_err(io::Error::other)?;
    let tls = match (url.scheme(), &credentials.tls) {
        ("http", _) => None,
        ("https", Some(tls)) => Some(tls),
        _ => return Err(io::Error::other("this command does not support the URL's scheme")),
    };
    let own_login = url.password().map(|password| basic(url.username(), password.as_bytes()));
    let login = credentials.login.as_ref().or(own_login.as_ref());
    let mut headers = Vec::from_iter(header);
    headers.extend(login.map(|login| ("authorization", login.as_str())));
    headers.extend(credentials.hides_host.then_some(("host", "localhost")));
    let method = if header.is_some() { "POST" } else { "GET" };
    let request = http_client::Request::new(method, &url, &headers, &[])
        .ok_or_else(|| io::Error::other("a header has a control character"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let exchange = async { Connection::open(&url, tls).await?.send(request).await };
    let response = runtime.block_on(async { timeout(limit, exchange).await? })?;
    Ok(response.map(|unread| Body { unread, limit, runtime }))
}

/// Like [`send`], but fails unless the status is 200. After a refusal, which has no effect, it tries
/// without the host's name, and then with the node's token.
fn send_checked(
    url: &str,
    credentials: &Credentials,
    header: Option<(&str, &str)>,
    limit: Duration,
) -> Result<Response<Body>, Failure> {
    let failed = |error| request_error(url, &error);
    let mut credentials = credentials.clone();
    let mut response = send(url, &credentials, header, limit).map_err(failed)?;
    // The port guards against DNS rebinding, which only a browser is open to.
    let lacks_token = credentials.login.is_none() && !response.headers().contains_key(TOKEN_HEADER);
    if response.status() == 403 || (response.status() == 401 && lacks_token) {
        credentials.hides_host = true;
        response = send(url, &credentials, header, limit).map_err(failed)?;
    }
    if response.status() == 401 && credentials.login.is_none() {
        let paths = response.headers().get_all(TOKEN_HEADER);
        let found =
            paths.iter().find_map(|path| token::read(str::from_utf8(path.as_bytes()).ok()?, url));
        if let Some((url, token)) = found {
            credentials.login = Some(basic("", token.as_bytes()));
            response = send(&url, &credentials, header, limit).map_err(failed)?;
        }
    }
    if response.status() == 200 {
        return Ok(response);
    }
    Err(Failure::Fatal(match read_text(url, &mut response)?.trim() {
        "" => format!("{url}: {}", response.status()),
        reason => plain(reason),
    }))
}

fn read_text(url: &str, response: &mut Response<Body>) -> Result<String, Failure> {
    let text = io::read_to_string(response.body_mut().take(RESPONSE_BYTES_MAX));
    text.map_err(|error| request_error(url, &error))
}

fn request_error(url: &str, error: &io::Error) -> Failure {
    let advice = match certificate_error(error).is_some() {
        true => ". --tls-ca-cert-file takes the authority's certificate, or the port's own",
        false => "",
    };
    Failure::Fatal(format!("request to {url} failed: {error}{advice}"))
}
