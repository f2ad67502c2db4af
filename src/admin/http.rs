//! HTTP client for operator requests to a node.
//!
//! A refusal is reported with the node's own message, with terminal control characters replaced.

use std::io::{self, Read};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_net::transport::tls_client::TlsClient;
use quorate_net::transport::tls_client::certificate_error;
use ureq::http::{Request as HttpRequest, Response};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{Connector, TcpConnector};
use ureq::{Agent, Body};

use super::arguments::HttpAccess;
use super::https::Https;
use super::{Failure, plain, token};
use crate::node::config::Password;
use crate::node::operator::Request;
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
    read_text(url, &mut send_checked(url, &Credentials::default(), header, Some(TIMEOUT))?)
}

pub(super) fn request(
    base: &str,
    credentials: &Credentials,
    request: Request,
) -> Result<impl Read + use<>, Failure> {
    let (path, header, timeout) = match request {
        Request::Status => ("status", None, Some(STATUS_TIMEOUT)),
        Request::Recover => ("recover", Some(("quorate-recover", "yes")), Some(TIMEOUT)),
        Request::RecoverDryRun => {
            ("recover/dry-run", Some(("quorate-recover", "yes")), Some(TIMEOUT))
        }
        Request::Backup => ("backup", None, None),
        Request::Rdb => ("backup?format=rdb", None, None),
    };
    Ok(send_checked(&format!("{base}/{path}"), credentials, header, timeout)?
        .into_body()
        .into_reader())
}

/// Returns `true` if nothing listens at `base`.
pub(super) fn is_closed(base: &str) -> bool {
    let result =
        send(&format!("{base}/healthz"), &Credentials::default(), None, Some(STATUS_TIMEOUT));
    matches!(result, Err(ureq::Error::Io(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
}

/// `timeout` covers the whole exchange. With `None`, only the wait for the headers is limited.
fn send(
    url: &str,
    credentials: &Credentials,
    header: Option<(&str, &str)>,
    timeout: Option<Duration>,
) -> Result<Response<Body>, ureq::Error> {
    let config =
        Agent::config_builder().timeout_global(timeout).timeout_recv_response(Some(TIMEOUT));
    let config = config.timeout_connect(Some(TIMEOUT)).proxy(None).http_status_as_error(false);
    let agent = match credentials.tls.clone() {
        Some(tls) => {
            let connector = ().chain(TcpConnector::default()).chain(Https(tls));
            Agent::with_parts(config.build(), connector, DefaultResolver::default())
        }
        None => config.build().into(),
    };
    let mut request = HttpRequest::get(url);
    if let Some(login) = &credentials.login {
        request = request.header("authorization", login);
    }
    if credentials.hides_host {
        request = request.header("host", "localhost");
    }
    match header {
        Some((name, value)) => agent.run(request.method("POST").header(name, value).body("")?),
        None => agent.run(request.body(())?),
    }
}

/// Like [`send`], but fails unless the status is 200. After a refusal, which has no effect, it tries
/// without the host's name, and then with the node's token.
fn send_checked(
    url: &str,
    credentials: &Credentials,
    header: Option<(&str, &str)>,
    timeout: Option<Duration>,
) -> Result<Response<Body>, Failure> {
    let failed = |error| request_error(url, &error);
    let mut credentials = credentials.clone();
    let mut response = send(url, &credentials, header, timeout).map_err(failed)?;
    // The port guards against DNS rebinding, which only a browser is open to.
    let lacks_token = credentials.login.is_none() && !response.headers().contains_key(TOKEN_HEADER);
    if response.status() == 403 || (response.status() == 401 && lacks_token) {
        credentials.hides_host = true;
        response = send(url, &credentials, header, timeout).map_err(failed)?;
    }
    if response.status() == 401 && credentials.login.is_none() {
        let paths = response.headers().get_all(TOKEN_HEADER);
        let found =
            paths.iter().find_map(|path| token::read(str::from_utf8(path.as_bytes()).ok()?, url));
        if let Some((url, token)) = found {
            credentials.login = Some(basic("", token.as_bytes()));
            response = send(&url, &credentials, header, timeout).map_err(failed)?;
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
    let limited = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
    limited.read_to_string().map_err(|error| request_error(url, &error))
}

fn request_error(url: &str, error: &ureq::Error) -> Failure {
    let is_rejected = matches!(error, ureq::Error::Io(cause) if certificate_error(cause).is_some());
    let advice = match is_rejected {
        true => ". --tls-ca-cert-file takes the authority's certificate, or the port's own",
        false => "",
    };
    Failure::Fatal(format!("request to {url} failed: {error}{advice}"))
}
